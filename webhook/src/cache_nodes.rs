//! Asks the cache nodes which images a namespace may pull through them.
//!
//! The query goes to one node after the other until a node answers, all within [`ANSWER_DEADLINE`]. If a node fails,
//! the next node is queried immediately; if a node is slow, the next node gets a hedged request. The next node is also
//! queried if a node is not ready or cannot reach a source registry, because another node may do better. The same image
//! goes to the same node first, so that many pods of one rollout cost one request to the source registry.

mod probe;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use daemon::tls::{Protocol, Tls};
use node_client::{ControlNode, ControlNodes, Failover, Timeouts};
use proto::node_list::KnownNodes;
use proto::v1::{Admission, AdmitReply, AdmitRequest};
use tokio::time::{Instant, timeout_at};

use crate::config::Config;
use crate::image_admission::ImageAdmission;
use crate::metrics::{Metrics, QueryOutcome};

/// Timeout of a query to all nodes; after it nothing is rewritten. Two thirds of the shortest timeout that API servers
/// give a webhook.
const ANSWER_DEADLINE: Duration = Duration::from_millis(1200);
/// After this time without an answer, the next node is queried as well. Most answers take a few
/// milliseconds.
const HEDGE_DELAY: Duration = Duration::from_millis(300);
/// The timeout that is sent to a node is shorter by this, so that its answer arrives in time.
const ANSWER_MARGIN: Duration = Duration::from_millis(50);
/// For this long after a failure, a node is queried last.
const RETRY_LAST_FOR: Duration = Duration::from_secs(5);
/// Maximum size of an answer, which has two bytes per image, and a sentence for each that is not admitted.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// A healthy node accepts a connection immediately and lists the nodes in a millisecond. A longer wait would only leave
/// less time for the next node.
const TIMEOUTS: Timeouts = Timeouts {
    tcp: Duration::from_millis(500),
    connect: Duration::from_millis(500),
    keep_alive: Duration::from_secs(2),
    list: Duration::from_secs(1),
};

/// Client of all cache nodes.
pub(crate) struct CacheNodes {
    nodes: ControlNodes,
    /// When each node last failed, by ordinal, unless it has answered since.
    failed_at: Mutex<BTreeMap<u32, Instant>>,
    metrics: Metrics,
}

/// Combines the admissions with their reasons and frozen digests. Nodes of an earlier release send neither.
fn answers(request: &AdmitRequest, reply: &AdmitReply) -> Vec<ImageAdmission> {
    let answer = |(at, admission)| ImageAdmission {
        admission,
        reason: reply.reasons.get(at).cloned().unwrap_or_default(),
        frozen_at: request
            .references
            .get(at)
            .and_then(|image: &String| reply.frozen.get(image)?.parse().ok()),
    };
    reply.admissions().enumerate().map(answer).collect()
}

/// No cache node answered in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no cache node answered in time")]
pub(crate) struct NoAnswer;

/// Result of a query to one node.
enum NodeAnswer {
    Usable(Vec<ImageAdmission>),
    /// The node cannot serve now, or does not reach a source. Another node may admit more images.
    Provisional(Vec<ImageAdmission>),
    Failed,
}

impl From<Vec<ImageAdmission>> for NodeAnswer {
    fn from(answers: Vec<ImageAdmission>) -> Self {
        let may_change = |admission| matches!(admission, Admission::NotReady | Admission::SourceUnreachable);
        if answers.iter().any(|answer| may_change(answer.admission)) {
            Self::Provisional(answers)
        } else {
            Self::Usable(answers)
        }
    }
}

fn n_admitted(answers: &[ImageAdmission]) -> usize {
    let admitted = answers.iter().filter(|answer| answer.admission == Admission::Admitted);
    admitted.count()
}

impl CacheNodes {
    /// Creates the client of the configured nodes, and starts to load its certificate. The probes find the other nodes.
    pub(crate) fn start(config: &Config, metrics: Metrics, tasks: &TaskSet) -> Self {
        let configured = config.nodes.iter().map(|node| (node.ordinal, node.grpc.clone()));
        let known = KnownNodes::new(configured, config.seeds.clone());
        let nodes = ControlNodes::new(known, config.tls.is_some(), TIMEOUTS);
        if let Some(files) = config.tls.clone() {
            let nodes = nodes.clone();
            Tls::start_when_valid(files, tasks, move |tls| {
                nodes.set_tls(tls.client_config(Protocol::Http2))
            });
        }
        Self {
            nodes,
            failed_at: Mutex::default(),
            metrics,
        }
    }

    /// Queries whether `namespace` may pull these images through the cache. Returns an answer for each.
    ///
    /// # Errors
    /// [`NoAnswer`] after [`ANSWER_DEADLINE`], at `deadline` if that is earlier, or as soon as every node has failed.
    pub(crate) async fn admit(
        &self,
        namespace: &str,
        references: Vec<String>,
        deadline: Instant,
    ) -> Result<BTreeMap<String, ImageAdmission>, NoAnswer> {
        let began = Instant::now();
        let deadline = deadline.min(began + ANSWER_DEADLINE);
        let request = AdmitRequest {
            namespace: namespace.to_owned(),
            references,
        };
        let answers = self.query_nodes(&request, deadline).await;
        let is_not_ready = |answer: &ImageAdmission| answer.admission == Admission::NotReady;
        let outcome = match &answers {
            Some(answers) if answers.iter().any(is_not_ready) => QueryOutcome::NotReady,
            Some(_) => QueryOutcome::Answered,
            None => QueryOutcome::Silent,
        };
        self.metrics.tier(outcome, began.elapsed());
        let answers = answers.ok_or(NoAnswer)?;
        Ok(request.references.into_iter().zip(answers).collect())
    }

    /// Returns the first answer that no other node can improve, or else the answer that admits the most images.
    async fn query_nodes(&self, request: &AdmitRequest, deadline: Instant) -> Option<Vec<ImageAdmission>> {
        let nodes = self.ranked(request).into_iter();
        let mut queries = Failover::new(nodes.map(|node| self.query(node, request, deadline)), Some(HEDGE_DELAY));
        let mut best: Option<Vec<ImageAdmission>> = None;
        while let Ok(Some(answer)) = timeout_at(deadline, queries.next()).await {
            match answer {
                NodeAnswer::Usable(answers) => return Some(answers),
                NodeAnswer::Provisional(answers) => {
                    if best
                        .as_deref()
                        .is_none_or(|best| n_admitted(&answers) > n_admitted(best))
                    {
                        best = Some(answers);
                    }
                }
                NodeAnswer::Failed => {}
            }
        }
        best
    }

    /// Returns the nodes in rendezvous hashing order for the request. Nodes that failed recently come last.
    fn ranked(&self, request: &AdmitRequest) -> Vec<ControlNode> {
        let mut nodes = self.nodes.current();
        let mut failed_at = self.failed_at();
        failed_at.retain(|_, at| at.elapsed() < RETRY_LAST_FOR);
        nodes.sort_by_cached_key(|node| {
            let mut hasher = DefaultHasher::new();
            (request.references.first(), node.ordinal).hash(&mut hasher);
            (failed_at.contains_key(&node.ordinal), hasher.finish())
        });
        nodes
    }

    async fn query(&self, node: ControlNode, request: &AdmitRequest, deadline: Instant) -> NodeAnswer {
        let n_references = request.references.len();
        let left = deadline.saturating_duration_since(Instant::now());
        let mut call = tonic::Request::new(request.clone());
        call.set_timeout(left.saturating_sub(ANSWER_MARGIN));
        let ordinal = node.ordinal;
        let guard = FailureGuard { nodes: self, ordinal };
        let mut client = node.client.max_decoding_message_size(ANSWER_BYTES_MAX);
        match client.admit(call).await {
            Ok(reply) if reply.get_ref().admissions.len() == n_references => {
                guard.disarm();
                answers(request, reply.get_ref()).into()
            }
            Ok(_other_length) => {
                tracing::warn!(node = ordinal, "wrong number of answers from cache node");
                NodeAnswer::Failed
            }
            Err(status) => {
                tracing::debug!(node = ordinal, error = %status, "query to cache node failed");
                NodeAnswer::Failed
            }
        }
    }

    fn failed_at(&self) -> MutexGuard<'_, BTreeMap<u32, Instant>> {
        self.failed_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Marks a node as failed if the guard is dropped before an answer arrives, either because the node failed or because
/// another node was faster.
struct FailureGuard<'nodes> {
    nodes: &'nodes CacheNodes,
    ordinal: u32,
}

impl FailureGuard<'_> {
    fn disarm(self) {
        self.nodes.failed_at().remove(&self.ordinal);
        std::mem::forget(self);
    }
}

impl Drop for FailureGuard<'_> {
    fn drop(&mut self) {
        self.nodes.failed_at().insert(self.ordinal, Instant::now());
    }
}
