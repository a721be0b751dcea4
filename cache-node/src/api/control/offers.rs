//! Passes the controllers' unused images to the leader's collector, and tells the controllers which of them may go.

use std::collections::HashMap;
use std::time::Duration;

use meta::RemovalReason;
use proto::OFFERED_IMAGES_MAX;
use proto::v1::{OfferImagesReply, OfferImagesRequest};
use tonic::Status;

use super::ControlParts;
use super::wire::parse_reference;
use crate::images::gc::offers::Offer;

/// # Errors
/// `UNAVAILABLE` if this node is not the leader, and `INVALID_ARGUMENT`.
pub(super) fn exchange(parts: &ControlParts, request: OfferImagesRequest) -> Result<OfferImagesReply, Status> {
    if !parts.metadata.status().borrow().is_leader() {
        return Err(Status::unavailable("not the leader"));
    }
    if request.images.len() > OFFERED_IMAGES_MAX {
        return Err(Status::invalid_argument(format!(
            "more than {OFFERED_IMAGES_MAX} images"
        )));
    }
    let mut offered = HashMap::new();
    for image in request.images {
        let offer = Offer {
            unused_for: Duration::from_secs(image.unused_seconds),
            has_expired: image.expired,
        };
        offered.insert(parse_reference(&image.reference)?, offer);
    }
    let mut reply = OfferImagesReply::default();
    for (image, reason) in parts.gc_requests.offer(offered) {
        match reason {
            RemovalReason::Evicted => reply.evict.push(image.to_string()),
            RemovalReason::Expired | RemovalReason::Removed => reply.expire.push(image.to_string()),
        }
    }
    Ok(reply)
}
