//! Everything that a run observed, as data. The [`crate::checks`] judge it after the run.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::fault::Fault;

/// The observations of a run.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) pulls: Vec<Pull>,
    pub(crate) faults: Vec<InjectedFault>,
    /// When each write of the [`crate::prober`] was committed, in this order.
    pub(crate) commits: Vec<Duration>,
    /// The first time at which a node reported each cluster id.
    pub(crate) cluster_ids: BTreeMap<String, Duration>,
    /// The same for each epoch.
    pub(crate) epochs: BTreeMap<u64, Duration>,
    /// The pulls of all acknowledged images at the end, without the source.
    pub(crate) read_back: Vec<Pull>,
    /// When each version of the moving tag was published.
    pub(crate) tag_moves: Vec<Duration>,
    /// The answers for the moving tag, in order.
    pub(crate) tag_reads: Vec<TagRead>,
    /// When a client without access got the private image, and how.
    pub(crate) leaks: Vec<(Duration, String)>,
    /// When a client got a recalled image, and how.
    pub(crate) recalled_pulls: Vec<(Duration, String)>,
    /// When the leader changed, and the ordinal of the new one.
    pub(crate) leaders: Vec<(Duration, Option<u32>)>,
    /// Steps that failed, such as the recovery from a fault.
    pub(crate) failed_steps: Vec<FailedStep>,
}

/// A pull of a complete image through the proxy.
#[derive(Clone, Debug)]
pub(crate) struct Pull {
    pub(crate) image: u32,
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    pub(crate) result: PullResult,
    /// Whether all copies of the image existed when the pull began.
    pub(crate) was_copied: bool,
}

impl Pull {
    pub(crate) fn period(&self) -> (Duration, Duration) {
        (self.began, self.ended)
    }
}

/// How a pull ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PullResult {
    /// Every byte was as in the source.
    Correct,
    /// Complete, but different from the source.
    Wrong(String),
    /// The new image of a tag that a rule holds back.
    NotHeld,
    Failed {
        error: String,
        /// Whether a pull from the source worked right afterwards.
        direct_works: bool,
    },
}

/// An answer of the proxy for the moving tag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TagRead {
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    pub(crate) version: usize,
    /// Whether all blobs of that version can be fetched.
    pub(crate) is_complete: bool,
    /// Whether the answer was marked as stale.
    pub(crate) is_stale: bool,
}

/// A fault that happened.
#[derive(Clone, Debug)]
pub(crate) struct InjectedFault {
    pub(crate) fault: Fault,
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    /// When all nodes were ready again.
    pub(crate) recovered: Duration,
    pub(crate) evidence: String,
}

/// A step of the run that failed.
#[derive(Clone, Debug)]
pub(crate) struct FailedStep {
    pub(crate) at: Duration,
    pub(crate) error: String,
}

/// Records the history. Shared by the threads of a run.
#[derive(Debug)]
pub(crate) struct Recorder {
    started: Instant,
    history: Mutex<History>,
}

impl Recorder {
    pub(crate) fn start() -> Self {
        Self {
            started: Instant::now(),
            history: Mutex::default(),
        }
    }

    /// Returns the time since the start.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Gives access to the history. Do not hold it while waiting for anything.
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history
            .lock()
            .expect("no thread panics while it holds the history")
    }

    pub(crate) fn finish(self) -> History {
        self.history
            .into_inner()
            .expect("no thread panics while it holds the history")
    }
}
