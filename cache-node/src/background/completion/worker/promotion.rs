//! Lets tags serve their newest image once that is complete.

use std::time::Duration;

use meta::view::completeness;
use meta::{Command, PromoteTag, ReadError, view};
use oci::{Digest, Repository, Tag};
use tokio::time::Instant;

use super::{LOOK_AGAIN_AFTER, PROPOSE_AGAIN_AFTER, RETRY_AFTER, TICK, Worker};

/// How long the candidate of a tag may take to be recorded. Later, another one has replaced it.
const CANDIDATE_RECORDED_WITHIN: Duration = Duration::from_secs(60);

/// A tag that is to serve `candidate`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct PendingTag {
    pub(super) repository: Repository,
    pub(super) tag: Tag,
    pub(super) candidate: Digest,
}

impl Worker {
    /// Lets the tag serve its candidate, if that is complete.
    pub(super) async fn promote(&mut self, key: &PendingTag) -> Result<(), ReadError> {
        let PendingTag {
            repository,
            tag,
            candidate,
        } = key;
        let now = Instant::now();
        let state = self.parts.metadata.local();
        let record = match view::repository_id(&state, repository)? {
            Some(id) => view::tag(&state, id, tag)?,
            None => None,
        };
        let recorded = record.as_ref().and_then(|record| record.candidate.as_ref());
        if recorded != Some(candidate) {
            let is_served = record.is_some_and(|record| record.serving.as_ref() == Some(candidate));
            if is_served || self.tags.age(key, now) >= Some(CANDIDATE_RECORDED_WITHIN) {
                self.tags.remove(key);
            } else {
                self.tags.wait(key, Vec::new(), now + TICK);
            }
            return Ok(());
        }
        let children = match view::manifest(&state, candidate)? {
            Some(record) if completeness::is_complete_in(&state, repository, candidate)? => {
                completeness::requested_children_in(&state, repository, &record)?
            }
            // It may only lack proofs, which do not change its record.
            Some(record) if record.is_complete() => {
                self.tags.wait(key, vec![candidate.clone()], now + RETRY_AFTER);
                return Ok(());
            }
            _ => {
                self.tags.wait(key, vec![candidate.clone()], now + LOOK_AGAIN_AFTER);
                return Ok(());
            }
        };
        let promote = PromoteTag {
            repository: repository.clone(),
            tag: tag.clone(),
            candidate: candidate.clone(),
            children,
            versions_kept: view::last_collection(&state)?.map(|_| self.parts.versions_kept),
        };
        if self.propose(Command::PromoteTag(promote)).await {
            tracing::info!(%repository, %tag, "tag serves a new image");
            self.tags.remove(key);
        } else {
            self.tags.wait(key, Vec::new(), now + PROPOSE_AGAIN_AFTER);
        }
        Ok(())
    }
}
