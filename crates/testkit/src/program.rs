//! Runs a program in a process of its own and captures its output.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// The interval at which `end` checks whether the program has exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The number of checks after which a program that should exit counts as hanging: one minute.
const CHECKS_MAX: usize = 6000;

/// A running program, which exits when its standard input is closed. It is killed when this is dropped.
pub struct Program {
    child: Child,
    output: PathBuf,
}

impl Program {
    /// Starts `command`, and writes its output to a file in `directory`.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start(command: &mut Command, directory: &Path) -> io::Result<Self> {
        let output = directory.join("output");
        let file = File::create(&output)?;
        command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn()?;
        Ok(Self { child, output })
    }

    /// Sends SIGTERM, and does not wait until the program exits.
    ///
    /// # Errors
    /// Fails if the program has exited.
    pub fn terminate(&self) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), Signal::TERM)?)
    }

    /// Returns the exit status; `None` while the program runs.
    ///
    /// # Errors
    /// Fails if the operating system does not return the status.
    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Returns the output so far.
    pub fn output(&self) -> String {
        fs::read(&self.output).map_or_else(
            |error| error.to_string(),
            |bytes| String::from_utf8_lossy(&bytes).into_owned(),
        )
    }

    /// Closes the standard input, waits until the program exits, and returns its complete output.
    ///
    /// # Panics
    /// Panics if the program does not exit within a minute.
    pub fn end(mut self) -> String {
        drop(self.child.stdin.take());
        for _ in 0..CHECKS_MAX {
            if matches!(self.child.try_wait(), Ok(Some(_))) {
                return self.output();
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        panic!("the program does not exit: {}", self.output());
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Both fail if the program has exited, as it should have.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
