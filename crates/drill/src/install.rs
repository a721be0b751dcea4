//! The facts about an installation that decide what a drill may do, and the advice that follows from them.

use std::collections::BTreeMap;

use proto::object_store::Home;
use reports::status::ClusterStatus;
use reports::text::count;

use crate::finding::Finding;

const STORE_FAILS: &str = "the object store has a problem";

/// An installation before a drill.
#[derive(Clone, Debug, Default)]
pub struct Install {
    pub n_cache_nodes: usize,
    /// The number of replicas of a blob that is not in an object store.
    pub replicas_per_blob: usize,
    /// Whether the blobs are kept in an object store.
    pub has_object_store: bool,
    /// Why the cache is not whole now.
    pub weakness: Option<String>,
    /// The number of images for which pulls would fail without their source registries.
    pub n_images_at_risk: u64,
    /// The warnings of `kuik status`, and the reasons why cache nodes are degraded.
    pub warnings: Vec<String>,
    /// `None` on one machine.
    pub kubernetes: Option<Kubernetes>,
}

/// The facts that only Kubernetes has.
#[derive(Clone, Debug, Default)]
pub struct Kubernetes {
    pub has_volumes: bool,
    /// The zone of each cache node that has one.
    pub zones: Vec<String>,
    /// The number of zones with Kubernetes nodes.
    pub n_zones: usize,
    pub n_webhooks: usize,
    pub n_controllers: usize,
    /// The nodes that have no ready proxy.
    pub nodes_without_proxy: Vec<String>,
}

impl Install {
    /// Returns the facts that the cache nodes report.
    pub fn of(status: &ClusterStatus) -> Self {
        let mut reports = status.nodes.iter().filter_map(|node| node.status.as_ref());
        let weakness = weakness(status);
        let is_news = |warning: &&String| weakness.as_ref() != Some(warning);
        let degraded = status.nodes.iter().filter_map(|node| {
            let reasons = node.status.as_ref()?.degraded.join("; ");
            (!reasons.is_empty()).then(|| format!("{} is degraded: {reasons}", node.name))
        });
        Self {
            n_cache_nodes: status.nodes.len(),
            replicas_per_blob: reports.find_map(|report| report.copies_per_blob).unwrap_or(0) as usize,
            has_object_store: status
                .object_store
                .as_ref()
                .is_some_and(|store| store.home != Home::Nodes),
            warnings: status
                .warnings
                .iter()
                .filter(is_news)
                .cloned()
                .chain(degraded)
                .collect(),
            weakness,
            ..Self::default()
        }
    }

    /// Whether a cache node keeps its data when it is lost.
    pub fn keeps_disks(&self) -> bool {
        self.kubernetes.as_ref().is_none_or(|kubernetes| kubernetes.has_volumes)
    }

    /// Returns why the cache cannot lose a cache node, in which case a drill does not begin.
    pub fn lack_of_redundancy(&self) -> Option<Finding> {
        let setting = |value, flag| match self.kubernetes {
            Some(_) => format!("set {value} to 3"),
            None => format!("start kuik up with {flag} 3"),
        };
        if self.n_cache_nodes < 3 {
            let nodes = count(self.n_cache_nodes as u64, "cache node");
            let text = format!("the cache has only {nodes}, and has no quorum if one fails");
            return Some(Finding::failure(text).remedy(setting("registry.replicas", "--nodes")));
        }
        if self.replicas_per_blob == 1 && !self.has_object_store {
            let text = "each blob has one replica, so images fail with any cache node";
            return Some(Finding::failure(text).remedy(setting("registry.copies", "--copies")));
        }
        let weakness = self.weakness.as_ref()?;
        let remedy = if weakness.starts_with(STORE_FAILS) {
            "repair the object store (docs/runbooks/object-store.md), and repeat the drill"
        } else {
            "repeat the drill when kuik status says that a cache node may fail"
        };
        Some(Finding::failure(format!("the cache is not redundant now: {weakness}")).remedy(remedy))
    }

    /// Returns the weaknesses that do not prevent a drill.
    pub fn findings(&self) -> Vec<Finding> {
        let at_risk = (self.n_images_at_risk > 0).then(|| {
            let images = count(self.n_images_at_risk, "image");
            Finding::advice(format!(
                "pulls of {images} would fail while the source registry is down"
            ))
            .remedy("kuik images --only at-risk lists the reasons")
        });
        let mut findings: Vec<Finding> = self.lack_of_volumes().into_iter().collect();
        findings.extend(self.kubernetes.iter().flat_map(Kubernetes::advice));
        findings.extend(at_risk.into_iter().chain(self.warnings.iter().map(Finding::advice)));
        findings
    }

    fn lack_of_volumes(&self) -> Option<Finding> {
        let finding = match (self.keeps_disks(), self.has_object_store) {
            (true, _) => return None,
            (false, true) => Finding::advice(
                "the cache nodes have no volumes: after the loss of a majority, the cache records nothing for five \
                 minutes, and may forget its newest images",
            ),
            (false, false) => {
                Finding::failure("the cache nodes have no volumes: if all fail together, every image is lost")
            }
        };
        Some(finding.remedy("back up, and install anew with registry.persistence.enabled=true"))
    }
}

impl Kubernetes {
    fn advice(&self) -> Vec<Finding> {
        let single = |n_pods, component, effect: &str| {
            let finding = Finding::advice(format!("{component} has one pod: while it is down, {effect}"));
            (n_pods == 1).then(|| finding.remedy(format!("set {component}.replicas to 2")))
        };
        let without_proxy = self.nodes_without_proxy.first().map(|first| {
            let nodes = count(self.nodes_without_proxy.len() as u64, "node");
            Finding::advice(format!(
                "no proxy is ready on {nodes}, such as {first}, so pods there cannot use the cache"
            ))
            .remedy("check the nodes, and proxy.nodeSelector, proxy.affinity and proxy.tolerations")
        });
        let advice = [
            self.shared_zone(),
            single(self.n_webhooks, "webhook", "new pods are not rewritten"),
            single(
                self.n_controllers,
                "controllers",
                "no failing pod falls back to the cache",
            ),
            without_proxy,
        ];
        advice.into_iter().flatten().collect()
    }

    /// Returns the advice if the loss of one zone leaves no majority.
    fn shared_zone(&self) -> Option<Finding> {
        let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
        self.zones
            .iter()
            .for_each(|zone| *by_zone.entry(zone).or_default() += 1);
        let (zone, n_nodes) = by_zone.into_iter().max_by_key(|(_, n_nodes)| *n_nodes)?;
        let text = format!("{n_nodes} cache nodes share the zone {zone}, whose loss would cost the quorum");
        let remedy = match self.n_zones {
            0 | 1 => return None,
            2 => "add a third zone, and move a cache node there",
            _ => {
                "move one to a zone without a cache node: delete its pod, and its claim if the volume is bound to the zone"
            }
        };
        (n_nodes * 2 >= self.zones.len()).then(|| Finding::advice(text).remedy(remedy))
    }
}

/// Returns why a cache is not whole: a node is down, the object store fails, replicas are missing, or the next loss
/// would be one too many.
pub fn weakness(status: &ClusterStatus) -> Option<String> {
    if let Some(node) = status.nodes.iter().find(|node| node.status.is_none()) {
        return Some(format!("{} does not respond", node.name));
    }
    if !status.quorum {
        return Some("the cache nodes have no quorum".to_owned());
    }
    // A store that is slow, or has no blobs, is only worth its warning.
    if let Some(store) = status.object_store.as_ref().filter(|store| store.home != Home::Nodes)
        && let Some(problem) = store.problem.as_ref().filter(|problem| problem.kind != "slow")
    {
        return Some(format!("{STORE_FAILS}: {}", problem.message));
    }
    if let Some(backlog) = &status.backlog {
        return Some(format!("{}: {}", backlog.work, backlog.detail));
    }
    if let Some(shared) = &status.shared_machine {
        return Some(format!(
            "{}: kubectl kuik status says how to move one",
            shared.problem()
        ));
    }
    (status.failure_tolerance.unwrap_or(0) == 0).then(|| "the cache cannot lose another cache node".to_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::finding::Severity;

    pub(crate) fn robust() -> Install {
        let kubernetes = Kubernetes {
            has_volumes: true,
            zones: ["a", "b", "c"].map(str::to_owned).to_vec(),
            n_zones: 3,
            n_webhooks: 2,
            n_controllers: 2,
            nodes_without_proxy: Vec::new(),
        };
        Install {
            n_cache_nodes: 3,
            replicas_per_blob: 3,
            kubernetes: Some(kubernetes),
            ..Install::default()
        }
    }

    pub(crate) fn changed(change: impl FnOnce(&mut Kubernetes)) -> Install {
        let mut install = robust();
        change(install.kubernetes.as_mut().unwrap());
        install
    }

    #[test]
    fn robust_install_has_no_findings() {
        assert_eq!((robust().lack_of_redundancy(), robust().findings()), (None, Vec::new()));
    }

    fn with_store(home: &str, problem: Option<&str>) -> Install {
        let problem = problem.map(|kind| serde_json::json!({"kind": kind, "message": format!("it is {kind}")}));
        let store = serde_json::json!({
            "url": "s3://b", "home": home, "objects": {"count": 0, "bytes": 0}, "bootstrap": 0, "has_loose_objects": false,
            "waiting": 0, "problem": problem,
        });
        let answer = |ordinal| {
            let mut status = testkit::node_status(ordinal);
            status.object_store = serde_json::from_value(store.clone()).unwrap();
            status.degraded.extend((ordinal == 1).then(|| "disk full".to_owned()));
            reports::Answer {
                node: format!("node-{ordinal}"),
                result: Ok(status),
            }
        };
        Install::of(&reports::status::merge((0..3).map(answer).collect()))
    }

    #[test]
    fn object_store_counts_only_if_it_has_the_blobs_and_works() {
        assert!(with_store("store", None).has_object_store && !with_store("nodes", None).has_object_store);
        let refusal = with_store("store", Some("unreachable")).lack_of_redundancy().unwrap();
        assert!(
            refusal
                .text
                .ends_with("the object store has a problem: it is unreachable")
        );
        assert!(refusal.remedy.unwrap().starts_with("repair the object store"));
        for (home, problem) in [("store", "slow"), ("nodes", "unreachable")] {
            assert_eq!(
                with_store(home, Some(problem)).weakness,
                with_store(home, None).weakness
            );
        }
    }

    #[test]
    fn degraded_node_is_advice() {
        let findings = with_store("store", None).findings();
        assert!(
            findings.contains(&Finding::advice("node-1 is degraded: disk full")),
            "{findings:?}"
        );
    }

    #[test]
    fn lack_of_redundancy_names_its_setting() {
        let remedy = |install: Install| install.lack_of_redundancy().and_then(|finding| finding.remedy);
        let (two_nodes, one_replica) = (
            Install {
                n_cache_nodes: 2,
                ..robust()
            },
            Install {
                replicas_per_blob: 1,
                ..robust()
            },
        );
        assert_eq!(remedy(two_nodes.clone()).unwrap(), "set registry.replicas to 3");
        assert_eq!(
            remedy(Install {
                kubernetes: None,
                ..two_nodes
            })
            .unwrap(),
            "start kuik up with --nodes 3"
        );
        assert_eq!(remedy(one_replica.clone()).unwrap(), "set registry.copies to 3");
        assert_eq!(
            remedy(Install {
                has_object_store: true,
                ..one_replica
            }),
            None
        );
    }

    #[test]
    fn zone_is_named_if_its_loss_costs_the_quorum_and_there_is_another() {
        let advice = |zones: &str, n_zones| {
            let install = changed(|kubernetes| {
                (kubernetes.zones, kubernetes.n_zones) = (zones.chars().map(String::from).collect(), n_zones);
            });
            install.findings().pop().map(|finding| finding.text)
        };
        assert!(advice("abb", 3).unwrap().starts_with("2 cache nodes share the zone b"));
        assert!(advice("aaabc", 3).is_some() && advice("aab", 2).is_some());
        assert_eq!(
            [advice("aabbc", 3), advice("aaa", 1), advice("", 0)],
            [None, None, None]
        );
    }

    #[test]
    fn missing_volumes_are_a_failure_unless_an_object_store_has_the_blobs() {
        let mut install = changed(|kubernetes| kubernetes.has_volumes = false);
        assert_eq!(install.findings()[0].severity, Severity::Failure);
        install.has_object_store = true;
        assert_eq!(install.findings()[0].severity, Severity::Advice);
    }
}
