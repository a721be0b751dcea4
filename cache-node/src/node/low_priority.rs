//! Starts threads that get less CPU time than the other threads of the node, if there is too little for all.
//!
//! A container or a systemd service keeps its share of the machine, since priorities only count within a cgroup.

use std::{io, panic, thread};

use tokio::runtime::Handle;

/// A third of the CPU time of a normal thread.
const NICENESS: i32 = 5;

/// Calls `start` on a thread with a low priority. On Linux, only the threads that it starts inherit that priority.
pub(super) fn with_low_priority<T: Send>(start: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let runtime = Handle::current();
    let lowered = || {
        if let Err(error) = rustix::process::nice(NICENESS) {
            tracing::debug!(%error, "priority of threads not lowered");
        }
        let _context = runtime.enter();
        start()
    };
    thread::scope(|scope| {
        let started = thread::Builder::new().spawn_scoped(scope, lowered)?.join();
        started.unwrap_or_else(|payload| panic::resume_unwind(payload))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_started_threads_have_a_lower_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let own = niceness();
        let started = with_low_priority(|| Ok(thread::spawn(niceness))).unwrap();
        assert_eq!((started.join().unwrap(), niceness()), ((own + NICENESS).min(19), own));
    }
}
