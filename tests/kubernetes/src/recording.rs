//! Runs a command in the background of a test and collects its output.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::{shell, wait};

/// Timeout for a command to exit after its input is closed.
const END_DEADLINE: Duration = Duration::from_secs(120);

/// A background command, which runs until it is stopped or dropped.
#[derive(Debug)]
pub struct Recording {
    command: Command,
    child: Child,
    output: File,
    shown: String,
}

impl Recording {
    pub(crate) fn start(mut command: Command) -> Result<Self> {
        let shown = format!("{command:?}");
        let output = tempfile::tempfile().context("create a file for the output")?;
        let child = command
            .stdin(Stdio::piped())
            .stdout(output.try_clone().context("share the output")?)
            .spawn()
            .with_context(|| format!("start {shown}"))?;
        Ok(Self {
            command,
            child,
            output,
            shown,
        })
    }

    /// Starts the command again if it has exited successfully, as `kubectl` does when the API server ends a watch.
    ///
    /// # Errors
    /// If it has failed, or cannot be started.
    pub fn resume(&mut self) -> Result<()> {
        if let Some(status) = self.child.try_wait().context("check the child")? {
            ensure!(status.success(), "{}: {status}", self.shown);
            self.child = self.command.spawn().with_context(|| format!("start {}", self.shown))?;
        }
        Ok(())
    }

    /// Returns the output until now; the last line may be incomplete.
    ///
    /// # Errors
    /// If the output cannot be read.
    pub fn so_far(&self) -> Result<String> {
        let length = self.output.metadata().context("get the output's length")?.len();
        let mut bytes = vec![0; usize::try_from(length)?];
        // Reads without moving the file's position, which the child shares.
        self.output.read_exact_at(&mut bytes, 0).context("read the output")?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Kills the command and returns its output.
    ///
    /// # Errors
    /// If it had exited by itself, because its output is incomplete then.
    pub fn stop(mut self) -> Result<String> {
        let ended = self.child.try_wait().context("check the child")?;
        ensure!(ended.is_none(), "{} ended too early: {ended:?}", self.shown);
        self.child.kill().context("kill a child")?;
        self.child.wait().context("wait for a killed child")?;
        self.so_far()
    }

    /// Sends the signal of Ctrl-C, waits until the command exits, and returns its output.
    ///
    /// # Errors
    /// As [`Recording::finish`].
    pub(crate) fn interrupt(self) -> Result<String> {
        self.end_by(|child| send_interrupt(child))
    }

    /// Sends the signal of Ctrl-C.
    ///
    /// # Errors
    /// If the command is gone.
    pub fn send_interrupt(&self) -> Result<()> {
        send_interrupt(&self.child)
    }

    /// Waits until the command exits by itself, and returns its exit code and its output.
    ///
    /// # Errors
    /// After the deadline, with its output.
    pub fn wait_exit(mut self, deadline: Duration) -> Result<(Option<i32>, String)> {
        let ended = wait::until(deadline, &self.shown, || {
            self.child.try_wait().context("check the child")
        });
        let output = self.so_far()?;
        Ok((ended.with_context(|| output.clone())?.0.code(), output))
    }

    /// Closes the command's input, waits until it exits, and returns its output.
    ///
    /// # Errors
    /// If it had exited before, does not exit, or fails.
    pub fn finish(self) -> Result<String> {
        self.end_by(|child| {
            drop(child.stdin.take());
            Ok(())
        })
    }

    fn end_by(mut self, request: impl FnOnce(&mut Child) -> Result<()>) -> Result<String> {
        let ended = self.child.try_wait().context("check the child")?;
        ensure!(ended.is_none(), "{} ended too early: {ended:?}", self.shown);
        request(&mut self.child)?;
        let (status, _) = wait::until(END_DEADLINE, &self.shown, || {
            self.child.try_wait().context("check the child")
        })?;
        ensure!(status.success(), "{}: {status}", self.shown);
        self.so_far()
    }
}

fn send_interrupt(child: &Child) -> Result<()> {
    let mut kill = Command::new("sh");
    kill.args(["-c", &format!("kill -INT {}", child.id())]);
    shell::output(kill, None, END_DEADLINE).map(drop)
}

impl Drop for Recording {
    fn drop(&mut self) {
        // Fails only if the command has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn stop_returns_the_output() {
        let recording = Recording::start(shell("echo one; exec sleep 60")).unwrap();
        let written = || Ok((recording.so_far()? == "one\n").then_some(()));
        wait::until(Duration::from_secs(10), "a line", written).unwrap();
        assert_eq!(recording.stop().unwrap(), "one\n");
    }

    #[test]
    fn resumed_command_adds_to_the_output() {
        let mut recording = Recording::start(shell("echo one")).unwrap();
        recording.child.wait().unwrap();
        recording.resume().unwrap();
        recording.child.wait().unwrap();
        assert_eq!(recording.so_far().unwrap(), "one\none\n");
    }

    #[test]
    fn finish_closes_the_input() {
        let recording = Recording::start(shell("cat; echo end")).unwrap();
        assert_eq!(recording.finish().unwrap(), "end\n");
    }

    #[test]
    fn stop_fails_if_the_command_exited_by_itself() {
        let mut recording = Recording::start(shell("exit 1")).unwrap();
        recording.child.wait().unwrap();
        assert!(recording.stop().unwrap_err().to_string().contains("too early"));
    }
}
