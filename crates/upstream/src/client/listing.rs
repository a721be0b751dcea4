//! Lists tags and referrers of a repository, however its registry pages them.
//!
//! A registry names the next page by a `Link`, whose target it may choose freely: the last tag, a number, a token of
//! 300 characters. Callers name a page by the last entry of the page before, which any cache node or proxy understands.
//! The client remembers the registry's link to each page ([`Cursors`]); without a link, it reads the list from the
//! start until it finds the entry.

mod cursors;
mod link;
mod referrers;
mod tags;
mod trail;

use std::time::Duration;

use http::Uri;
use tokio::time::Instant;

use super::RegistryClient;
use super::exchange::RegistryRequest;
use crate::error::{Target, UpstreamError};
use crate::transport::Answer;
use trail::Trail;

pub(super) use cursors::Cursors;
pub use referrers::ReferrersPage;
pub(super) use tags::Next as NextTags;
pub use tags::TagsPage;

/// Maximum time for requesting further pages of one list. A slow registry takes this long for more than ten thousand
/// tags.
const PAGING_MAX: Duration = Duration::from_secs(60);

/// The address of a page of a list.
#[derive(Clone, Debug, Default)]
pub(super) struct PageAddress {
    /// The registry's link to the page; `None` for the first page, which is at the endpoint itself.
    uri: Option<Uri>,
    trail: Trail,
}

impl RegistryClient {
    /// Requests a page, and reads the link to the next one. The response may have any status.
    async fn fetch_page(
        &self,
        address: &PageAddress,
        request: &RegistryRequest<'_>,
        target: &Target,
    ) -> Result<(Answer, Option<PageAddress>), UpstreamError> {
        let answer = match &address.uri {
            None => self.exchange(request, target).await?,
            Some(uri) => self.exchange_at(request, uri, target).await?,
        };
        let next = link::next(answer.response.headers(), &answer.uri);
        let next = next.and_then(|uri| {
            let trail = address.trail.advance(&uri)?;
            Some(PageAddress { uri: Some(uri), trail })
        });
        Ok((answer, next))
    }
}

/// Converts a "not found" for a further page: the link is broken, and the repository may still exist.
fn as_broken_link(error: UpstreamError, address: &PageAddress) -> UpstreamError {
    match error {
        UpstreamError::NotFound { target } if address.uri.is_some() => {
            UpstreamError::protocol(&target, "the registry's link to the next page is broken")
        }
        error => error,
    }
}

/// Fails if the list has taken too long.
fn check_time(since: Instant, target: &Target) -> Result<(), UpstreamError> {
    if since.elapsed() < PAGING_MAX {
        return Ok(());
    }
    Err(UpstreamError::protocol(
        target,
        format!("the list was not complete after {PAGING_MAX:?}"),
    ))
}
