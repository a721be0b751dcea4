//! What this node may request from the mirrors of source registries (ADR 37).

use std::fmt;

use daemon::runtime::one_line;
use meta::view::Links;
use meta::{Read, ReadError, Visibility, view};
use metrics::{Counter, counter};
use oci::{Digest, Repository};
use raft::MetaHandle;
use upstream::{MirrorOutcome, MirrorPolicy, ParentAccess};

/// Keeps private repositories and private content away from mirrors, except from a parent cache.
pub(crate) struct PublicContentOnly {
    metadata: MetaHandle,
    /// Whether an access rule covers a repository, which may not be recorded as private yet.
    has_rule: Box<dyn Fn(&Repository) -> bool + Send + Sync>,
}

impl PublicContentOnly {
    /// Creates the policy and registers its counters, so the metrics recorder must already be installed.
    pub(crate) fn new(metadata: MetaHandle, has_rule: impl Fn(&Repository) -> bool + Send + Sync + 'static) -> Self {
        for outcome in MirrorOutcome::ALL {
            requests(outcome).increment(0);
        }
        let has_rule = Box::new(has_rule);
        Self { metadata, has_rule }
    }
}

impl MirrorPolicy for PublicContentOnly {
    fn allows(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        self.parent_access(repository, digest) == Some(ParentAccess::Public)
    }

    fn parent_access(&self, repository: &Repository, digest: Option<&Digest>) -> Option<ParentAccess> {
        let access = access(&self.metadata.local(), repository, digest).unwrap_or_else(|error| {
            tracing::error!(error = one_line(&error), "replicated state unreadable");
            None
        })?;
        Some(if (self.has_rule)(repository) {
            ParentAccess::Private
        } else {
            access
        })
    }

    fn is_public(&self, repository: &Repository) -> bool {
        matches!(
            view::visibility(&self.metadata.local(), repository),
            Ok(Some(Visibility::Public { .. }))
        )
    }

    fn count(&self, outcome: MirrorOutcome) {
        requests(outcome).increment(1);
    }
}

impl fmt::Debug for PublicContentOnly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PublicContentOnly")
    }
}

/// Returns `None` if the cache has `digest` only for other, private repositories. Then its delivery would be a proof
/// (ADR 30), which a mirror cannot give: it may serve any blob that it has under any name.
fn access(
    state: &impl Read,
    repository: &Repository,
    digest: Option<&Digest>,
) -> Result<Option<ParentAccess>, ReadError> {
    if let Some(digest) = digest
        && Links::of(state, repository)?.needs_delivery(digest)?
        && (view::blob(state, digest)?.is_some() || view::manifest(state, digest)?.is_some())
    {
        return Ok(None);
    }
    Ok(Some(match view::visibility(state, repository)? {
        Some(Visibility::Private { .. }) => ParentAccess::Private,
        Some(Visibility::Public { .. }) | None => ParentAccess::Public,
    }))
}

fn requests(outcome: MirrorOutcome) -> Counter {
    counter!("kube_image_keeper_node_mirror_requests_total", "outcome" => outcome.label())
}
