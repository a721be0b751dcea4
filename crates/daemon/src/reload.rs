//! Reloads files that may be replaced at any time, such as a mounted Secret or ConfigMap.
//!
//! A change is noticed within one period. Files are compared by content and opened by path each time, so it does not
//! matter whether they are rewritten, renamed, or swapped through a symlink as Kubernetes does. If they are unreadable
//! or invalid, for example half written, the last good value stays in use and the problem is logged once. Periodic
//! checks run on a blocking thread, one at a time, so a hung file system blocks neither the runtime nor the readers.
//!
//! A [`Reloader`] does all of this for a [`Source`]. Code that merges files into a state of its own uses the two parts
//! directly: [`every`] and [`read`].

use std::error::Error;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use crate::readiness::Gate;
use crate::runtime::one_line;
use crate::task::TaskSet;

/// The value in use; `None` until the files have been valid once.
pub type Current<T> = watch::Receiver<Option<Arc<T>>>;

/// Files that together hold one value.
pub trait Source: Send + Sync + 'static {
    /// The name of the value in the log.
    const NAME: &'static str;
    /// The time between two checks.
    const PERIOD: Duration;

    /// The content of the files, which is compared to detect a change.
    type Content: PartialEq + Send;
    type Value: Send + Sync;
    /// Its message is logged, so it must name the file and contain no secret.
    type Error: Error + 'static;

    /// Reads the files (blocking).
    fn read(&self) -> Result<Self::Content, Self::Error>;

    /// Parses the content, once per change. `old` is the value in use.
    fn parse(&self, content: &Self::Content, old: Option<&Self::Value>) -> Result<Self::Value, Self::Error>;

    /// Is called once for each change that is unreadable or invalid.
    fn on_error(&self) {}
}

/// Keeps the last good value of a [`Source`].
pub struct Reloader<S: Source> {
    source: S,
    /// The content or the error of the last read.
    last_read: Mutex<Option<Result<S::Content, String>>>,
    value: watch::Sender<Option<Arc<S::Value>>>,
    /// Why the files, as they are now, are not in use.
    refusal: watch::Sender<Option<String>>,
}

impl<S: Source> Reloader<S> {
    /// Creates a reloader that has no value yet.
    pub fn new(source: S) -> Arc<Self> {
        Arc::new(Self {
            source,
            last_read: Mutex::default(),
            value: watch::Sender::default(),
            refusal: watch::Sender::default(),
        })
    }

    /// Returns a receiver of the value in use.
    pub fn current(&self) -> Current<S::Value> {
        self.value.subscribe()
    }

    /// Returns why the last periodic check has refused the files; `None` if their content is in use.
    pub fn refusal(&self) -> Option<String> {
        self.refusal.borrow().clone()
    }

    /// Reads the files (blocking), and returns true if a new value is in use.
    ///
    /// # Errors
    /// The error of the source, once per change. The old value stays in use.
    pub fn reload(&self) -> Result<bool, S::Error> {
        let mut last_read = self.last_read.lock().unwrap_or_else(PoisonError::into_inner);
        let content = match self.source.read() {
            Ok(content) if matches!(&*last_read, Some(Ok(last)) if *last == content) => return Ok(false),
            Ok(content) => content,
            Err(error) => {
                let text = one_line(&error);
                let is_known = matches!(&*last_read, Some(Err(last)) if *last == text);
                *last_read = Some(Err(text));
                return if is_known { Ok(false) } else { Err(error) };
            }
        };
        let old = self.value.borrow().clone();
        let parsed = self.source.parse(&content, old.as_deref());
        *last_read = Some(Ok(content));
        self.value.send_replace(Some(Arc::new(parsed?)));
        Ok(true)
    }

    /// Reloads now (blocking), and then every period until `tasks` stop. `gate` opens with the first value; until then
    /// it shows the error.
    pub fn start(self: Arc<Self>, gate: Option<Gate>, tasks: &TaskSet) -> Current<S::Value> {
        let current = self.current();
        self.check(gate.as_ref());
        every(S::PERIOD, S::NAME, tasks, move || self.check(gate.as_ref()));
        current
    }

    fn check(&self, gate: Option<&Gate>) {
        let had_value = self.value.borrow().is_some();
        let result = self.reload();
        if !matches!(result, Ok(false)) {
            self.refusal
                .send_replace(result.as_ref().err().map(|error| one_line(error)));
        }
        match result {
            Ok(false) => {}
            Ok(true) if had_value => tracing::info!("{} reloaded", S::NAME),
            Ok(true) => {
                tracing::info!("{} loaded", S::NAME);
                gate.inspect(|gate| gate.open());
            }
            Err(error) => {
                let error = one_line(&error);
                self.source.on_error();
                if had_value {
                    tracing::warn!(error, "{} not reloaded, keeping the last good version", S::NAME);
                } else {
                    tracing::warn!(error, "{} not loaded, retrying", S::NAME);
                    gate.inspect(|gate| gate.close(error));
                }
            }
        }
    }
}

/// Calls `check` on a blocking thread after each `period`, until `tasks` stop. A panic ends only that call.
pub fn every(period: Duration, name: &'static str, tasks: &TaskSet, check: impl FnMut() + Send + 'static) {
    let check = Arc::new(Mutex::new(check));
    let checks = async move {
        loop {
            tokio::time::sleep(period).await;
            let check = Arc::clone(&check);
            let call = move || check.lock().unwrap_or_else(PoisonError::into_inner)();
            if let Err(error) = tokio::task::spawn_blocking(call).await {
                tracing::error!(%error, task = name, "reload failed");
            }
        }
    };
    let stop = tasks.stop_token();
    tasks.spawn(name, async move {
        stop.run_until_cancelled_owned(checks).await;
    });
}

/// Reads a file (blocking).
///
/// # Errors
/// Also for a file of more than 4 MiB, and for anything but a regular file: opening a pipe could block forever.
pub fn read(file: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(file)?;
    if metadata.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    crate::small_file::read(file)
}

#[cfg(test)]
mod tests;
