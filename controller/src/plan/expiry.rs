//! Decides when the CachedImage of an unused image expires. The cache nodes then remove the image, by the rules of
//! `retention::expiry`.

use std::time::Duration;

use jiff::Timestamp;
use proto::v1::ImagePhase;

use super::View;
use crate::crd::CachedImage;
use crate::image::Image;

/// How long to keep an image that could never be fetched. Nothing is cached, but its source registry may recover during
/// this time.
const NEVER_FETCHED_DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// When an image expires, and since when it is unused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) unused_since: Option<Timestamp>,
    pub(super) at: Option<Timestamp>,
}

impl Expiry {
    /// Returns `None` until all users of images are known, and for an unused image while the clock may be wrong.
    ///
    /// An image that is used, retained or frozen never expires, whatever date its object contains. A date in the
    /// specification counts only if it is later than the end of the image's use: v1's controller wrote dates there
    /// and forgot to remove them.
    pub(super) fn of(view: &View<'_>, image: &Image, object: &CachedImage) -> Option<Self> {
        if !view.state.pods.is_synced() || !view.state.workloads.are_synced() || !view.state.prefetches.is_synced() {
            return None;
        }
        let status = object.status.as_ref();
        let is_frozen = status
            .and_then(|status| status.tag.as_ref())
            .is_some_and(|tag| tag.frozen);
        // The delay starts when nothing keeps the image any more.
        if view.usage.contains_key(image) || object.spec.retain == Some(true) || is_frozen {
            return Some(Self::default());
        }
        if view.state.is_clock_wrong {
            return None;
        }
        let since = status
            .and_then(|status| status.unused_since.as_ref())
            .map_or(view.now, |since| since.0);
        let since = since.min(view.now);
        let delay = if was_never_fetched(view, image, object)? {
            view.policy.expiry_delay.min(NEVER_FETCHED_DELAY)
        } else {
            view.policy.expiry_delay
        };
        let requested = object.spec.expires_at.as_ref().map(|at| at.0).filter(|at| *at > since);
        let at = requested.or_else(|| since.checked_add(delay).ok());
        Some(Self {
            unused_since: Some(since),
            at,
        })
    }
}

/// Returns `None` if the object says that the image could not be fetched, and the cache has not reported yet whether
/// that is still true.
fn was_never_fetched(view: &View<'_>, image: &Image, object: &CachedImage) -> Option<bool> {
    if !view.state.image_states.is_synced() {
        let phase = object.status.as_ref().and_then(|status| status.phase.as_deref());
        return (phase != Some("ErrImagePull")).then_some(false);
    }
    let state = view.state.image_states.get(image);
    Some(state.is_some_and(|state| state.phase() == ImagePhase::Failed && state.completed_at_ms == 0))
}
