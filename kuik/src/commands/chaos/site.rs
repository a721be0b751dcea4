//! The place where a drill runs.

use std::convert::Infallible;

use daemon::runtime::Failure;
use drill::plan::Step;

use super::probe::Sample;
use super::recorder::Recorder;

pub(super) const ANOTHER_DRILL: &str = "another drill is running: wait for its end, or stop it with Ctrl-C";

/// A cluster that can be probed and disturbed. Any of its futures may be dropped: [`Site::repair`] follows in each case.
pub(super) trait Site {
    /// Returns the name of the cluster, for people.
    fn name(&self) -> String;

    /// Returns sentences about what the drill runs in the cluster.
    fn describe(&self, samples: &[Sample]) -> Vec<String>;

    fn n_probes(&self) -> usize;

    /// Whether real pods start during the faults.
    fn starts_pods(&self, samples: &[Sample]) -> bool;

    /// Creates what [`Site::observe`] needs.
    async fn prepare(&self, samples: &[Sample]) -> Result<(), Failure>;

    /// Records the pulls of the probes and the starts of pods, until dropped.
    async fn observe(&self, samples: &[Sample], recorder: &Recorder) -> Result<Infallible, Failure>;

    /// Injects the fault of a step into the cache nodes `victims`, and ends it. Does not wait for the recovery.
    async fn inject(&self, step: Step, victims: &[String], recorder: &Recorder) -> Result<Injection, Failure>;

    /// Returns an error that names a process or a pod that is not ready.
    async fn check_ready(&self) -> Result<(), String>;

    /// Undoes every change.
    async fn repair(&self) -> Result<(), Failure>;
}

/// The result of an attempt to inject a fault.
pub(super) enum Injection {
    /// The fault has happened, with this evidence.
    Happened(String),
    /// The fault cannot happen in this cluster, for this reason.
    Impossible(String),
}
