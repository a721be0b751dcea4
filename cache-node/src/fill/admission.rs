//! Starts first pulls, which are pulls of images that are not cached, only as fast as this node has CPU time for them.
//! Otherwise pulls of cached images would queue behind hundreds of them.
//!
//! One pull at a time spawns an empty task on the threads of the fills, which have the lowest priority, and waits until
//! it has run. That takes microseconds on an idle node. On a busy node it takes until the tasks queued before it have
//! run. It never waits for I/O.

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
