//! The recalls that this proxy enforces, also when it falls back to a source registry (ADR 55).
//!
//! The proxy fetches the list from the cache nodes, and keeps it in a file for its next start. On Kubernetes, that file goes
//! with the pod, so a new pod starts with the list of a ConfigMap. The same request reports the pulls that no cache node
//! has seen, and the state of the proxy.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use distribution::PullHistory;
use http::HeaderValue;
use node_client::{NodeClient, NodeUrl};
use oci::{Digest, ManifestReference, Repository};
use proto::progress::ProxyState;
use proto::recall::{DOCUMENT_BYTES_MAX, ProxySync, RecallList, SYNC_INTERVAL, SYNC_PATH};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cache_nodes::saved::replace_file;
use crate::pace;

/// Environment variable with the path of a further file with the list, which the proxy only reads.
const FILE_ENV: &str = "KUIK_RECALLS_FILE";
/// Timeout of a request, whose response may have a megabyte.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of pulls that wait for a cache node. A node runs a few hundred pods at most.
const PULLS_MAX: usize = 1000;

pub(crate) struct Recalls {
    list: watch::Sender<RecallList>,
    file: PathBuf,
    /// This proxy's name in the log of pulls.
    client: String,
    /// The pulls from source registries that no cache node knows yet.
    pulls: PullHistory,
}

impl Recalls {
    /// Starts with the newest list that the proxy's own `file` or that of [`FILE_ENV`] has.
    pub(crate) fn read(file: PathBuf, node_name: Option<&HeaderValue>) -> Self {
        let mut list = RecallList::default();
        let shared = std::env::var_os(FILE_ENV).map(PathBuf::from);
        for saved in shared.iter().chain([&file]).filter_map(|file| read(file)) {
            if saved.replaces(list.version.as_ref()) {
                list = saved;
            }
        }
        let node = node_name.and_then(|name| name.to_str().ok());
        Self {
            list: watch::Sender::new(list),
            file,
            client: proto::pulls::proxy_client(node),
            pulls: PullHistory::new(PULLS_MAX, 0),
        }
    }

    /// Returns the error for a client if `digest` is recalled.
    pub(crate) fn refusal(&self, digest: &Digest) -> Option<String> {
        self.list.borrow().refusal(digest)
    }

    /// Logs an image that the proxy has fetched from its source registry.
    pub(crate) fn note_fallback(&self, repository: &Repository, reference: &ManifestReference, digest: &Digest) {
        self.pulls.note(
            &self.client,
            (repository, reference.tag(), digest),
            "fallback",
            now_ms(),
        );
    }

    /// Keeps the list up to date, until dropped. `nodes` returns the cache nodes to try, and `state` what they are told.
    pub(crate) async fn follow(
        &self,
        client: &NodeClient,
        nodes: impl Fn() -> Vec<NodeUrl>,
        state: impl Fn() -> ProxyState,
    ) -> Infallible {
        let (started, mut round) = (Instant::now(), 0);
        loop {
            // The nodes take turns, because a node that is cut off from the others answers with an old list.
            let mut nodes = nodes();
            round = (round + 1) % nodes.len().max(1);
            nodes.rotate_left(round);
            let state = state();
            for node in nodes {
                // The second request confirms a new list at once, because `kuik recall` waits for that.
                match self.sync(client, &node, &state).await {
                    Some(true) => drop(self.sync(client, &node, &state).await),
                    Some(false) => {}
                    None => continue,
                }
                break;
            }
            sleep(pace::pause(started, SYNC_INTERVAL)).await;
        }
    }

    /// Returns whether the list has changed; `None` if the node has failed, or runs a version without recalls.
    async fn sync(&self, client: &NodeClient, node: &NodeUrl, state: &ProxyState) -> Option<bool> {
        let mut request = ProxySync::default();
        request.state = state.clone();
        (request.version, request.pulls) = (self.list.borrow().version.clone(), self.pulls.take_finished(now_ms()));
        let body = serde_json::json!(request).to_string().into();
        let Ok(json) = client
            .post_document((node, SYNC_PATH), body, DOCUMENT_BYTES_MAX, SYNC_TIMEOUT)
            .await
        else {
            self.pulls.extend(request.pulls);
            return None;
        };
        let list: Option<RecallList> = serde_json::from_slice(&json).ok()?;
        let Some(list) = list.filter(|list| list.replaces(request.version.as_ref())) else {
            return Some(false);
        };
        let n_digests = list.digests().len();
        if self.list.send_replace(list).digests().len() + n_digests > 0 {
            tracing::info!(n_digests, "recalls changed");
            if let Err(error) = replace_file(&self.file, &json) {
                tracing::warn!(file = %self.file.display(), %error, "cannot save the recalls for the next start");
            }
        }
        Some(true)
    }
}

fn read(file: &Path) -> Option<RecallList> {
    match fs::read(file).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Ok(list) => return Some(list),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(file = %file.display(), %error, "cannot read the saved recalls"),
    }
    None
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
