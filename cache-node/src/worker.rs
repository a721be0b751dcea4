//! Runs the periodic background jobs of a cache node, and tracks their status for `kuik status`.
//!
//! To add a job, implement [`Worker`] in the module of the job's subject, and pass it to [`Workers::start`] in
//! `node/assembly.rs`. The job then stops with the node, is retried after a failure, and appears in the status.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::Rejected;
use proto::worker::{WorkerFailure, WorkerState, WorkerStatus};
use tokio::time::{Instant, sleep};

use crate::clock::milliseconds;

/// A background job that works in steps, with a pause after each step.
///
/// A step may be cancelled at any wait, when the node stops.
pub(crate) trait Worker: Send + 'static {
    /// The name in the status and in the log.
    const NAME: &'static str;
    /// The usual pause between two steps.
    const INTERVAL: Duration;
    /// The pause before the first step.
    const FIRST_STEP_AFTER: Duration = Duration::ZERO;
    /// Whether a panic in the worker stops the node. If not, only the worker stops.
    const IS_CRITICAL: bool = true;

    /// Does the work that is due.
    fn step(&mut self) -> impl Future<Output = Result<Next, WorkerError>> + Send;

    /// Reacts to a failed step, and returns the pause before the next step.
    fn after_failure(&mut self) -> Duration {
        Self::INTERVAL
    }

    /// Waits for the next step. A worker that also reacts to events ends the `pause` early.
    fn wait(&mut self, pause: Duration) -> impl Future<Output = ()> + Send {
        sleep(pause)
    }
}

/// When the next step follows a successful step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// After [`Worker::INTERVAL`].
    Interval,
    After(Duration),
    /// After [`Worker::INTERVAL`]. The step did nothing, because the job runs only on the leader.
    Standby,
}

/// Why a step failed. The status shows the message without its causes, which may name private repositories.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkerError {
    #[error("the replicated state is unreadable")]
    State(#[from] meta::ReadError),
    #[error("no quorum")]
    NoQuorum(#[from] raft::ReadError),
    #[error("the cluster did not record a change")]
    Write(#[from] raft::WriteError),
    #[error("the cluster rejected a change")]
    Rejected(#[from] Rejected),
    #[error("an operation on the disk failed")]
    Disk(#[source] Cause),
    #[error(transparent)]
    Other(Cause),
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Starts workers and reports their status. Clones share the workers.
#[derive(Clone)]
pub(crate) struct Workers {
    tasks: TaskSet,
    progress: Arc<Mutex<Vec<Progress>>>,
}

impl Workers {
    /// Creates an empty set of workers, which stop with `tasks`.
    pub(crate) fn new(tasks: TaskSet) -> Self {
        let progress = Arc::default();
        Self { tasks, progress }
    }

    /// Returns the set for tasks that are not periodic.
    pub(crate) fn tasks(&self) -> &TaskSet {
        &self.tasks
    }

    /// Runs `worker` until the node stops.
    pub(crate) fn start<W: Worker>(&self, worker: W) {
        let mut progress = self.lock();
        let (run, stop) = (self.clone().run(worker, progress.len()), self.tasks.stop_token());
        progress.push(Progress::new(W::NAME));
        drop(progress);
        let task = async move { stop.run_until_cancelled_owned(run).await.unwrap_or(()) };
        if W::IS_CRITICAL {
            self.tasks.spawn_critical(W::NAME, task)
        } else {
            self.tasks.spawn(W::NAME, task)
        }
    }

    /// Returns the status of each worker, sorted by name.
    pub(crate) fn status(&self) -> Vec<WorkerStatus> {
        let mut status: Vec<_> = self.lock().iter().map(Progress::status).collect();
        status.sort_by(|one, other| one.name.cmp(&other.name));
        status
    }

    async fn run<W: Worker>(self, mut worker: W, index: usize) {
        if !W::FIRST_STEP_AFTER.is_zero() {
            sleep(W::FIRST_STEP_AFTER).await;
        }
        loop {
            self.lock()[index].enter(WorkerState::Running);
            let result = worker.step().await;
            self.lock()[index].end_step(&result);
            let pause = match result {
                Ok(Next::Interval | Next::Standby) => W::INTERVAL,
                Ok(Next::After(pause)) => pause,
                Err(_) => worker.after_failure(),
            };
            worker.wait(pause).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Progress>> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What one worker does, and since when.
struct Progress {
    name: &'static str,
    state: WorkerState,
    since: Instant,
    /// The time of the first of the failures since the last successful step, and the last error.
    failure: Option<(Instant, String)>,
}

impl Progress {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            state: WorkerState::Idle,
            since: Instant::now(),
            failure: None,
        }
    }

    fn enter(&mut self, state: WorkerState) {
        (self.state, self.since) = (state, Instant::now());
    }

    fn end_step(&mut self, result: &Result<Next, WorkerError>) {
        self.enter(match result {
            Ok(Next::Standby) => WorkerState::Standby,
            _ => WorkerState::Idle,
        });
        let before = self.failure.take();
        if let Err(error) = result {
            let message = error.to_string();
            log(
                self.name,
                error,
                before.as_ref().is_none_or(|(_, last)| *last != message),
            );
            self.failure = Some((before.map_or(self.since, |(first, _)| first), message));
        }
    }

    fn status(&self) -> WorkerStatus {
        WorkerStatus {
            name: self.name.to_owned(),
            state: self.state,
            since_ms_ago: milliseconds(self.since.elapsed()),
            failure: self.failure.as_ref().map(|(first, error)| WorkerFailure {
                error: error.clone(),
                since_ms_ago: milliseconds(first.elapsed()),
            }),
        }
    }
}

/// Logs a fault of this node once. A lost quorum and problems of the object store have their own reports.
fn log(worker: &str, failure: &WorkerError, is_new: bool) {
    let error = one_line(failure);
    match failure {
        WorkerError::State(_) if is_new => tracing::error!(worker, error, "replicated state unreadable"),
        WorkerError::Disk(_) if is_new => tracing::warn!(worker, error, "background job failed, retrying"),
        _ => tracing::debug!(worker, error, "background job failed, retrying"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio_util::sync::CancellationToken;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the given results, one per step. The step after the last one hangs.
    struct Scripted(VecDeque<Result<Next, WorkerError>>);

    impl Worker for Scripted {
        const NAME: &'static str = "scripted";
        const INTERVAL: Duration = Duration::from_secs(10);

        async fn step(&mut self) -> Result<Next, WorkerError> {
            match self.0.pop_front() {
                Some(result) => result,
                None => std::future::pending().await,
            }
        }

        fn after_failure(&mut self) -> Duration {
            20 * SECOND
        }
    }

    fn disk_error() -> Result<Next, WorkerError> {
        Err(WorkerError::Disk("/data/private-name".into()))
    }

    #[tokio::test(start_paused = true)]
    async fn status_follows_the_steps_and_their_pauses() {
        let workers = Workers::new(TaskSet::new(CancellationToken::new(), |_| {}));
        let steps = [
            Ok(Next::Standby),
            disk_error(),
            disk_error(),
            Ok(Next::After(5 * SECOND)),
        ];
        workers.start(Scripted(steps.into()));
        let started = Instant::now();
        let at = async |seconds| {
            tokio::time::sleep_until(started + seconds * SECOND).await;
            let status = workers.status().remove(0);
            let failure = status
                .failure
                .map(|failure| (failure.error, failure.since_ms_ago / 1000));
            (status.state, status.since_ms_ago / 1000, failure)
        };
        let failed = |seconds| Some(("an operation on the disk failed".to_owned(), seconds));
        assert_eq!(at(9).await, (WorkerState::Standby, 9, None));
        assert_eq!(at(29).await, (WorkerState::Idle, 19, failed(19)));
        assert_eq!(at(49).await, (WorkerState::Idle, 19, failed(39)));
        assert_eq!(at(54).await, (WorkerState::Idle, 4, None));
        assert_eq!(at(100).await, (WorkerState::Running, 45, None));
    }

    #[tokio::test(start_paused = true)]
    async fn step_that_hangs_does_not_delay_the_shutdown() {
        let tasks = TaskSet::new(CancellationToken::new(), |end| panic!("{end}"));
        Workers::new(tasks.clone()).start(Scripted(VecDeque::new()));
        sleep(SECOND).await;
        assert_eq!(tasks.stop(SECOND).await, Ok(()));
    }
}
