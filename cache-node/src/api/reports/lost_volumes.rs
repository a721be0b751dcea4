//! The lost volumes of cache nodes. Only the controller can detect them; it resends the list every few seconds.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use proto::report::LostVolume;
use tokio::time::Instant;

/// How long lost volumes are reported after the controller's last message. It covers a failover of the controller.
const VALID_FOR: Duration = Duration::from_secs(120);
/// Maximum number of volumes in the list, which is more than there are cache nodes.
const VOLUMES_MAX: usize = 100;

/// The last list, in memory only.
#[derive(Default)]
pub(super) struct LostVolumes {
    last: Mutex<Option<(Instant, Vec<LostVolume>)>>,
}

impl LostVolumes {
    pub(super) fn replace(&self, volumes: Vec<proto::v1::LostVolume>) {
        let volumes = volumes.into_iter().take(VOLUMES_MAX).map(|volume| LostVolume {
            pod: volume.pod,
            volume: volume.volume,
            machine: volume.machine,
            replacement: volume.replacement,
        });
        let received = (Instant::now(), volumes.collect());
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(received);
    }

    pub(super) fn current(&self) -> Vec<LostVolume> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let valid = last.as_ref().filter(|(at, _)| at.elapsed() < VALID_FOR);
        valid.map(|(_, volumes)| volumes.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lost_volumes_are_reported_until_the_controller_says_otherwise_or_nothing() {
        let volumes = LostVolumes::default();
        let lost = proto::v1::LostVolume {
            pod: "r-0".to_owned(),
            ..proto::v1::LostVolume::default()
        };
        volumes.replace(vec![lost.clone()]);
        assert_eq!(volumes.current()[0].pod, "r-0");
        volumes.replace(Vec::new());
        assert_eq!(volumes.current(), []);
        volumes.replace(vec![lost]);
        tokio::time::advance(VALID_FOR).await;
        assert_eq!(volumes.current(), []);
    }
}
