//! What this proxy may request from the mirrors of source registries (ADR 37).

use std::sync::Arc;

use metrics::{Counter, counter};
use node_client::NodeClient;
use oci::{Digest, Repository};
use upstream::{MirrorOutcome, MirrorPolicy};

use crate::breakers::Breakers;
use crate::cluster_facts::ClusterFacts;

/// Lets this proxy use mirrors only when it stands in for the cache nodes. A cache node that has refused a request has
/// either tried the mirrors itself, or has a reason not to.
#[derive(Debug)]
pub(crate) struct WithoutCacheNodes {
    nodes: NodeClient,
    known: Arc<ClusterFacts>,
    breakers: Arc<Breakers>,
}

impl WithoutCacheNodes {
    /// Creates the policy and registers its counters, so the metrics recorder must already be installed.
    pub(crate) fn new(nodes: NodeClient, known: Arc<ClusterFacts>, breakers: Arc<Breakers>) -> Self {
        for outcome in MirrorOutcome::ALL {
            requests(outcome).increment(0);
        }
        Self { nodes, known, breakers }
    }
}

impl MirrorPolicy for WithoutCacheNodes {
    fn allows(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        let is_refused = self.nodes.failure_cause(repository).is_some() && !self.known.are_all_nodes_down();
        // A tag goes to a mirror only if all cache nodes seem to be down. A cache node that is merely slow may have the
        // tag, or a rule for it.
        let is_left_to_proxy = digest.is_some() || self.breakers.suspects_all_nodes();
        is_left_to_proxy && !is_refused && !self.known.is_private(repository)
    }

    fn count(&self, outcome: MirrorOutcome) {
        requests(outcome).increment(1);
    }
}

fn requests(outcome: MirrorOutcome) -> Counter {
    counter!("kube_image_keeper_proxy_mirror_requests_total", "outcome" => outcome.label())
}
