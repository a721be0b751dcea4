//! Retries for when the process, or the operating system, has no file descriptor left: the disk is healthy then.

use std::io;
use std::time::Duration;

/// How long a read waits for a descriptor. Other descriptors are likely to be closed soon.
pub(super) const READ_DEADLINE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// Whether an error means that no descriptor was left. RocksDB passes on the message of the operating system, but not
/// its error number.
pub(super) fn are_exhausted(error: &io::Error) -> bool {
    error.to_string().contains("Too many open files")
}

/// Runs `work` until it gets the descriptors it needs, or until `deadline` has passed.
pub(super) fn retry_while_exhausted<T>(deadline: Option<Duration>, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut waited = Duration::ZERO;
    loop {
        match work() {
            Err(error) if are_exhausted(&error) && deadline.is_none_or(|deadline| waited < deadline) => {
                std::thread::sleep(PAUSE);
                waited += PAUSE;
            }
            done => return done,
        }
    }
}
