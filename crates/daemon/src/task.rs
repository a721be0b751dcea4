//! Tasks with a name and an owner.
//!
//! Every task of a process belongs to a [`TaskSet`]. So the process waits for all tasks at the end, and can name the
//! tasks that hang. Panics are always reported. A critical task that ends early shuts the whole process down
//! gracefully, because without this task the process would only seem to work.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The reason why a critical task ended early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskEnded {
    /// The task returned before it was told to stop.
    #[error("task {name} ended early")]
    Returned {
        /// The name of the task.
        name: &'static str,
    },
    /// The task panicked.
    #[error("task {name} panicked: {message}")]
    Panicked {
        /// The name of the task.
        name: &'static str,
        /// The message of the panic.
        message: String,
    },
}

/// The error for tasks that did not stop in time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{count} tasks did not stop in {waited:?}: {}", names.join(", "))]
pub struct StillRunning {
    /// The names of these tasks, oldest first. Connections and requests have none.
    pub names: Vec<&'static str>,
    /// The number of these tasks, including connections and requests.
    pub count: usize,
    /// The time that they had to stop.
    pub waited: Duration,
}

type OnCriticalEnd = dyn Fn(TaskEnded) + Send + Sync;

/// A group of tasks that stop together. Clones share the group.
#[derive(Clone)]
pub struct TaskSet {
    inner: Arc<Inner>,
    /// Where new tasks run; `None` for the runtime of the caller.
    runtime: Option<Handle>,
}

struct Inner {
    tracker: TaskTracker,
    stop: CancellationToken,
    abort: CancellationToken,
    next_id: AtomicU64,
    named: Mutex<BTreeMap<u64, &'static str>>,
    on_critical_end: Box<OnCriticalEnd>,
}

impl TaskSet {
    /// Creates an empty set. `stop` tells its tasks to stop. `on_critical_end` is called for each critical task that
    /// ends before `stop` is cancelled.
    pub fn new(stop: CancellationToken, on_critical_end: impl Fn(TaskEnded) + Send + Sync + 'static) -> Self {
        let inner = Inner {
            tracker: TaskTracker::new(),
            stop,
            abort: CancellationToken::new(),
            next_id: AtomicU64::new(0),
            named: Mutex::new(BTreeMap::new()),
            on_critical_end: Box::new(on_critical_end),
        };
        Self {
            inner: Arc::new(inner),
            runtime: None,
        }
    }

    /// Returns the same group, with new tasks running on `runtime`.
    #[must_use]
    pub fn on(&self, runtime: Handle) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            runtime: Some(runtime),
        }
    }

    /// Returns a token that is cancelled when the tasks of this set should finish their work and return.
    pub fn stop_token(&self) -> CancellationToken {
        self.inner.stop.clone()
    }

    /// Spawns a task that the process needs. If it returns or panics before the stop token is cancelled, the owner of
    /// the set is notified and ends the process.
    pub fn spawn_critical(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let inner = Arc::clone(&self.inner);
        // Boxed, since each wrapper would otherwise contain a copy of a future that may be large.
        let task = Box::pin(task);
        self.spawn_named(name, async move {
            let end = reported(name, task).await;
            if !inner.stop.is_cancelled() {
                (inner.on_critical_end)(end);
            }
        });
    }

    /// Spawns a task that the process does not need. A panic in it is logged; it may return at any time.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let task = Box::pin(task);
        self.spawn_named(name, async move {
            reported(name, task).await;
        });
    }

    /// Spawns a short task for a connection or a request. The set counts it and waits for it, but it has no name, so
    /// that it costs no more than a plain spawn. A panic in it reaches the panic hook, and ends only this task.
    pub fn spawn_request(&self, task: impl Future<Output = ()> + Send + 'static) {
        let abort = self.inner.abort.clone();
        let _runtime = self.runtime.as_ref().map(Handle::enter);
        let _detached = self.inner.tracker.spawn(async move {
            let _aborted = abort.run_until_cancelled_owned(task).await;
        });
    }

    /// Returns the number of running tasks.
    pub fn len(&self) -> usize {
        self.inner.tracker.len()
    }

    /// Returns true if no task is running.
    pub fn is_empty(&self) -> bool {
        self.inner.tracker.is_empty()
    }

    /// Tells the tasks to stop and waits for all of them, including tasks spawned meanwhile.
    ///
    /// # Errors
    /// [`StillRunning`] after `grace`, with the names of the tasks that did not stop. They are aborted at their next
    /// wait.
    pub async fn stop(&self, grace: Duration) -> Result<(), StillRunning> {
        self.inner.stop.cancel();
        self.inner.tracker.close();
        let joined = tokio::time::timeout(grace, self.inner.tracker.wait()).await;
        if joined.is_ok() {
            return Ok(());
        }
        let still_running = StillRunning {
            names: self.running_names(),
            count: self.inner.tracker.len(),
            waited: grace,
        };
        self.inner.abort.cancel();
        Err(still_running)
    }

    /// Drops all tasks at their next wait, like a crash. It is for tests that kill a node within their own process.
    pub fn abort(&self) {
        self.inner.abort.cancel();
        self.inner.stop.cancel();
    }

    fn spawn_named(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let registration = Registration::new(Arc::clone(&self.inner), name);
        self.spawn_request(async move {
            let _registration = registration;
            task.await;
        });
    }

    fn running_names(&self) -> Vec<&'static str> {
        let named = self.inner.named.lock().unwrap_or_else(PoisonError::into_inner);
        named.values().copied().collect()
    }
}

/// Keeps a task's name in the list while the task exists, however it ends.
struct Registration {
    inner: Arc<Inner>,
    id: u64,
}

impl Registration {
    fn new(inner: Arc<Inner>, name: &'static str) -> Self {
        let id = inner.next_id.fetch_add(1, Ordering::Relaxed);
        inner
            .named
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(id, name);
        Self { inner, id }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.inner
            .named
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&self.id);
    }
}

async fn reported(name: &'static str, task: impl Future<Output = ()>) -> TaskEnded {
    // A task that panicked is never polled again, so nothing uses its inconsistent state.
    match AssertUnwindSafe(task).catch_unwind().await {
        Ok(()) => {
            tracing::debug!(task = name, "task ended");
            TaskEnded::Returned { name }
        }
        Err(panic) => {
            let message = panic_message(panic.as_ref()).to_owned();
            tracing::error!(task = name, panic = message, "task panicked");
            TaskEnded::Panicked { name, message }
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&'static str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

#[cfg(test)]
mod tests;
