//! Compares this machine's clock with the API server's, so that one wrong clock expires no image.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use kube::api::ObjectMeta;
use tokio::time::Instant;

/// Clocks that differ by more than this do not agree.
const SKEW_MAX: Duration = Duration::from_mins(10);
/// The field manager whose timestamp in `managedFields` is read as the API server's time.
pub(crate) const MANAGER: &str = "kube-image-keeper";

/// The API server's last known time, and the local instant at which it was read. Clones share both.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerClock(Arc<Mutex<Option<(Timestamp, Instant)>>>);

impl ServerClock {
    /// Records the API server's timestamp on an object that the controller has just written. The write must name
    /// [`MANAGER`] as its field manager.
    pub(crate) fn note_written(&self, written: &ObjectMeta) {
        let managers = written.managed_fields.iter().flatten();
        let mut own = managers.filter(|manager| manager.manager.as_deref() == Some(MANAGER));
        if let Some(time) = own.find_map(|manager| manager.time.as_ref()) {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((time.0, Instant::now()));
        }
    }

    /// Whether the API server's clock is known to differ from `now` by more than the allowed skew.
    pub(crate) fn differs_from(&self, now: Timestamp) -> bool {
        let known = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let server_now = known.and_then(|(time, at)| time.checked_add(at.elapsed()).ok());
        server_now.is_some_and(|server_now| now.duration_since(server_now).unsigned_abs() > SKEW_MAX)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, Time};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_of_the_own_change_counts_and_goes_on() {
        let (clock, hour) = (ServerClock::default(), Duration::from_hours(1));
        let now: Timestamp = "2026-01-01T12:00:00Z".parse().unwrap();
        assert!(!clock.differs_from(now), "nothing is known");
        let entry = |manager: &str, time| ManagedFieldsEntry {
            manager: Some(manager.to_owned()),
            time: Some(Time(time)),
            ..ManagedFieldsEntry::default()
        };
        clock.note_written(&ObjectMeta {
            managed_fields: Some(vec![entry("helm", now - hour), entry(MANAGER, now)]),
            ..ObjectMeta::default()
        });
        assert_eq!(
            [now - hour, now, now + hour].map(|own| clock.differs_from(own)),
            [true, false, true]
        );
        tokio::time::advance(hour).await;
        assert!(!clock.differs_from(now + hour));
    }
}
