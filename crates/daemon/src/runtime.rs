//! Runs a binary's main function on an async runtime, and converts its result to an exit code.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | stopped in order, on request or because its work was done |
//! | 1 | failed: an error, a critical task that ended early, or tasks that did not stop in time |
//! | 2 | did not start: an invalid argument or configuration |
//! | 130 | a second signal during the shutdown |

use std::error::Error;
use std::ffi::OsString;
use std::future::Future;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use crate::descriptors;
use crate::shutdown::{Cause, Ended};

/// The environment variable for the number of threads that run tasks.
pub const WORKER_THREADS_ENV: &str = "KUIK_WORKER_THREADS";

/// Maximum number of threads that run tasks. More do not make a node faster, since the network is the limit long
/// before.
pub(crate) const WORKER_THREADS_MAX: usize = 16;

/// Maximum number of concurrent blocking calls. They all wait for the same few disks, so more calls would only queue
/// there.
pub const BLOCKING_THREADS_MAX: usize = 64;

/// How long an idle thread for blocking calls is kept. Each occupies memory for its stack.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Stack of a thread in a build without optimisation, as for `make up`. A request for a source registry can need more than the
/// default of 2 MiB there.
const UNOPTIMISED_STACK_BYTES: usize = 8 << 20;

const EXIT_FAILED: u8 = 1;
const EXIT_BAD_START: u8 = 2;

/// The reason why a process did not exit cleanly.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// An invalid argument or configuration: a restart without a change does not help. Exit code 2.
    #[error(transparent)]
    BadStart(Box<dyn Error + Send + Sync>),
    /// Anything else. Exit code 1.
    #[error(transparent)]
    Failed(Box<dyn Error + Send + Sync>),
    /// A command has printed its result, and also reports it with this exit code.
    #[error("exit code {0}")]
    ExitCode(u8),
}

impl Failure {
    /// Marks `error` as an invalid argument or configuration.
    pub fn bad_start(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::BadStart(error.into())
    }

    /// Marks `error` as one that a restart may solve.
    pub fn failed(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Failed(error.into())
    }
}

/// Runs `main` on a runtime with a thread per core, up to 16 ([`WORKER_THREADS_ENV`] overrides this), with as many file
/// descriptors as the system allows, and returns an exit code for the result. Prints a failure to standard error, as
/// one line with its causes.
pub fn run(main: impl Future<Output = Result<Ended, Failure>>) -> ExitCode {
    run_on(WORKER_THREADS_MAX, main)
}

/// Does the same as [`run`], on at most `threads_max` threads unless [`WORKER_THREADS_ENV`] overrides this.
pub fn run_on(threads_max: usize, main: impl Future<Output = Result<Ended, Failure>>) -> ExitCode {
    descriptors::raise_limit();
    let result = match build("kuik", threads_max) {
        Ok(runtime) => {
            let result = runtime.block_on(main);
            // The shutdown has joined all tasks. Any remaining threads hang in the kernel, and waiting would not help.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(Failure::failed(error)),
    };
    exit_code(&result)
}

pub(crate) fn build(thread_name: &str, threads_max: usize) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if cfg!(debug_assertions) {
        builder.thread_stack_size(UNOPTIMISED_STACK_BYTES);
    }
    builder
        .worker_threads(worker_threads(threads_max).get())
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .thread_name(thread_name)
        .enable_all()
        .build()
}

/// Returns the number of threads that run tasks: one per available core, up to `threads_max`, or the value of
/// [`WORKER_THREADS_ENV`], up to 16.
fn worker_threads(threads_max: usize) -> NonZeroUsize {
    let configured = configured_threads(std::env::var_os(WORKER_THREADS_ENV)).unwrap_or(None);
    let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let at_most = |n: NonZeroUsize, max| NonZeroUsize::new(n.get().min(max)).unwrap_or(NonZeroUsize::MIN);
    configured.map_or_else(|| at_most(cores, threads_max), |n| at_most(n, WORKER_THREADS_MAX))
}

/// Parses the value of [`WORKER_THREADS_ENV`]. The error is a message about the invalid value.
fn configured_threads(value: Option<OsString>) -> Result<Option<NonZeroUsize>, String> {
    let Some(value) = value.filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let number = value.to_str().and_then(|text| text.trim().parse().ok());
    number.map(Some).ok_or_else(|| {
        format!("{WORKER_THREADS_ENV}={value:?} is ignored: write a number from 1 to {WORKER_THREADS_MAX}")
    })
}

/// Logs an invalid number of threads, which was read before logging started. The process uses the default.
pub(crate) fn warn_of_environment() {
    if let Err(reason) = configured_threads(std::env::var_os(WORKER_THREADS_ENV)) {
        tracing::warn!(reason, "invalid environment variable");
    }
}

/// Returns an error with all its causes in one line: `read config kuik.toml: no such file`.
pub fn one_line(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (**error).source());
    let texts: Vec<String> = causes.map(ToString::to_string).collect();
    texts.join(": ").replace('\n', " ")
}

fn exit_code(result: &Result<Ended, Failure>) -> ExitCode {
    let ended = match result {
        Ok(ended) => ended,
        Err(failure) => {
            let (code, error) = match failure {
                Failure::BadStart(error) => (EXIT_BAD_START, error),
                Failure::Failed(error) => (EXIT_FAILED, error),
                Failure::ExitCode(code) => return ExitCode::from(*code),
            };
            eprintln!("error: {}", one_line(error.as_ref()));
            return ExitCode::from(code);
        }
    };
    match &ended.cause {
        failed @ (Cause::TaskEnded(_) | Cause::Failed(_)) => {
            eprintln!("error: {failed}");
            ExitCode::from(EXIT_FAILED)
        }
        _ if !ended.still_running.is_empty() => ExitCode::from(EXIT_FAILED),
        Cause::Signal(_) | Cause::ParentGone | Cause::Requested(_) => ExitCode::SUCCESS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::{StillRunning, TaskEnded};

    fn ended(cause: Cause) -> Result<Ended, Failure> {
        let still_running = Vec::new();
        Ok(Ended { cause, still_running })
    }

    #[test]
    fn the_error_for_an_invalid_number_of_threads_has_the_valid_range() {
        let threads = |text: &str| configured_threads(Some(text.into())).map(|n| n.map(NonZeroUsize::get));
        assert_eq!(
            (threads("3"), threads(" 3 "), threads("")),
            (Ok(Some(3)), Ok(Some(3)), Ok(None))
        );
        for wrong in ["0", "two", "-1", "1.5"] {
            let error = threads(wrong).unwrap_err();
            assert!(error.starts_with(&format!("KUIK_WORKER_THREADS={wrong:?} ")), "{error}");
            assert!(error.ends_with("write a number from 1 to 16"), "{error}");
        }
    }

    #[test]
    fn a_requested_end_is_a_success() {
        let code = exit_code(&ended(Cause::Signal("SIGTERM")));
        assert_eq!(code, ExitCode::SUCCESS);
    }

    #[test]
    fn a_lost_critical_task_is_a_failure() {
        let end = TaskEnded::Returned { name: "raft" };
        let code = exit_code(&ended(Cause::TaskEnded(end)));
        assert_eq!(code, ExitCode::from(1));
    }

    #[test]
    fn a_process_that_cannot_continue_has_failed() {
        let code = exit_code(&ended(Cause::Failed("not let into the cluster".to_owned())));
        assert_eq!(code, ExitCode::from(1));
    }

    #[test]
    fn tasks_that_do_not_stop_are_a_failure() {
        let hung = StillRunning {
            names: vec!["scrub"],
            count: 1,
            waited: Duration::from_secs(1),
        };
        let result = Ok(Ended {
            cause: Cause::ParentGone,
            still_running: vec![hung],
        });
        assert_eq!(exit_code(&result), ExitCode::from(1));
    }

    #[test]
    fn an_invalid_configuration_has_its_own_exit_code() {
        let code = exit_code(&Err(Failure::bad_start("unknown key")));
        assert_eq!(code, ExitCode::from(2));
    }

    #[test]
    fn causes_are_printed_in_one_line() {
        #[derive(Debug, thiserror::Error)]
        #[error("read config")]
        struct Outer(#[source] std::io::Error);
        let error = Outer(std::io::Error::other("disk\ngone"));
        assert_eq!(one_line(&error), "read config: disk gone");
    }
}
