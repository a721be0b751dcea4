//! Output for the user: results on standard output, notes on standard error, and a spinner on standard error during
//! waits, if it is a terminal.

use std::io::{self, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget};

const SPINNER_INTERVAL: Duration = Duration::from_millis(120);

/// Prints to standard output. A closed pipe (`kuik status | head`) is no failure.
///
/// # Errors
/// If writing fails for another reason.
pub(crate) fn print(text: &str) -> io::Result<()> {
    let mut output = io::stdout().lock();
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Prints notes and the spinner, which clones share.
#[derive(Clone)]
pub(crate) struct Console {
    spinner: ProgressBar,
}

impl Console {
    pub(crate) fn new() -> Self {
        // indicatif hides the spinner if standard error is not a terminal.
        let spinner = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        spinner.enable_steady_tick(SPINNER_INTERVAL);
        Self { spinner }
    }

    /// Prints a line that stays.
    pub(crate) fn note(&self, line: &str) {
        self.spinner.suspend(|| eprintln!("{line}"));
    }

    /// Sets the message of the spinner.
    pub(crate) fn awaiting(&self, message: &str) {
        self.spinner.set_message(message.to_owned());
    }

    /// Removes the spinner.
    pub(crate) fn clear_spinner(&self) {
        self.spinner.finish_and_clear();
    }
}
