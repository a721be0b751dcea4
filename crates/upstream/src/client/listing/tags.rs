//! Lists tags, in the registry's own order.

use bytes::Bytes;
use http::{HeaderMap, Method};
use oci::{Endpoint, Repository, Tag};
use serde::Deserialize;
use tokio::time::Instant;

use super::{PageAddress, as_broken_link, check_time, link};
use crate::client::exchange::RegistryRequest;
use crate::client::{RegistryClient, target};
use crate::error::{Target, UpstreamError};
use crate::transport::encoding::document;
use crate::transport::json;

/// Maximum size of a page of tags. Some registries do not page, and some repositories have 100,000 tags.
const TAGS_SIZE_BYTES_MAX: usize = 16 << 20;
/// The longest page that ECR accepts. Some clients, such as Renovate, request longer pages.
const ACCEPTED_PAGE_MAX: u64 = 1000;

/// Some of the tags of a repository, in the registry's order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagsPage {
    /// The tags, without names that violate the specification's grammar.
    pub tags: Vec<Tag>,
    /// True if more tags follow the last of these.
    pub has_more: bool,
}

/// A page as the registry sent it.
#[derive(Debug, Default)]
struct Page {
    tags: Vec<Tag>,
    next: Option<Next>,
}

/// The address of the following page.
#[derive(Clone, Debug)]
pub(in crate::client) struct Next {
    address: PageAddress,
    /// The link names the page only by the last tag.
    is_by_tag: bool,
}

#[derive(Deserialize)]
struct TagsResponse {
    #[serde(default)]
    tags: Option<Vec<String>>,
}

impl RegistryClient {
    /// Lists up to `n` tags after `last` (the registry may choose fewer).
    ///
    /// To list every tag once, continue after the last tag of each page. This works however the registry names its
    /// pages, and with any client that reaches the same registry.
    ///
    /// # Errors
    /// [`UpstreamError`].
    pub async fn list_tags(
        &self,
        repository: &Repository,
        n: Option<u64>,
        last: Option<&Tag>,
    ) -> Result<TagsPage, UpstreamError> {
        match self.list_page(repository, n, last).await {
            Err(UpstreamError::Protocol { .. }) if n > Some(ACCEPTED_PAGE_MAX) => {
                self.list_page(repository, Some(ACCEPTED_PAGE_MAX), last).await
            }
            result => result,
        }
    }

    async fn list_page(
        &self,
        repository: &Repository,
        n: Option<u64>,
        last: Option<&Tag>,
    ) -> Result<TagsPage, UpstreamError> {
        let list = TagsList {
            client: self,
            repository,
            n,
            since: Instant::now(),
        };
        let page = match last {
            None => list.page(&PageAddress::default(), None).await?,
            Some(last) => list.after(last).await?,
        };
        let page = list.skip_empty(page).await?;
        list.remember(&page);
        Ok(TagsPage {
            has_more: page.next.is_some(),
            tags: page.tags,
        })
    }
}

/// One request for tags.
struct TagsList<'a> {
    client: &'a RegistryClient,
    repository: &'a Repository,
    n: Option<u64>,
    since: Instant,
}

impl TagsList<'_> {
    /// Returns the page after `last`, the last tag of the page before, even if another client listed that page.
    async fn after(&self, last: &Tag) -> Result<Page, UpstreamError> {
        match self.client.shared.tag_cursors.get(self.repository, last.as_str()) {
            Some(Next {
                address,
                is_by_tag: true,
            }) => return self.by_tag(&address, last).await,
            Some(Next { address, .. }) => match self.page(&address, None).await {
                // The registry's link to this page has expired.
                Err(UpstreamError::Protocol { .. }) => {}
                result => return result,
            },
            None => {}
        }
        // Only the link of a page shows how this registry names the next one.
        let first = self.page(&PageAddress::default(), None).await?;
        match &first.next {
            Some(Next { is_by_tag: false, .. }) => self.search(last, first).await,
            Some(_) => self.by_tag(&PageAddress::default(), last).await,
            // Some registries cut the list without a link. Others have sent all tags, and accept only their own tokens as
            // `last`.
            None => match self.by_tag(&PageAddress::default(), last).await {
                Err(UpstreamError::Protocol { .. }) if first.tags.last() == Some(last) => Ok(Page::default()),
                result => result,
            },
        }
    }

    async fn by_tag(&self, address: &PageAddress, last: &Tag) -> Result<Page, UpstreamError> {
        let address = PageAddress {
            uri: None,
            trail: address.trail.clone(),
        };
        let mut page = self.page(&address, Some(last)).await?;
        page.remove_through(last);
        Ok(page)
    }

    /// Reads the list from its `first` page to the entries after `last`.
    ///
    /// `last` may have been deleted, or may come from the cache's own list, which replaces the registry's list while
    /// the registry is down. The result is then every tag that follows in alphabetical order.
    async fn search(&self, last: &Tag, first: Page) -> Result<Page, UpstreamError> {
        let (mut page, mut later, mut size_bytes) = (first, Vec::new(), 0);
        loop {
            if page.remove_through(last) {
                return Ok(page);
            }
            self.remember(&page);
            later.extend(page.tags.drain(..).filter(|tag| tag > last).inspect(|tag| {
                size_bytes += tag.as_str().len();
            }));
            if size_bytes > TAGS_SIZE_BYTES_MAX {
                let detail = format!("more than {TAGS_SIZE_BYTES_MAX} bytes of tags without {last}");
                return Err(UpstreamError::protocol(&self.target(), detail));
            }
            match page.next {
                Some(next) => page = self.next(&next).await?,
                None => break,
            }
        }
        later.sort_unstable();
        later.dedup();
        Ok(Page {
            tags: later,
            next: None,
        })
    }

    /// Skips pages without tags, since a caller could not name the next page by a last tag.
    async fn skip_empty(&self, mut page: Page) -> Result<Page, UpstreamError> {
        while page.tags.is_empty()
            && self.n != Some(0)
            && let Some(next) = page.next.take()
        {
            page = self.next(&next).await?;
        }
        Ok(page)
    }

    async fn next(&self, next: &Next) -> Result<Page, UpstreamError> {
        check_time(self.since, &self.target())?;
        self.page(&next.address, None).await
    }

    fn remember(&self, page: &Page) {
        if let (Some(last), Some(next)) = (page.tags.last(), &page.next) {
            let cursors = &self.client.shared.tag_cursors;
            cursors.put(self.repository, last.as_str(), next.clone());
        }
    }

    async fn page(&self, address: &PageAddress, last: Option<&Tag>) -> Result<Page, UpstreamError> {
        let client = self.client;
        let attempt = || async move {
            let request = RegistryRequest {
                repository: self.repository,
                endpoint: self.endpoint(last),
                method: Method::GET,
                headers: HeaderMap::new(),
            };
            let target = request.target();
            let (answer, next) = client.fetch_page(address, &request, &target).await?;
            if !answer.response.status().is_success() {
                return Err(as_broken_link(client.failure(answer, &request).await, address));
            }
            let no_progress = client.timeouts.no_progress;
            let json = document(answer.response, TAGS_SIZE_BYTES_MAX, &target, no_progress).await?;
            read_page(&json, next).ok_or_else(|| UpstreamError::protocol(&target, "not a list of tags"))
        };
        client.retrying(self.repository, attempt).await
    }

    fn endpoint(&self, last: Option<&Tag>) -> Endpoint {
        Endpoint::TagsList {
            name: self.repository.name.clone(),
            n: self.n,
            last: last.cloned(),
        }
    }

    fn target(&self) -> Target {
        target(self.repository, &self.endpoint(None))
    }
}

impl Page {
    /// Removes everything up to and including `last`. Returns false if `last` is not in this page.
    fn remove_through(&mut self, last: &Tag) -> bool {
        let position = self.tags.iter().position(|tag| tag == last);
        if let Some(position) = position {
            self.tags.drain(..=position);
        }
        position.is_some()
    }
}

fn read_page(json: &Bytes, next: Option<PageAddress>) -> Option<Page> {
    let response: TagsResponse = json::read(json)?;
    let tags = response.tags.unwrap_or_default();
    let next = next.map(|address| Next {
        is_by_tag: match (&address.uri, tags.last()) {
            (Some(uri), Some(last)) => link::is_after(uri, last),
            _ => false,
        },
        address,
    });
    Some(Page {
        tags: tags.iter().filter_map(|tag| tag.parse().ok()).collect(),
        next,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_tags_are_skipped_and_null_is_an_empty_list() {
        let tags = |json: &'static str| {
            let page = read_page(&Bytes::from_static(json.as_bytes()), None)?;
            Some(page.tags.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(
            tags(r#"{"name": "a", "tags": ["v1", "not a tag", "v2"]}"#).as_deref(),
            Some("v1 v2")
        );
        assert_eq!(tags(r#"{"tags": null}"#).as_deref(), Some(""));
        assert_eq!(tags("<html>"), None);
    }
}
