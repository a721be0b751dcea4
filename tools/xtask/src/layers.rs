//! Checks that crates only depend on crates of lower layers (docs/develop/code-map.md has the diagram), and that no modules
//! import each other.

use anyhow::{Result, bail};

use crate::metadata::{Graph, Kind};
use crate::module_cycles;
use crate::workspace::workspace_root;

/// The layer of each crate. A crate may only depend on crates of lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("oci", 0),
    ("settings", 1),
    ("meta", 2),
    ("proto", 2),
    ("daemon", 2),
    ("docker-config", 2),
    ("admin-commands", 3),
    ("raft", 3),
    ("upstream", 3),
    ("distribution", 3),
    ("reports", 3),
    ("retention", 3),
    ("swarm", 3),
    ("node-client", 4),
    ("page", 4),
    ("drill", 4),
    ("transfer", 4),
    ("cache-node", 5),
    ("proxy", 5),
    ("webhook", 5),
    ("controller", 5),
    ("testkit", 5),
    ("kuik", 6),
    ("e2e", 6),
    ("sim", 6),
    ("kubernetes-e2e", 6),
    ("chart-tests", 6),
    ("xtask", 6),
    ("suite", 7),
    // Fuzzes the parsers of `kuik` too.
    ("parsers", 7),
    // Measures the clusters that e2e starts.
    ("bench", 7),
];

/// A crate that all tests may use, but no shipped program.
const TEST_ONLY: &str = "testkit";

/// The shipped programs, which must not link [`TEST_ONLY`].
const SHIPPED: &[&str] = &["cache-node", "proxy", "webhook", "controller", "kuik"];

/// Dependencies that a crate must not have, not even indirectly. Dev-dependencies are allowed.
const UNREACHABLE: &[(&str, &[&str])] = &[
    ("oci", &["tokio", "hyper"]),
    ("meta", &["tokio", "hyper", "tonic", "openraft", "rocksdb"]),
    ("docker-config", &["tokio", "hyper"]),
    ("proxy", &["openraft", "rocksdb", "librocksdb-sys"]),
    ("kuik", &["openraft", "rocksdb", "librocksdb-sys"]),
    ("webhook", &["openraft", "rocksdb", "librocksdb-sys"]),
    ("controller", &["openraft", "rocksdb", "librocksdb-sys"]),
    ("cache-node", &["kube"]),
];

/// Runs the check on the workspace.
///
/// # Errors
/// Names all forbidden dependencies.
pub(crate) fn check() -> Result<()> {
    let graph = Graph::load()?;
    let modules = module_cycles::violations(workspace_root())?;
    let wrong: Vec<String> = direct(&graph)
        .into_iter()
        .chain(indirect(&graph))
        .chain(modules)
        .collect();
    if !wrong.is_empty() {
        bail!("\n    {}", wrong.join("\n    "));
    }
    Ok(())
}

fn direct(graph: &Graph) -> Vec<String> {
    let mut wrong = Vec::new();
    for member in graph.members() {
        let Some(layer) = layer_of(&member.name) else {
            wrong.push(format!(
                "{} has no layer: add it to tools/xtask/src/layers.rs",
                member.name
            ));
            continue;
        };
        for (kind, target) in graph.member_dependencies(member) {
            if let Some(error) = judge(&member.name, layer, kind, target) {
                wrong.push(error);
            }
        }
    }
    wrong
}

/// Returns why this dependency is forbidden, if it is.
fn judge(from: &str, layer: u8, kind: Kind, target: &str) -> Option<String> {
    if target == TEST_ONLY {
        let in_tests = kind == Kind::Dev || (layer >= 6 && !SHIPPED.contains(&from));
        return (!in_tests).then(|| format!("{from} -> {target}: {target} is for tests only"));
    }
    let target_layer = layer_of(target)?;
    (target_layer >= layer && kind != Kind::Dev || target_layer > layer).then(|| {
        format!(
            "{from} (layer {layer}) -> {target} (layer {target_layer}): only dependencies on lower layers are allowed"
        )
    })
}

fn indirect(graph: &Graph) -> Vec<String> {
    let pairs = UNREACHABLE
        .iter()
        .flat_map(|(from, targets)| targets.iter().map(move |to| (*from, *to)));
    pairs
        .filter_map(|(from, to)| graph.normal_path(from, to))
        .map(|path| format!("must not be linked: {}", path.join(" -> ")))
        .collect()
}

fn layer_of(name: &str) -> Option<u8> {
    LAYERS
        .iter()
        .find(|(member, _)| *member == name)
        .map(|(_, layer)| *layer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dependencies_on_lower_layers_are_allowed() {
        assert_eq!(judge("proxy", 5, Kind::Normal, "oci"), None);
        assert!(judge("oci", 0, Kind::Normal, "meta").is_some());
        assert!(judge("proxy", 5, Kind::Normal, "cache-node").is_some());
        assert!(judge("meta", 2, Kind::Build, "proto").is_some());
    }

    #[test]
    fn testkit_is_allowed_in_tests_and_not_in_shipped_programs() {
        assert_eq!(judge("upstream", 3, Kind::Dev, "testkit"), None);
        assert_eq!(judge("e2e", 6, Kind::Normal, "testkit"), None);
        assert!(judge("kuik", 6, Kind::Normal, "testkit").is_some());
        assert!(judge("proxy", 5, Kind::Normal, "testkit").is_some());
    }
}
