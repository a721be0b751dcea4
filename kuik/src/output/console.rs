//! Output for the user: results on standard output, notes on standard error, and a spinner or a progress bar on
//! standard error during waits, if it is a terminal.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use daemon::runtime::Failure;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use reports::text::size;

use super::hints;

const SPINNER_INTERVAL: Duration = Duration::from_millis(120);
/// Interval between two measurements for a progress bar.
const UPDATE_INTERVAL: Duration = Duration::from_millis(400);
/// The templates of indicatif. A message is cut at the end of the line.
const SPINNER: &str = "{spinner} {wide_msg}";
const BAR: &str = "{spinner} {prefix} [{bar:16}] {percent:>3} %  {wide_msg}";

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

/// Whether a person sees progress bars.
pub(crate) fn is_watched() -> bool {
    io::stderr().is_terminal()
}

fn style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    style.progress_chars("=> ")
}

/// Prints notes and the spinner, which clones share.
#[derive(Clone)]
pub(crate) struct Console {
    spinner: ProgressBar,
}

impl Console {
    pub(crate) fn new() -> Self {
        // indicatif hides the spinner if standard error is not a terminal.
        Self::of(ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr()))
    }

    /// Creates a console whose spinner is one line of several.
    pub(crate) fn beside(others: &MultiProgress) -> Self {
        Self::of(others.add(ProgressBar::no_length()))
    }

    fn of(spinner: ProgressBar) -> Self {
        spinner.set_style(style(SPINNER));
        spinner.enable_steady_tick(SPINNER_INTERVAL);
        Self { spinner }
    }

    /// Shows that `done` of `total` bytes of `work` are done.
    pub(crate) fn transferring(&self, work: &str, done: u64, total: u64) {
        self.progressing(work, (done, total), &format!("{} of {}", size(done), size(total)));
    }

    /// Shows that `done` of `total` parts of `work` are done. Without a total it shows the spinner.
    pub(crate) fn progressing(&self, work: &str, (done, total): (u64, u64), detail: &str) {
        if total == 0 {
            return self.awaiting(&format!("{work}: {detail}"));
        }
        self.spinner.set_style(style(BAR));
        self.spinner.set_prefix(work.to_owned());
        self.spinner.set_length(total);
        self.spinner.set_position(done);
        self.spinner.set_message(detail.to_owned());
    }

    /// Runs `work`, and calls `update` a few times a second meanwhile if somebody sees the result. Then removes the
    /// spinner.
    pub(crate) async fn during<T, Update: Future<Output = ()>>(
        &self,
        work: impl Future<Output = T>,
        update: impl Fn() -> Update,
    ) -> T {
        let updating = async {
            while is_watched() {
                update().await;
                tokio::time::sleep(UPDATE_INTERVAL).await;
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            result = work => result,
            never = updating => never,
        };
        self.clear_spinner();
        result
    }

    /// Prints a line that stays.
    pub(crate) fn note(&self, line: &str) {
        self.spinner.suspend(|| eprintln!("{}", hints::adapted(line)));
    }

    /// Prints a line to standard output.
    pub(crate) fn result(&self, line: &str) -> io::Result<()> {
        self.spinner.suspend(|| print(&format!("{line}\n")))
    }

    /// Sets the message of the spinner.
    pub(crate) fn awaiting(&self, message: &str) {
        self.spinner.set_style(style(SPINNER));
        self.spinner.set_prefix("");
        self.spinner.set_message(message.to_owned());
    }

    /// Shows the progress of `work`, of which only the amount that is `left` is known. The largest amount so far is the
    /// total. Without an amount it shows the spinner.
    pub(crate) fn counting_down(&self, work: &str, left: u64, detail: &str) {
        if left == 0 {
            return self.awaiting(&format!("{work}: {detail}"));
        }
        if self.spinner.prefix() != work {
            self.spinner.set_prefix(work.to_owned());
            self.spinner.set_length(left);
            self.spinner.reset();
            self.spinner.set_style(style(BAR));
        }
        let total = self.spinner.length().unwrap_or(0).max(left);
        self.spinner.set_length(total);
        self.spinner.set_position(total - left);
        self.spinner.set_message(detail.to_owned());
    }

    /// Removes the spinner.
    pub(crate) fn clear_spinner(&self) {
        self.spinner.finish_and_clear();
    }
}

/// Asks a question on the terminal, and returns whether the answer is yes.
pub(crate) fn ask(question: &str) -> io::Result<bool> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    tokio::task::block_in_place(|| io::stdin().read_line(&mut answer))?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Asks before a command with the flag `--yes` changes anything.
///
/// # Errors
/// Unless a person at a terminal agrees.
pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::bad_start(
            "nobody can confirm this, because the input is no terminal: add --yes",
        ));
    }
    if ask(question).map_err(Failure::failed)? {
        Ok(())
    } else {
        Err(Failure::failed("this was not confirmed, so nothing has changed"))
    }
}
