//! The output of `kubectl kuik preflight`: whether each node's container runtime uses kuik as its mirror, and what to do
//! if not. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use proto::mirror::{MirrorReport, SKIPPED_ON_PURPOSE, SkippedHost};
use serde::{Deserialize, Serialize};

use crate::cached_images::CachedImage;
use crate::text::{Table, count};

/// Number of nodes that a note names.
const NODES_NAMED_MAX: usize = 3;

/// The result for one node, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Verdict {
    /// The node has no ready proxy.
    NoProxy,
    /// kuik's entries are not in the runtime's files.
    NotWritten,
    /// The runtime pulled an image without asking the proxy.
    Ignored,
    /// The registry that was checked, or one with images in use, bypasses the mirror.
    Skipped,
    /// The check itself failed.
    Unknown,
    Works,
}

/// What a Kubernetes node says about its software, in `status.nodeInfo`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Platform {
    pub container_runtime_version: String,
    pub kubelet_version: String,
    pub os_image: String,
}

/// The check of one node. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeCheck {
    node: String,
    runtime: String,
    verdict: Verdict,
    /// The cause and the way out; empty if the mirror works.
    detail: String,
    /// The registries that bypass the mirror.
    skipped: Vec<SkippedHost>,
    /// Whether the proxy can serve other proxies; `None` without peer exchange.
    content_store_readable: Option<bool>,
}

/// The checks of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Preflight {
    /// The worst verdict first.
    nodes: Vec<NodeCheck>,
}

impl Platform {
    pub fn has_crio(&self) -> bool {
        self.container_runtime_version.starts_with("cri-o")
    }

    /// Says how the runtime of this platform is made to use a mirror.
    fn remedy(&self) -> String {
        let distribution = ["k3s", "rke2"]
            .into_iter()
            .find(|name| self.kubelet_version.contains(name));
        let is = |name| self.os_image.contains(name);
        match distribution {
            Some(name) => {
                format!("set mirror.containerd.configPath to /var/lib/rancher/{name}/agent/etc/containerd/certs.d")
            }
            None if is("Talos") || is("Bottlerocket") => {
                "set mirror.write to false, and add the mirror to the machine's configuration".to_owned()
            }
            None if is("Container-Optimized OS") => {
                "keep mode rewrite, or add the mirror to the node pool's registryHosts".to_owned()
            }
            None if self.has_crio() => "list the registries in mirror.crio.registries, and reload CRI-O".to_owned(),
            None if self.container_runtime_version.starts_with("containerd") => {
                "set mirror.containerd.configPath to containerd's config_path; if containerd has none, set one and \
                 restart containerd"
                    .to_owned()
            }
            None => "this runtime has no mirrors that kuik can configure: keep mode rewrite".to_owned(),
        }
    }
}

impl NodeCheck {
    /// Returns the check of a node whose proxy gave no report, for this reason.
    pub fn without_report(node: &str, platform: &Platform, verdict: Verdict, detail: String) -> Self {
        Self {
            node: node.to_owned(),
            runtime: platform.container_runtime_version.replace("://", " "),
            verdict,
            detail,
            skipped: Vec::new(),
            content_store_readable: None,
        }
    }

    /// Returns the check of a node whose runtime has tried to pull the repository `probe`, if the entries are written.
    /// With a `registry`, the check is about that registry alone.
    pub fn new(node: &str, platform: &Platform, report: MirrorReport, probe: &str, registry: Option<&str>) -> Self {
        let mut files = report.files.unwrap_or_default();
        files
            .skipped
            .retain(|skipped| registry.is_none_or(|registry| skipped.host == registry));
        let (verdict, detail) = match files.problem {
            Some(problem) => (Verdict::NotWritten, problem),
            None if registry.is_some() && !files.skipped.is_empty() => (Verdict::Skipped, String::new()),
            None if report.probes.iter().any(|asked| asked == probe) => (Verdict::Works, String::new()),
            None => (
                Verdict::Ignored,
                format!("the runtime did not ask the proxy: {}", platform.remedy()),
            ),
        };
        Self {
            skipped: files.skipped,
            content_store_readable: report.content_store_readable,
            ..Self::without_report(node, platform, verdict, detail)
        }
    }

    /// Fails the check if a registry bypasses the mirror by accident, and is `in_use`; `None` if that is unknown.
    fn require(&mut self, in_use: Option<&BTreeSet<String>>) {
        let by_accident = self
            .skipped
            .iter()
            .filter(|skipped| skipped.reason != SKIPPED_ON_PURPOSE);
        let hosts = by_accident.map(|skipped| skipped.host.as_str());
        let hosts: Vec<&str> = hosts
            .filter(|host| in_use.is_none_or(|all| all.contains(*host)))
            .collect();
        if self.verdict != Verdict::Works || hosts.is_empty() {
            return;
        }
        let hosts = hosts.join(", ");
        (self.verdict, self.detail) = match in_use {
            Some(_) => (
                Verdict::Skipped,
                format!("images of {hosts} are in use, and would fail in an outage; to accept that, set mirror.skip"),
            ),
            None => (
                Verdict::Unknown,
                format!("images of {hosts} may be in use: that shows only with permission to list CachedImages"),
            ),
        };
    }

    fn notes(&self) -> impl Iterator<Item = String> {
        let skipped = self.skipped.iter();
        let skipped = skipped.map(|skipped| format!("{} bypasses the cache: {}", skipped.host, skipped.reason));
        let store = (self.content_store_readable == Some(false)).then(|| {
            "the proxy cannot read the content store, so it serves no peers: check peers.contentStore".to_owned()
        });
        let detail = (!self.detail.is_empty()).then(|| self.detail.clone());
        detail.into_iter().chain(skipped).chain(store)
    }
}

impl Preflight {
    pub fn new(mut nodes: Vec<NodeCheck>) -> Self {
        nodes.sort_by(|one, other| (one.verdict, &one.node).cmp(&(other.verdict, &other.node)));
        Self { nodes }
    }

    /// Also requires the mirror for the registries of the `objects` that are in use; `None` if they cannot be listed.
    pub fn for_images(mut nodes: Vec<NodeCheck>, objects: Option<&[CachedImage]>) -> Self {
        let in_use: Option<BTreeSet<String>> = objects.map(|objects| {
            let images = objects
                .iter()
                .filter(|object| !object.is_unused())
                .filter_map(CachedImage::image);
            images.map(|image| image.repository.host.to_string()).collect()
        });
        for check in &mut nodes {
            check.require(in_use.as_ref());
        }
        Self::new(nodes)
    }

    /// Whether the mirror works on all nodes.
    pub fn has_passed(&self) -> bool {
        self.nodes.iter().all(|check| check.verdict == Verdict::Works)
    }

    /// Writes each note once, with the nodes that it is about.
    fn write_notes(&self, f: &mut String) -> fmt::Result {
        let mut notes: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for check in &self.nodes {
            check
                .notes()
                .for_each(|note| notes.entry(note).or_default().push(&check.node));
        }
        for (note, nodes) in notes {
            let named = nodes[..nodes.len().min(NODES_NAMED_MAX)].join(", ");
            match nodes.len().saturating_sub(NODES_NAMED_MAX) {
                0 => writeln!(f, "{named}: {note}")?,
                n_more => writeln!(f, "{named} and {n_more} more: {note}")?,
            }
        }
        let n_working = self
            .nodes
            .iter()
            .filter(|check| check.verdict == Verdict::Works)
            .count();
        writeln!(
            f,
            "the mirror works on {n_working} of {}",
            count(self.nodes.len() as u64, "node")
        )
    }
}

impl fmt::Display for Preflight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::folded(["NODE", "RUNTIME", "MIRROR"]);
        for check in &self.nodes {
            table.row([
                check.node.clone(),
                check.runtime.clone(),
                format!("{:?}", check.verdict),
            ]);
        }
        let mut notes = String::new();
        self.write_notes(&mut notes)?;
        table.fmt(f)?;
        write!(f, "\n{notes}")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(node: &str, kubelet: &str, report: serde_json::Value) -> NodeCheck {
        let platform = Platform {
            container_runtime_version: "containerd://2.1.0".to_owned(),
            kubelet_version: kubelet.to_owned(),
            os_image: "Debian".to_owned(),
        };
        NodeCheck::new(node, &platform, serde_json::from_value(report).unwrap(), "probe", None)
    }

    #[test]
    fn reference_page_shows_a_preflight() {
        let nodes = ["n1", "n2"].map(|node| check(node, "v1.34.0", json!({"probes": ["probe"]})));
        testkit::reference::assert_sample("docs/guides/mirror.md", &Preflight::new(nodes.into()).to_string());
    }

    #[test]
    fn registry_that_bypasses_the_mirror_fails_its_own_check_only() {
        let report = json!({"probes": ["probe"], "files": {"skipped": [{"host": "corp.test", "reason": "skip"}]}});
        let verdict = |registry| {
            let report = serde_json::from_value(report.clone()).unwrap();
            NodeCheck::new("a", &Platform::default(), report, "probe", Some(registry)).verdict
        };
        assert_eq!(
            [verdict("corp.test"), verdict("other.test")],
            [Verdict::Skipped, Verdict::Works]
        );
    }

    #[test]
    fn only_a_pull_of_this_preflight_counts_and_each_failure_has_a_way_out() {
        let skipped = json!([{"host": "corp.test", "reason": "it has a directory"}]);
        let preflight = Preflight::new(vec![
            check(
                "a",
                "v1.34.0",
                json!({"probes": ["probe"], "files": {"skipped": skipped}}),
            ),
            check("b", "v1.34.0+k3s1", json!({"used": true, "probes": ["earlier"]})),
            check(
                "c",
                "v1.34.0",
                json!({"files": {"problem": "read-only"}, "content_store_readable": false}),
            ),
        ]);
        let verdicts: Vec<Verdict> = preflight.nodes.iter().map(|check| check.verdict).collect();
        assert_eq!(verdicts, [Verdict::NotWritten, Verdict::Ignored, Verdict::Works]);
        assert!(!preflight.has_passed());
        let text = preflight.to_string();
        for part in [
            "/var/lib/rancher/k3s/",
            "c: read-only",
            "a: corp.test bypasses the cache",
            "c: the proxy cannot read the content store",
            "works on 1 of 3 nodes",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn registry_in_use_must_not_bypass_the_mirror_by_accident() {
        let objects = json!([
            {"spec": {"sourceImage": "used.test/app"}},
            {"spec": {"sourceImage": "unused.test/app"}, "status": {"unusedSince": "2026-01-01T00:00:00Z"}},
        ]);
        let objects: Vec<CachedImage> = serde_json::from_value(objects).unwrap();
        for (host, reason, objects, expected) in [
            ("used.test", "it has a directory", Some(&objects[..]), Verdict::Skipped),
            ("used.test", SKIPPED_ON_PURPOSE, Some(&objects[..]), Verdict::Works),
            ("unused.test", "it has a directory", Some(&objects[..]), Verdict::Works),
            ("unused.test", "it has a directory", None, Verdict::Unknown),
        ] {
            let report = json!({"probes": ["probe"], "files": {"skipped": [{"host": host, "reason": reason}]}});
            let preflight = Preflight::for_images(vec![check("a", "v1.34.0", report)], objects);
            assert_eq!(preflight.nodes[0].verdict, expected, "{preflight}");
        }
    }
}
