//! Further async runtimes, so that one kind of work never waits in the queue of another.

use std::io;

use tokio::runtime::{Handle, Runtime};

use crate::runtime;
use crate::task::TaskSet;

/// Ends a runtime without waiting for threads that hang in the kernel.
struct Owner(Option<Runtime>);

/// Starts a runtime like that of the main function, with its own threads for tasks and for blocking calls. It ends when
/// `owner` stops, so the tasks on it must belong to an earlier phase of the shutdown. See [`TaskSet::on`].
///
/// # Errors
/// If the system refuses its threads or descriptors.
pub fn start(thread_name: &'static str, owner: &TaskSet) -> io::Result<Handle> {
    let runtime = runtime::build(thread_name, runtime::WORKER_THREADS_MAX)?;
    let handle = runtime.handle().clone();
    let runtime = Owner(Some(runtime));
    let stop = owner.stop_token();
    owner.spawn(thread_name, async move {
        stop.cancelled().await;
        drop(runtime);
    });
    Ok(handle)
}

impl Drop for Owner {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn tasks_of_a_pool_run_while_the_main_runtime_is_blocked() {
        let tasks = TaskSet::new(CancellationToken::new(), |_| {});
        let pool = start("other", &tasks).unwrap();
        let (sender, names) = mpsc::channel();
        tasks.on(pool).spawn("task", async move {
            sender.send(std::thread::current().name().unwrap().to_owned()).unwrap();
        });
        assert_eq!(names.recv_timeout(Duration::from_secs(20)).unwrap(), "other");
        tasks.stop(Duration::from_secs(20)).await.unwrap();
    }
}
