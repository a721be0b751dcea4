//! The history of the images that this node and its proxies have served, for `kuik pulls` and the page. Each node has its
//! own history, which does not pass through Raft.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use daemon::admin::AdminError;
use daemon::runtime::one_line;
use distribution::{ManifestAnswer, ManifestQuery, PullHistory};
use meta::{Read, ReadError, view};
use oci::{Digest, Repository, rewritten};
use proto::pulls::{LIMIT_MAX, Pull, PullsReport, proxy_client};
use raft::MetaHandle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::clock::now_ms;
use crate::request::RequestScope;
use crate::saved_file::{Saved, SavedFile};
use crate::worker::Workers;

/// File name in the data directory.
const FILE: &str = "pulls.json";
/// Maximum number of pairs of a client and an image: about 20 MB of memory, and 15 MB on the disk.
const ENTRIES_MAX: usize = 50_000;
/// Maximum number of indexes that are checked for the pull that a request continues.
const INDEXES_MAX: usize = 8;

pub(crate) struct PullLog {
    history: PullHistory,
    metadata: MetaHandle,
    /// Anybody can request a report, and a report copies the history, so only one is made at a time.
    reporting: Arc<Semaphore>,
}

/// Which pulls to report.
pub(crate) struct Search {
    /// Words that must all be part of the client, the name or the digest. A complete digest also matches the
    /// [related](view::related) manifests. A `*` separates words, so that a pattern finds its images too.
    pub query: String,
    /// If there are any, the digest of a pull must be among them.
    pub digests: BTreeSet<String>,
    pub limit: usize,
}

impl PullLog {
    /// Reads the history from `data_dir`, and starts the worker that saves it.
    pub(crate) async fn start(data_dir: &Path, metadata: MetaHandle, workers: &Workers) -> Arc<Self> {
        let file = SavedFile::new(data_dir.join(FILE));
        let (pulls, since_ms): (Vec<Pull>, _) = file.read().await.unwrap_or_else(|| (Vec::new(), now_ms()));
        let log = Arc::new(Self {
            history: PullHistory::new(ENTRIES_MAX, since_ms),
            metadata,
            reporting: Arc::new(Semaphore::new(1)),
        });
        log.history.extend(pulls);
        file.start_saving(&log, workers);
        log
    }

    /// Records a manifest that was served, unless the request continues a pull. `is_fetched` says whether the cluster has
    /// just got the manifest from its registry.
    pub(crate) fn note(
        &self,
        repository: &Repository,
        query: &ManifestQuery,
        (answer, is_fetched): (&ManifestAnswer, bool),
        request: RequestScope,
    ) {
        let (context, digest) = (&query.context, &answer.digest);
        if !request.counts_as_use() || (context.continues_pull && request.is_from_proxy()) {
            return;
        }
        let client = match context.node.as_deref() {
            // The shared port has set this header itself.
            Some(client) if request.is_shared => client,
            node if request.is_from_proxy() => &proxy_client(node),
            _ => "anonymous",
        };
        // Other clients share their port, so the pull that this request seems to continue may be another client's.
        if context.continues_pull && self.pulls_index_of(client, repository, digest) {
            return;
        }
        let from = match answer.notes.warning {
            Some(_) => "stale",
            None if is_fetched => "registry",
            None => "cache",
        };
        self.history
            .note(client, (repository, query.reference.tag(), digest), from, now_ms());
    }

    /// Records the pulls that the proxy of `node` has served and logged itself.
    pub(crate) fn add_from_proxy(&self, node: Option<&str>, mut pulls: Vec<Pull>) {
        pulls.iter_mut().for_each(|pull| pull.client = proxy_client(node));
        self.history.extend(pulls);
    }

    /// Returns the pulls that match. `redact` changes or drops each pull before the search, so that a search reveals
    /// nothing that is hidden.
    pub(crate) async fn report(
        self: &Arc<Self>,
        search: Search,
        redact: impl FnMut(Pull) -> Option<Pull> + Send + 'static,
    ) -> Result<PullsReport, AdminError> {
        let (log, turn) = (Arc::clone(self), Arc::clone(&self.reporting).acquire_owned().await);
        let report = spawn_blocking(move || {
            let _turn = turn;
            log.search(&search, redact).map_err(|error| one_line(&error))
        });
        let report = report.await.unwrap_or_else(|error| Err(one_line(&error)));
        report.map_err(AdminError::Unavailable)
    }

    fn search(&self, search: &Search, redact: impl FnMut(Pull) -> Option<Pull>) -> Result<PullsReport, ReadError> {
        let (state, query) = (self.metadata.local(), search.query.to_lowercase());
        let words: Vec<_> = query
            .split(|letter: char| letter.is_whitespace() || letter == '*')
            .filter(|word| !word.is_empty())
            .map(|word| spellings(&state, word))
            .collect::<Result<_, _>>()?;
        let matches = |pull: &Pull| {
            let text = format!("{} {} {}", pull.client, pull.name(), pull.digest).to_lowercase();
            words
                .iter()
                .all(|spellings| spellings.iter().any(|word| text.contains(word)))
        };
        let (pulls, since_ms) = self
            .history
            .read(|pull| search.digests.is_empty() || search.digests.contains(&pull.digest));
        let mut pulls = pulls.into_iter().rev().filter_map(redact).filter(matches);
        let mut report = PullsReport::default();
        report.pulls = pulls.by_ref().take(search.limit.min(LIMIT_MAX)).collect();
        (report.truncated, report.since_ms) = (pulls.next().is_some(), since_ms);
        Ok(report)
    }

    fn pulls_index_of(&self, client: &str, repository: &Repository, digest: &Digest) -> bool {
        let is_pulling = |digest: &Digest| self.history.is_pulling(client, (repository, digest), now_ms());
        let indexes = || view::list_parents(&self.metadata.local(), digest, INDEXES_MAX).unwrap_or_default();
        is_pulling(digest) || indexes().iter().any(is_pulling)
    }
}

impl Saved for PullLog {
    const JOB: &'static str = "pull history";
    type Content = (Vec<Pull>, u64);

    fn content(&self) -> Option<Self::Content> {
        Some(self.history.read(|_| true)).filter(|(pulls, _)| !pulls.is_empty())
    }
}

/// Returns the texts that a word of a search stands for.
fn spellings(state: &impl Read, word: &str) -> Result<Vec<String>, ReadError> {
    let digest = word.rsplit('@').next().and_then(|text| text.parse::<Digest>().ok());
    Ok(match digest.filter(|digest| digest.verifier().is_ok()) {
        Some(digest) => view::related(state, &digest)?.iter().map(Digest::to_string).collect(),
        // Users copy names from pods.
        None => vec![rewritten::split(word).map_or(word, |(_, name)| name).to_owned()],
    })
}
