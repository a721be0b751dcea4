//! Lists the tags of a repository as the source has them. While the source is unavailable, the cached tags are listed.

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use distribution::{Notes, Source, TagList, Warning};
use meta::view;
use oci::{Repository, Tag};
use raft::MetaHandle;

use crate::error::PullError;
use crate::sources::Sources;
use crate::sources::health::{Health, Query};

/// Timeout for the source if tags of the repository are cached. It is longer than for a single tag, because a registry
/// takes seconds for a long list.
const CACHED_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of cached tags in a page if the client requests no limit.
const PAGE_DEFAULT: usize = 1000;
/// Maximum number of cached tags in a page.
const PAGE_MAX: usize = 10_000;

/// Lists tags.
pub(crate) struct Listings {
    metadata: MetaHandle,
    sources: Arc<Sources>,
}

impl Listings {
    pub(crate) fn new(metadata: MetaHandle, sources: Arc<Sources>) -> Self {
        Self { metadata, sources }
    }

    /// Returns one page of tags after `last`.
    ///
    /// # Errors
    /// The source's error, if no tag of the repository is cached.
    pub(crate) async fn tags(
        &self,
        repository: &Repository,
        limit: Option<usize>,
        last: Option<&Tag>,
    ) -> Result<TagList, PullError> {
        let page_max = limit.unwrap_or(PAGE_DEFAULT).min(PAGE_MAX);
        let is_cached = !self.cached_tags(repository, 1, None)?.is_empty();
        let page = match source_timeout(
            self.sources.health(repository, &Query::TagList),
            is_cached,
            self.sources.response_timeout(),
        ) {
            Some(wait_max) => self.sources.list_tags(repository, limit, last, wait_max).await,
            None => Err(PullError::unavailable(format!("{} is down", repository.host))),
        };
        match page {
            Ok(page) => Ok(TagList {
                tags: page.tags,
                more: page.has_more,
                notes: Notes {
                    warning: self
                        .sources
                        .client()
                        .was_stale(repository, None)
                        .then_some(Warning::Stale),
                    ..Notes::from_source(Source::Upstream)
                },
            }),
            Err(error) if !is_cached => Err(error),
            Err(error) => {
                tracing::debug!(%repository, error = one_line(&error), "tag list failed, listing the cached tags");
                let tags = self.cached_tags(repository, page_max, last)?;
                Ok(TagList {
                    more: tags.len() == page_max,
                    tags,
                    notes: Notes {
                        warning: Some(Warning::Stale),
                        ..Notes::from_source(Source::Local)
                    },
                })
            }
        }
    }

    fn cached_tags(&self, repository: &Repository, limit: usize, last: Option<&Tag>) -> Result<Vec<Tag>, PullError> {
        let state = self.metadata.local();
        let read = || match view::repository_id(&state, repository)? {
            Some(id) => view::list_tags(&state, id, last, limit),
            None => Ok(Vec::new()),
        };
        let tags = read().map_err(|error: meta::ReadError| PullError::unreadable_state(&error))?;
        Ok(tags.into_iter().map(|(tag, _)| tag).collect())
    }
}

/// Returns the timeout for a source, or `None` if no request is sent. If tags are cached, a source that is down gets a
/// request only when a probe is due, and the client does not wait for that probe.
fn source_timeout(health: Health, is_cached: bool, response_timeout: Duration) -> Option<Duration> {
    match health {
        _ if !is_cached => Some(response_timeout),
        Health::Up => Some(CACHED_TIMEOUT),
        Health::ProbeDue => Some(Duration::ZERO),
        Health::Down => None,
    }
}
