//! Starts first pulls only as fast as this node has CPU time for them, so that cached pulls do not queue behind hundreds.
//!
//! One pull at a time sends an empty task through the threads of the fills, which have the lowest priority. That takes
//! microseconds on an idle node, and as long as the queues of its threads on a busy node. It never waits for I/O.

use daemon::task::TaskSet;
use tokio::sync::{Semaphore, oneshot};

pub(super) struct Admission {
    turn: Semaphore,
    fill_tasks: TaskSet,
}

impl Admission {
    pub(super) fn new(fill_tasks: TaskSet) -> Self {
        let turn = Semaphore::new(1);
        Self { turn, fill_tasks }
    }

    pub(super) async fn wait(&self) {
        let _turn = self.turn.acquire().await;
        let (task, ended) = oneshot::channel::<()>();
        self.fill_tasks.spawn_request(async move { drop(task) });
        ended.await.ok();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use daemon::shutdown::{Phase, Shutdown};
    use futures::future::join_all;
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn pulls_wait_for_the_threads_of_the_fills_one_at_a_time() {
        let shutdown = Shutdown::new();
        let tasks = shutdown.tasks(Phase::Work);
        let admission = Admission::new(tasks.clone());
        let mut pulls = pin!(join_all((0..10).map(|_| admission.wait())));
        assert!(poll!(&mut pulls).is_pending());
        assert_eq!(tasks.len(), 1);
        pulls.await;
    }
}
