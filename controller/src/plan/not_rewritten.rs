//! The part of a CachedImage's status about the pods that do not pull the image through the cache. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::crd::{NotRewritten, NotRewrittenReason, PodName};
use crate::image::Image;
use crate::state::Pods;

/// Maximum number of reasons in a status; those with the most pods are listed.
const REASONS_MAX: usize = 5;
/// Maximum number of pods named for a reason. They are examples: the same fix applies to all.
const PODS_NAMED_MAX: usize = 3;

/// Returns the unfinished pods outside the `ignored` namespaces that name `image` without the proxy; `None` if there
/// are none.
pub(super) fn not_rewritten(pods: &Pods, image: &Image, ignored: &BTreeSet<String>) -> Option<NotRewritten> {
    let reasons = pods.not_rewritten().of(image).filter_map(|users| {
        let (count, named) = users.outside(ignored, PODS_NAMED_MAX);
        let reason = *pods.get(named.first()?)?.not_rewritten().get(image)?;
        let named = named.iter().map(|pod| PodName {
            namespaced_name: pod.to_string(),
        });
        Some(NotRewrittenReason {
            reason: reason.code.to_string(),
            message: reason.message.to_string(),
            count: i64::try_from(count).unwrap_or(i64::MAX),
            pods: named.collect(),
        })
    });
    let mut reasons: Vec<NotRewrittenReason> = reasons.collect();
    let count = reasons.iter().map(|reason| reason.count).sum();
    reasons.sort_by_key(|reason| Reverse(reason.count));
    reasons.truncate(REASONS_MAX);
    (count > 0).then_some(NotRewritten { count, reasons })
}
