//! Tags that are named after a manifest, such as those of signatures. If such a tag does not exist, that answer is cached.

use meta::{Lookup, LookupAnswer, PutLookup};
use oci::Digest;
use tokio::time::{Instant, timeout_at};

use super::check::TagRequest;
use super::{TagAnswer, Tags};
use crate::error::PullError;
use crate::pull::freshness::wait_max;
use crate::sources::health::Health;

impl Tags {
    /// Answers a request for a tag that is named after `subject` and is not cached.
    pub(super) async fn look_up_signature(
        &self,
        tag_request: TagRequest<'_>,
        subject: Digest,
        health: Health,
    ) -> Result<TagAnswer, PullError> {
        let TagRequest { repository, tag, .. } = tag_request;
        let (sources, lookup) = (&self.parts.sources, Lookup::Tag(tag.clone()));
        // A slow source may have reported a new signature after the last client had stopped waiting.
        let has_appeared =
            sources.last_answer(repository, tag).is_some() && sources.missing_at_ms(repository, tag).is_none();
        let answer = match self.parts.lookups.last_answer(repository, &subject, &lookup)? {
            Some(_) if !has_appeared => self.check_missing(tag_request, health).await,
            _ => self.ask(tag_request).await,
        };
        if matches!(answer, Ok(_) | Err(PullError::NotFound)) {
            self.parts.lookups.record(PutLookup {
                repository: repository.clone(),
                manifest: subject,
                lookup,
                answer: answer.is_err().then_some(LookupAnswer::NotFound),
            });
        }
        answer
    }

    /// Checks a tag that was missing, with the same timeout as for a cached tag.
    async fn check_missing(&self, tag_request: TagRequest<'_>, health: Health) -> Result<TagAnswer, PullError> {
        let deadline = Instant::now() + wait_max(health).ok_or(PullError::LastSeenMissing)?;
        let request = tag_request.request.with_fallback();
        let check = self.check(TagRequest { request, ..tag_request }, None, deadline);
        match timeout_at(deadline, check).await {
            Ok(answer @ (Ok(_) | Err(PullError::NotFound))) => answer,
            Ok(Err(_)) | Err(_) => Err(PullError::LastSeenMissing),
        }
    }
}
