//! An index of the pods that do not pull an image through the cache, by image and reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::by_image::Users;
use crate::image::Image;
use crate::kubernetes::pod::{PodFacts, PodKey};

/// Each pod is listed once for an image, with the reason of its first container that is not rewritten.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct NotRewrittenPods {
    images: BTreeMap<Box<Image>, ByReason>,
}

/// Sorted by the reason's code. A list, because most images have one reason, and a B-tree reserves space for eleven.
type ByReason = Vec<(Arc<str>, Users<PodKey>)>;

impl NotRewrittenPods {
    pub(super) fn insert(&mut self, key: &PodKey, pod: &PodFacts) {
        for (image, reason) in pod.not_rewritten() {
            let reasons = match self.images.get_mut(image) {
                Some(reasons) => reasons,
                None => self.images.entry(Box::new(image.clone())).or_default(),
            };
            let at = position(reasons, &reason.code).unwrap_or_else(|at| {
                reasons.reserve_exact(1);
                reasons.insert(at, (Arc::clone(&reason.code), Users::default()));
                at
            });
            reasons[at].1.keys.insert(key.clone());
        }
    }

    pub(super) fn remove(&mut self, key: &PodKey, pod: &PodFacts) {
        for (image, reason) in pod.not_rewritten() {
            let Some(reasons) = self.images.get_mut(image) else {
                continue;
            };
            if let Ok(at) = position(reasons, &reason.code) {
                reasons[at].1.keys.remove(key);
                if reasons[at].1.keys.is_empty() {
                    reasons.remove(at);
                }
            }
            if reasons.is_empty() {
                self.images.remove(image);
            }
        }
    }

    /// Returns the pods of an image for each reason, in order of the reasons' codes.
    pub(crate) fn of(&self, image: &Image) -> impl Iterator<Item = &Users<PodKey>> {
        self.images.get(image).into_iter().flatten().map(|(_code, pods)| pods)
    }
}

fn position(reasons: &ByReason, code: &str) -> Result<usize, usize> {
    reasons.binary_search_by(|(known, _)| (**known).cmp(code))
}
