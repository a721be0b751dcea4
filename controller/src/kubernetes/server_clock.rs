//! Compares this machine's clock with the API server's, so that one wrong clock expires no image.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use kube::api::ObjectMeta;
use tokio::time::Instant;

/// Clocks that differ by more than this do not agree.
const SKEW_MAX: Duration = Duration::from_mins(10);
/// The field manager of the changes whose time is read.
pub(crate) const MANAGER: &str = "kube-image-keeper";

/// The API server's last known time, and when that was. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerClock(Arc<Mutex<Option<(Timestamp, Instant)>>>);

impl ServerClock {
    /// Notes the time that the API server has given an object which this program has just changed. The change must name [`MANAGER`].
    pub(crate) fn note_written(&self, written: &ObjectMeta) {
        let managers = written.managed_fields.iter().flatten();
        let mut own = managers.filter(|manager| manager.manager.as_deref() == Some(MANAGER));
        if let Some(time) = own.find_map(|manager| manager.time.as_ref()) {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((time.0, Instant::now()));
        }
    }

    /// Whether the API server is known to have another time than `now`.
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
