//! Admits an uncached image that its source does not provide, if a mirror has it.

use std::pin::pin;

use futures::future::{Either, select};
use oci::ImageReference;
use tokio::time::{Instant, timeout_at};

use super::SOURCE_TIMEOUT;
use super::decision::{KnownAccess, SourceAnswer};
use crate::sources::Sources;

/// Returns the answer of the `source`, which takes [`SOURCE_TIMEOUT`] at most. If a mirror can replace that
/// answer, returns [`SourceAnswer::Found`], which must not be recorded: it does not show that the repository is public.
pub(super) async fn source_or_mirror(
    sources: &Sources,
    image: &ImageReference,
    access: KnownAccess,
    source: impl Future<Output = SourceAnswer>,
) -> SourceAnswer {
    let (started, reference) = (Instant::now(), image.manifest());
    let at_mirror = async {
        let request = sources.is_at_mirror(&image.repository, &reference);
        // A public image is admitted anyway if its source fails.
        access != KnownAccess::Public && timeout_at(started + SOURCE_TIMEOUT, request).await.unwrap_or(false)
    };
    let (mut source, mut at_mirror) = (pin!(source), pin!(at_mirror));
    // If the source hangs, no time is left after its timeout. So the mirrors get the second half of that time.
    let (answer, is_at_mirror) = match timeout_at(started + SOURCE_TIMEOUT / 2, &mut source).await {
        Ok(answer) => (answer, None),
        Err(_) => match select(source, &mut at_mirror).await {
            Either::Left((answer, _)) => (answer, None),
            Either::Right((is_at_mirror, source)) => (source.await, Some(is_at_mirror)),
        },
    };
    let is_found = match (answer, is_at_mirror) {
        (SourceAnswer::NoAnswer | SourceAnswer::RateLimited, Some(is_at_mirror)) => is_at_mirror,
        (SourceAnswer::NoAnswer | SourceAnswer::RateLimited, None) => at_mirror.await,
        (SourceAnswer::Denied | SourceAnswer::NotFound, _) => {
            let request = sources.is_replaced(&image.repository, &reference);
            timeout_at(started + SOURCE_TIMEOUT, request).await.unwrap_or(false)
        }
        (SourceAnswer::Found, _) => false,
    };
    if is_found { SourceAnswer::Found } else { answer }
}
