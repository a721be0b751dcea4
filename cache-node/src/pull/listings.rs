//! Lists the tags of a repository as the source has them.
//!
//! A client that chooses a version from the list assumes that the list is complete. So the cached tags are listed only
//! if the source has lost the repository, or if it is down, which means that it neither lists the tags nor resolves a
//! cached tag.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use distribution::{Notes, Source, TagList, Warning};
use meta::view;
use oci::{Repository, Tag};
use raft::MetaHandle;
use tokio::time::timeout;
use upstream::TagsPage;

use crate::error::PullError;
use crate::request::Urgency;
use crate::sources::Sources;
use crate::sources::health::{Health, Query};

/// How long to wait for the source's list, and then for its answer about a cached tag, before the source counts as
/// down.
const SILENCE_MAX: Duration = Duration::from_secs(5);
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
    /// The source's error, if it is up or no tag of the repository is cached.
    pub(crate) async fn tags(
        &self,
        repository: &Repository,
        limit: Option<usize>,
        last: Option<&Tag>,
    ) -> Result<TagList, PullError> {
        let page = match self.cached_tags(repository, 1, None)?.first() {
            Some(cached) => self.page_unless_down((repository, cached), limit, last).await?,
            None => Some(
                self.sources
                    .list_tags(repository, limit, last, self.sources.response_timeout())
                    .await?,
            ),
        };
        let Some(page) = page else {
            tracing::debug!(%repository, "tag list failed, listing the cached tags");
            let page_max = limit.unwrap_or(PAGE_DEFAULT).min(PAGE_MAX);
            let tags = self.cached_tags(repository, page_max, last)?;
            return Ok(TagList {
                more: tags.len() == page_max,
                tags,
                notes: Notes {
                    warning: Some(Warning::Stale),
                    ..Notes::from_source(Source::Local)
                },
            });
        };
        let was_stale = self.sources.client().was_stale(repository, None);
        Ok(TagList {
            tags: page.tags,
            more: page.has_more,
            notes: Notes {
                warning: was_stale.then_some(Warning::Stale),
                ..Notes::from_source(Source::Upstream)
            },
        })
    }

    /// Returns the source's page, or `None` if the cached tags replace it.
    async fn page_unless_down(
        &self,
        (repository, cached): (&Repository, &Tag),
        limit: Option<usize>,
        last: Option<&Tag>,
    ) -> Result<Option<TagsPage>, PullError> {
        let sources = &self.sources;
        if sources.is_down(repository, &Query::Tag(cached.clone()))
            && !sources.is_limiting(repository)
            && sources.health(repository, &Query::TagList) == Health::Down
        {
            return Ok(None);
        }
        let mut list = pin!(sources.list_tags(repository, limit, last, sources.response_timeout()));
        let result = match timeout(SILENCE_MAX, &mut list).await {
            Ok(result) => result,
            Err(_) => tokio::select! {
                result = &mut list => result,
                false = self.is_up(repository, cached) => return Ok(None),
            },
        };
        match result {
            Ok(page) => Ok(Some(page)),
            Err(error @ (PullError::NotFound | PullError::Denied(_))) => {
                let has_repository = self.resolve(repository, cached).await.is_ok()
                    || (last.is_some() && sources.list_tags(repository, limit, None, SILENCE_MAX).await.is_ok());
                if has_repository { Err(error) } else { Ok(None) }
            }
            Err(error) if self.is_up(repository, cached).await => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Whether the source answers for a tag. A source that limits the rate is up.
    async fn is_up(&self, repository: &Repository, tag: &Tag) -> bool {
        self.sources.is_limiting(repository)
            || matches!(
                self.resolve(repository, tag).await,
                Ok(()) | Err(PullError::NotFound | PullError::Denied(_) | PullError::RateLimited { .. })
            )
    }

    async fn resolve(&self, repository: &Repository, tag: &Tag) -> Result<(), PullError> {
        let head = self.sources.head_tag(repository, tag, Urgency::Fresher, SILENCE_MAX);
        head.await.map(drop)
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
