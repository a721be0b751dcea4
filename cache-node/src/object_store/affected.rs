//! The images with a blob that this node has lately found missing or corrupt in the object store. The controller
//! reports them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long an image stays listed. The controller polls every ten seconds, and a repair may take less time.
const LISTED_FOR: Duration = Duration::from_secs(60);
/// An emptied bucket should not cause thousands of events at once.
const IMAGES_MAX: usize = 100;

/// The images, and when each was added last.
#[derive(Default)]
pub(super) struct AffectedImages(Mutex<BTreeMap<String, Instant>>);

impl AffectedImages {
    pub(super) fn add(&self, image: String) {
        let mut images = self.current();
        if images.len() < IMAGES_MAX || images.contains_key(&image) {
            images.insert(image, Instant::now());
        }
    }

    pub(super) fn list(&self) -> Vec<String> {
        self.current().keys().cloned().collect()
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let mut images = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        images.retain(|_, at| at.elapsed() < LISTED_FOR);
        images
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn full_list_makes_space_for_other_images_after_a_minute() {
        let affected = AffectedImages::default();
        (0..2 * IMAGES_MAX).for_each(|number| affected.add(number.to_string()));
        tokio::time::advance(LISTED_FOR / 2).await;
        affected.add("0".to_owned());
        assert_eq!(affected.list().len(), IMAGES_MAX);

        tokio::time::advance(LISTED_FOR / 2).await;
        affected.add("other".to_owned());

        assert_eq!(affected.list(), ["0", "other"]);
    }
}
