//! Keeps the last answers about the signatures and referrers of cached manifests.
//!
//! Some clients look for both in every pull, and give up unless they get the content or "not found". So a pull without
//! its source needs the last answer, even a negative one (ADR 31).

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::view::{self, Links};
use meta::{Command, FeatureLevel, Lookup, LookupAnswer, PutLookup, ReadError};
use oci::{Digest, Repository};
use raft::MetaHandle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::error::PullError;
use crate::proposals::Proposals;

/// How long an answer waits for its manifest to be recorded. The same pull has just fetched that manifest.
const MANIFEST_WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of waiting answers. Further answers are dropped, and the next pull records them.
const WAITING_MAX: usize = 256;

/// Reads and records the answers to lookups. Clones share the limit.
#[derive(Clone)]
pub(crate) struct Lookups {
    metadata: MetaHandle,
    proposals: Proposals,
    tasks: TaskSet,
    waiting: Arc<Semaphore>,
}

impl Lookups {
    pub(crate) fn new(metadata: MetaHandle, proposals: Proposals, tasks: TaskSet) -> Self {
        Self {
            metadata,
            proposals,
            tasks,
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// Returns the last answer of the source.
    ///
    /// # Errors
    /// [`PullError::Internal`] if the state cannot be read.
    pub(crate) fn last_answer(
        &self,
        repository: &Repository,
        manifest: &Digest,
        lookup: &Lookup,
    ) -> Result<Option<LookupAnswer>, PullError> {
        let answer = view::lookup(&self.metadata.local(), repository, manifest, lookup);
        answer.map_err(|error| PullError::unreadable_state(&error))
    }

    /// Records an answer of the source in the background, if it has changed. An answer that is too large to record
    /// removes the previous answer.
    pub(crate) fn record(&self, mut put: PutLookup) {
        if put.is_too_large() {
            put.answer = None;
        }
        if let Err(error) = self.try_record(put) {
            tracing::error!(error = one_line(&error), "replicated state unreadable");
        }
    }

    fn try_record(&self, put: PutLookup) -> Result<(), ReadError> {
        let state = self.metadata.local();
        let is_known = view::lookup(&state, &put.repository, &put.manifest, &put.lookup)? == put.answer;
        if is_known || view::feature_level(&state)? < FeatureLevel::LOOKUPS {
            return Ok(());
        }
        if self.has_manifest(&put)? {
            self.proposals.propose(Command::PutLookup(put));
        } else if let Ok(slot) = Arc::clone(&self.waiting).try_acquire_owned() {
            let (lookups, stop) = (self.clone(), self.tasks.stop_token());
            self.tasks.spawn("lookup", async move {
                let recording = timeout(MANIFEST_WAIT_MAX, lookups.record_after_manifest(put));
                stop.run_until_cancelled(recording).await;
                drop(slot);
            });
        }
        Ok(())
    }

    async fn record_after_manifest(&self, put: PutLookup) {
        let mut applied = self.metadata.applied();
        while !self.has_manifest(&put).unwrap_or(false) {
            if applied.changed().await.is_err() {
                return;
            }
        }
        self.proposals.propose(Command::PutLookup(put));
    }

    fn has_manifest(&self, put: &PutLookup) -> Result<bool, ReadError> {
        let state = self.metadata.local();
        Ok(Links::of(&state, &put.repository)?.manifest(&put.manifest)?.is_some())
    }
}
