//! Backoff and progress of the attempts to cache each desired image.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::policy_timer::scaled;
use oci::ImageReference;
use tokio::time::Instant;

/// Pause after the first failure. It doubles up to the maximum.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// The number of failures assumed for an image that had already failed before this node started, so that a restart does
/// not reset the backoff of a misspelt image. The image is tried once after the start, and again after a minute.
pub(super) const FAILURES_BEFORE: u32 = 6;
/// An image counts as stuck if the number of missing blobs has not changed for this long.
const STUCK_AFTER: Duration = Duration::from_secs(20);

/// The attempts for all images that are not complete, by reference.
#[derive(Default)]
pub(super) struct Attempts {
    by_reference: Mutex<HashMap<String, ImageAttempts>>,
}

#[derive(Debug, Clone)]
struct ImageAttempts {
    /// Number of consecutive failures.
    failures: u32,
    not_before: Instant,
    is_running: bool,
    /// The image is no longer desired, and is forgotten when its attempt ends.
    is_removed: bool,
    missing_blobs: usize,
    /// When `missing_blobs` last changed.
    missing_since: Instant,
    /// Fingerprint of the read permissions at the last attempt.
    access: u64,
}

/// The current state of an image, which affects when it is tried.
#[derive(Debug, Clone, Copy)]
pub(super) struct ImageProgress {
    /// Failures before this node started.
    pub(super) earlier_failures: u32,
    pub(super) missing_blobs: usize,
    /// Changes when the read permissions of the image change. The image is then tried immediately.
    pub(super) access: u64,
}

impl Attempts {
    /// Returns whether to try an image now. If so, it returns `false` to other callers until [`Attempts::end`].
    pub(super) fn begin(&self, reference: &ImageReference, progress: ImageProgress, now: Instant) -> bool {
        let mut attempts = self.lock();
        let image = attempts.entry(reference.to_string()).or_insert(ImageAttempts {
            failures: progress.earlier_failures,
            not_before: now,
            is_running: false,
            is_removed: false,
            missing_blobs: progress.missing_blobs,
            missing_since: now,
            access: progress.access,
        });
        image.is_removed = false;
        if image.missing_blobs != progress.missing_blobs {
            image.missing_blobs = progress.missing_blobs;
            image.missing_since = now;
        }
        if image.access != progress.access {
            image.access = progress.access;
            image.not_before = now;
        }
        if image.is_running || now < image.not_before {
            return false;
        }
        image.is_running = true;
        true
    }

    /// Ends an attempt. `succeeded` is `None` if it did not start.
    pub(super) fn end(&self, reference: &ImageReference, succeeded: Option<bool>) {
        let (mut attempts, name) = (self.lock(), reference.to_string());
        let Some(image) = attempts.get_mut(&name) else {
            return;
        };
        if image.is_removed {
            attempts.remove(&name);
            return;
        }
        image.is_running = false;
        match succeeded {
            Some(true) => {
                image.failures = 0;
                image.not_before = Instant::now() + BACKOFF.first;
            }
            Some(false) => {
                image.failures = image.failures.saturating_add(1);
                image.not_before = Instant::now() + BACKOFF.jittered_pause(image.failures, fastrand::f64());
            }
            None => {}
        }
    }

    pub(super) fn is_stuck(&self, reference: &ImageReference) -> bool {
        let attempts = self.lock();
        let image = attempts.get(&reference.to_string());
        image.is_some_and(|image| image.missing_since.elapsed() >= scaled(STUCK_AFTER))
    }

    pub(super) fn forget(&self, reference: &ImageReference) {
        self.lock().remove(&reference.to_string());
    }

    /// Forgets an image that is no longer desired, once its running attempt has ended.
    pub(super) fn remove(&self, reference: &ImageReference) {
        let (mut attempts, name) = (self.lock(), reference.to_string());
        match attempts.get_mut(&name) {
            Some(image) if image.is_running => image.is_removed = true,
            _ => {
                attempts.remove(&name);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, ImageAttempts>> {
        self.by_reference.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_image_is_forgotten_after_its_attempt() {
        let (attempts, image) = (Attempts::default(), "a.example/b:1".parse().unwrap());
        let progress = ImageProgress {
            earlier_failures: 0,
            missing_blobs: 1,
            access: 0,
        };
        let begin = || attempts.begin(&image, progress, Instant::now());
        assert!(begin());
        attempts.remove(&image);
        assert!(!begin(), "it is desired again, and the attempt is still running");
        attempts.remove(&image);
        attempts.end(&image, Some(false));
        assert!(attempts.lock().is_empty());
        assert!(begin(), "there is no pause after the failure");
        attempts.end(&image, Some(false));
        attempts.remove(&image);
        assert!(attempts.lock().is_empty());
    }

    #[test]
    fn first_failure_after_a_restart_adds_to_the_assumed_ones() {
        assert!(BACKOFF.jittered_pause(FAILURES_BEFORE + 1, 1.0) > BACKOFF.first * 30);
    }
}
