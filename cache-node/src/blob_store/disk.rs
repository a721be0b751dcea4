//! Watches how full the volume of a node is, and whether it responds.
//!
//! A node with a full disk stays ready and continues to serve; it reports what it no longer does. Even with all disks
//! full, the cache serves everything it has. Only a disk that does not respond makes a node unready.

mod ballast;
pub(super) mod fullness;
mod usage;

use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::readiness::Gate;
use metrics::gauge;
use proto::prepared_restore;
use raft::LogDisk;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::worker::{Next, Worker, WorkerError, Workers};
use ballast::{Ballast, BallastAction, next_action};
pub(crate) use fullness::{Fullness, Thresholds, Volume};
pub(crate) use usage::{STORE_DIRECTORY, Usage};

/// A disk that does not respond for this long counts as hung. This is twice the limit of consensus, as waiting does no
/// harm here.
const HUNG_AFTER: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskState {
    pub fullness: Fullness,
    /// The operation that hangs, such as "sync the log"; `None` while the disk responds.
    pub hung_operation: Option<&'static str>,
    pub quota_bytes: Option<u64>,
    /// Whether a restore waits in the data directory for the next start.
    pub has_prepared_restore: bool,
}

impl DiskState {
    /// Describes each problem in a sentence; empty while the disk is healthy.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = String> {
        let hung = self.hung_operation.map(|what| format!("disk hangs: cannot {what}"));
        let full = self.fullness.reason().map(|reason| match self.quota_bytes {
            Some(bytes) => format!("{reason}; its quota (storage.quota_bytes) is {} MiB", bytes >> 20),
            None => reason.to_owned(),
        });
        hung.into_iter().chain(full)
    }
}

/// Removes the ballast file if the volume is so full that the databases could not be opened. Blocks.
/// Also measures the blobs for `usage`, as the blob store does not count them yet.
pub(crate) fn free_space_to_start(data_dir: &Path, usage: &Usage) {
    if let Err(error) = usage.measure_all(data_dir) {
        tracing::warn!(%error, "data directory size unknown");
    }
    let Ok(volume) = usage.measure(data_dir) else { return };
    let ballast = Ballast::of(data_dir);
    let action = next_action(Fullness::Ample.next(volume), volume, ballast.bytes());
    if action == BallastAction::Remove
        && let Err(error) = ballast.apply(action)
    {
        tracing::warn!(%error, "ballast file not changed");
    }
}

/// Starts watching the volume of `data_dir`. `log_disk` is told how much space is left for the log, and
/// `gate` is closed while the disk hangs.
pub(crate) fn start(
    data_dir: PathBuf,
    usage: Usage,
    log_disk: LogDisk,
    gate: Gate,
    workers: &Workers,
) -> watch::Receiver<DiskState> {
    let (state_sender, state) = watch::channel(DiskState::default());
    workers.start(DiskMonitor {
        ballast: Ballast::of(&data_dir),
        data_dir,
        usage,
        log_disk,
        gate,
        state_sender,
        measurement: None,
    });
    state
}

struct DiskMonitor {
    data_dir: PathBuf,
    usage: Usage,
    ballast: Ballast,
    log_disk: LogDisk,
    gate: Gate,
    state_sender: watch::Sender<DiskState>,
    /// The measurement under way. There is only one at a time, so that a hung disk blocks a single thread.
    measurement: Option<JoinHandle<(Fullness, bool)>>,
}

impl Worker for DiskMonitor {
    const NAME: &'static str = "disk monitor";
    /// At 1 GB/s, half of the reserve could be written between two measurements.
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let previous = self.state_sender.borrow().clone();
        let current = self.measure(&previous).await;
        self.report(&previous, &current);
        self.state_sender.send_replace(current);
        Ok(Next::Interval)
    }
}

impl DiskMonitor {
    async fn measure(&mut self, previous: &DiskState) -> DiskState {
        let measurement = match self.measurement.take() {
            Some(measurement) => measurement,
            None => self.start_measurement(previous.fullness),
        };
        let measured = timeout(HUNG_AFTER, self.measurement.insert(measurement)).await;
        let slow_work = self.log_disk.oldest_work().filter(|work| work.lasts >= HUNG_AFTER);
        let hung_operation = slow_work.map(|work| work.what);
        let Ok(measured) = measured else {
            return DiskState {
                quota_bytes: self.usage.quota_bytes(),
                hung_operation: hung_operation.or(Some("measure the volume")),
                ..*previous
            };
        };
        self.measurement = None;
        let (fullness, has_prepared_restore) = measured.unwrap_or((previous.fullness, false));
        DiskState {
            fullness,
            quota_bytes: self.usage.quota_bytes(),
            hung_operation,
            has_prepared_restore,
        }
    }

    /// Finds out how full the volume is, and whether it has a prepared restore.
    fn start_measurement(&self, previous: Fullness) -> JoinHandle<(Fullness, bool)> {
        let (data_dir, usage, ballast) = (self.data_dir.clone(), self.usage.clone(), self.ballast.clone());
        tokio::task::spawn_blocking(move || {
            let volume = usage
                .measure_other_files(&data_dir)
                .and_then(|_| usage.measure(&data_dir));
            let fullness = match volume {
                Ok(volume) => {
                    let fullness = previous.next(volume);
                    if let Err(error) = ballast.apply(next_action(fullness, volume, ballast.bytes())) {
                        tracing::debug!(%error, "ballast file not changed");
                    }
                    fullness
                }
                Err(error) => {
                    tracing::warn!(%error, "free space of the volume unknown");
                    previous
                }
            };
            (fullness, prepared_restore::is_waiting(&data_dir))
        })
    }

    fn report(&self, previous: &DiskState, current: &DiskState) {
        self.log_disk.set_room(current.fullness.log_room());
        gauge!("kube_image_keeper_node_disk_fullness").set(f64::from(current.fullness as u8));
        gauge!("kube_image_keeper_node_disk_hangs").set(f64::from(u8::from(current.hung_operation.is_some())));
        match current.hung_operation {
            Some(what) => self.gate.close(format!("disk hangs: cannot {what}")),
            None => self.gate.open(),
        }
        if previous.reasons().eq(current.reasons()) {
            return;
        }
        for reason in current.reasons() {
            tracing::warn!(reason, "disk unhealthy");
        }
        if current.reasons().next().is_none() {
            tracing::info!("disk healthy again");
        }
    }
}
