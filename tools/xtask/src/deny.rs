//! Checks licences, banned crates and sources of every dependency against `deny.toml`.
//!
//! The file has cargo-deny's format. cargo-deny also checks advisories, which this check does not, because they need an
//! external database (docs/design/adr/0002-dependency-rules.md).

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::licence;
use crate::metadata::{Graph, Package};
use crate::workspace::workspace_root;

#[derive(Deserialize)]
struct Rules {
    licenses: Licences,
    bans: Bans,
}

#[derive(Deserialize)]
struct Licences {
    allow: Vec<String>,
    #[serde(default)]
    exceptions: Vec<Exception>,
}

/// Further licences that one crate may have.
#[derive(Deserialize)]
struct Exception {
    #[serde(rename = "crate")]
    name: String,
    allow: Vec<String>,
}

#[derive(Deserialize)]
struct Bans {
    deny: Vec<Ban>,
}

#[derive(Deserialize)]
struct Ban {
    #[serde(rename = "crate")]
    name: String,
    reason: String,
}

/// Runs the check on the workspace's dependencies.
///
/// # Errors
/// Names all crates that violate a rule.
pub(crate) fn check() -> Result<()> {
    let text = std::fs::read_to_string(workspace_root().join("deny.toml")).context("read deny.toml")?;
    let rules: Rules = toml::from_str(&text).context("parse deny.toml")?;
    let graph = Graph::load()?;
    let wrong: Vec<String> = graph.packages().filter_map(|package| judge(package, &rules)).collect();
    if !wrong.is_empty() {
        bail!("\n    {}", wrong.join("\n    "));
    }
    Ok(())
}

/// Returns why this package is not allowed, if so.
fn judge(package: &Package, rules: &Rules) -> Option<String> {
    let source = package.source.as_deref()?;
    let name = format!("{} {}", package.name, package.version);
    if !source.starts_with("registry+") {
        return Some(format!("{name}: its source is {source}, not the registry"));
    }
    if package
        .version
        .split('+')
        .next()
        .is_some_and(|version| version.contains('-'))
    {
        return Some(format!("{name}: is a pre-release"));
    }
    if let Some(ban) = rules.bans.deny.iter().find(|ban| ban.name == package.name) {
        return Some(format!("{name}: banned: {}", ban.reason));
    }
    let Licences { allow, exceptions } = &rules.licenses;
    let own = exceptions.iter().filter(|exception| exception.name == package.name);
    let licences: Vec<&String> = allow.iter().chain(own.flat_map(|exception| &exception.allow)).collect();
    let allowed = |licence: &str| licences.iter().any(|allowed| *allowed == licence);
    match package.licence.as_deref() {
        Some(expression) if licence::is_satisfied(expression, &allowed) => None,
        Some(expression) => Some(format!("{name}: licence not allowed: {expression}")),
        None => Some(format!("{name}: has no licence")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> Rules {
        toml::from_str("licenses.allow = ['MIT']\nbans.deny = [{ crate = 'bad', reason = 'why' }]").unwrap()
    }

    fn package(name: &str, source: &str, licence: Option<&str>) -> Package {
        Package {
            name: name.to_owned(),
            version: "1.0.0".to_owned(),
            licence: licence.map(str::to_owned),
            source: Some(source.to_owned()),
            manifest_path: "Cargo.toml".into(),
            dependencies: Vec::new(),
        }
    }

    #[test]
    fn crate_with_an_allowed_licence_passes() {
        assert_eq!(
            judge(&package("good", "registry+index", Some("MIT OR GPL-3.0")), &rules()),
            None
        );
    }

    #[test]
    fn pre_release_fails_and_build_metadata_passes() {
        let mut package = package("good", "registry+index", Some("MIT"));
        for (version, is_allowed) in [("0.10.0-alpha.37", false), ("1.11.1+lz4-1.10.0", true)] {
            package.version = version.to_owned();
            assert_eq!(judge(&package, &rules()).is_none(), is_allowed, "{version}");
        }
    }

    #[test]
    fn banned_crates_and_wrong_sources_and_licences_fail() {
        assert!(
            judge(&package("bad", "registry+index", Some("MIT")), &rules())
                .unwrap()
                .contains("why")
        );
        assert!(judge(&package("good", "git+somewhere", Some("MIT")), &rules()).is_some());
        assert!(judge(&package("good", "registry+index", Some("GPL-3.0")), &rules()).is_some());
        assert!(judge(&package("good", "registry+index", None), &rules()).is_some());
    }
}
