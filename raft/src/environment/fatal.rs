//! Ends the process after an error that it must not survive.

use std::sync::{Arc, Mutex};

use meta::ClusterId;

/// The consequence for a node whose disk lacks entries or votes that it has acknowledged.
const LOST_DISK: &str = "this disk counts as lost: when the node restarts, it joins again as a new one \
                                    (docs/runbooks/lost-disk.md)";

/// `EX_TEMPFAIL`: whoever runs the node should start it again.
const EXIT_RESTART: i32 = 75;

/// Ends the node after a failure that leaves the content of its disk unknown.
///
/// After a failed fsync the kernel may have dropped the pages, so a retry proves nothing. The only safe way is to start
/// a new process and read what is really on the disk.
pub trait OnFatal: Send + Sync + 'static {
    /// Called once per failure, from any thread. It may return only in tests: the caller then stays failed.
    fn fatal(&self, reason: &str);

    /// Called instead of `fatal` if the disk lacks something that this node has acknowledged, is corrupt, or belongs to
    /// an epoch that has ended. In the last case, `successor` is the recovered cluster.
    fn lost_disk(&self, reason: &str, successor: Option<ClusterId>) {
        match successor {
            Some(_) => self.restart(&format!(
                "{reason}: this node joins it when it restarts, and keeps its blobs"
            )),
            None => self.fatal(&format!("{reason}: {LOST_DISK}")),
        }
    }

    /// Called instead of `fatal` if nothing has failed, but the next epoch needs a new process.
    fn restart(&self, reason: &str) {
        self.fatal(reason);
    }
}

/// Logs the reason and aborts the process.
#[derive(Debug, Clone, Copy, Default)]
pub struct Abort;

impl OnFatal for Abort {
    fn fatal(&self, reason: &str) {
        tracing::error!(reason, "fatal error, aborting");
        std::process::abort();
    }

    fn restart(&self, reason: &str) {
        tracing::error!(reason, "exiting for a planned restart");
        std::process::exit(EXIT_RESTART);
    }
}

/// Records the reasons instead of ending the process, for tests and the simulation.
#[derive(Debug, Clone, Default)]
pub struct Observed(Arc<Mutex<Vec<String>>>);

impl Observed {
    /// Returns every reason so far, oldest first.
    pub fn reasons(&self) -> Vec<String> {
        self.0.lock().map(|reasons| reasons.clone()).unwrap_or_default()
    }
}

impl OnFatal for Observed {
    fn fatal(&self, reason: &str) {
        if let Ok(mut reasons) = self.0.lock() {
            reasons.push(reason.to_owned());
        }
    }
}
