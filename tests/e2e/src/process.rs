//! A child process that ends with its owner and writes its output into a file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// The environment variable that gives a program patient timeouts (`daemon::patience`), with its value.
pub(crate) const PATIENT_TIMEOUTS: (&str, &str) = ("KUIK_PATIENT_TIMEOUTS", "1");
/// The variable that shortens the periods of a program (`daemon::policy_timer`).
pub(crate) const SHORT_TIMERS: (&str, &str) = ("KUIK_SHORT_TIMERS", "1");

/// How long a process may take to stop before it is killed; `kuik up` gives its children 27 s.
const GRACE: Duration = Duration::from_secs(40);

/// Number of lines of a log in error messages.
const LOG_TAIL_LINES: usize = 40;

/// A running child. When it is dropped, it is stopped with SIGTERM, and killed if that does not help.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command` with its output going to `log` and no input.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start(command: &mut Command, log: &Path) -> Result<Self> {
        let output = File::create(log).with_context(|| format!("create {}", log.display()))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(output.try_clone().context("share the log")?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("start {:?}", command.get_program()))?;
        Ok(Self {
            child,
            log: log.to_owned(),
        })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, if the process has ended.
    ///
    /// # Errors
    /// If the status cannot be read.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        self.child.try_wait().context("check the child")
    }

    /// Checks that the process is running.
    ///
    /// # Errors
    /// If it has ended, with the end of its log.
    pub fn check(&mut self) -> Result<()> {
        match self.ended()? {
            None => Ok(()),
            Some(status) => bail!("{status}\n{}", self.log_tail()),
        }
    }

    /// Returns the last lines of its output.
    pub fn log_tail(&self) -> String {
        tail_of(&self.log)
    }

    /// Stops the process with SIGTERM, and kills it if it does not end in time.
    ///
    /// # Errors
    /// If it had to be killed, with the end of its log.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        if let Some(status) = self.ended()? {
            return Ok(status);
        }
        self.terminate()?;
        self.wait_end(GRACE)
    }

    /// Waits until the process ends, and kills it if it does not end in time.
    ///
    /// # Errors
    /// If it had to be killed, with the end of its log.
    pub fn wait_end(&mut self, deadline: Duration) -> Result<ExitStatus> {
        match wait::until(deadline, "a process to end", || self.ended()) {
            Ok(status) => Ok(status),
            Err(error) => {
                self.kill()?;
                Err(error.context(self.log_tail()))
            }
        }
    }

    /// Sends SIGTERM and does not wait.
    ///
    /// # Errors
    /// If it does not run.
    pub fn terminate(&self) -> Result<()> {
        signal(self.pid(), Signal::TERM)
    }

    /// Pauses the process with SIGSTOP. Its connections stay open.
    ///
    /// # Errors
    /// If it does not run.
    pub fn pause(&self) -> Result<()> {
        signal(self.pid(), Signal::STOP)
    }

    /// Resumes a paused process.
    ///
    /// # Errors
    /// If it does not run.
    pub fn resume(&self) -> Result<()> {
        signal(self.pid(), Signal::CONT)
    }

    /// Whether the process is paused.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn is_paused(&self) -> Result<bool> {
        Ok(stat(self.pid())?[0] == "T")
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill().context("kill a child")?;
        self.child.wait().context("wait for a killed child")?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.stop().is_err() {
            // If this fails too, nothing else can be done.
            let _ = self.kill();
        }
    }
}

/// Returns the last lines of a log; an empty string if it cannot be read.
pub(crate) fn tail_of(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

/// Sends a signal to a process.
///
/// # Errors
/// If the process does not exist.
pub(crate) fn signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .context("a process id")?;
    kill_process(pid, signal).with_context(|| format!("signal process {}", pid.as_raw_nonzero()))
}

/// Whether a process exists and is not a zombie.
pub(crate) fn is_alive(pid: u32) -> bool {
    stat(pid).is_ok_and(|fields| fields[0] != "Z" && fields[0] != "X")
}

/// Returns the CPU time that a process has used so far, without that of its ended children.
///
/// # Errors
/// If the process does not exist.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    /// Linux reports these in hundredths of a second on every machine (`USER_HZ`).
    const TICKS_PER_SECOND: f64 = 100.0;
    let fields = stat(pid)?;
    let ticks = |index: usize| -> Result<f64> { fields[index].parse().context("a number of ticks") };
    Ok((ticks(11)? + ticks(12)?) / TICKS_PER_SECOND)
}

/// Returns the ids of a process and its children, in no particular order.
pub fn with_children(pid: u32) -> Vec<u32> {
    let path = format!("/proc/{pid}/task/{pid}/children");
    let children = std::fs::read_to_string(path).unwrap_or_default();
    children
        .split_whitespace()
        .filter_map(|word| word.parse().ok())
        .chain([pid])
        .collect()
}

/// Returns the resident memory of a process.
///
/// # Errors
/// If the process does not exist.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// Returns the most resident memory that a process has had.
///
/// # Errors
/// If the process does not exist.
pub fn peak_resident_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "VmHWM:")
}

fn status_bytes(pid: u32, key: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).with_context(|| format!("process {pid}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(key));
    let kibibytes: Option<u64> = line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok());
    Ok(kibibytes.with_context(|| format!("process {pid} has no {key}"))? * 1024)
}

/// Returns the fields of `/proc/PID/stat`, starting with the third one, the state.
fn stat(pid: u32) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).with_context(|| format!("process {pid}"))?;
    let (_, rest) = text.rsplit_once(')').context("no end of the name in /proc/PID/stat")?;
    Ok(rest.split_whitespace().map(str::to_owned).collect())
}

/// Returns the path of one of kuik's programs, which was built with the test or is in `KUIK_BIN_DIR`.
///
/// # Errors
/// If it has not been built.
pub fn program(name: &str) -> Result<PathBuf> {
    let directory = match std::env::var_os("KUIK_BIN_DIR") {
        Some(directory) => PathBuf::from(directory),
        None => testkit::built_programs()?,
    };
    let path = directory.join(name);
    if !path.is_file() {
        bail!("no {}: run `make test`, which builds it", path.display());
    }
    Ok(path)
}

/// Runs a tool of the checkout that builds something once, and returns the path of the result.
///
/// # Errors
/// If it fails, with its output.
pub fn built_by(tool: &str, arguments: &[&str]) -> Result<PathBuf> {
    let output = Command::new(checkout()?.join(tool))
        .args(arguments)
        .output()
        .with_context(|| format!("start {tool}"))?;
    if !output.status.success() {
        bail!("{tool}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let path = String::from_utf8(output.stdout).context("read a path")?;
    Ok(PathBuf::from(path.trim_end()))
}

/// Returns the root directory of the project.
fn checkout() -> Result<PathBuf> {
    let crate_dir = std::env::var_os("CARGO_MANIFEST_DIR").context("run this through cargo")?;
    let root = Path::new(&crate_dir).ancestors().find(|dir| dir.join("tools").is_dir());
    Ok(root.context("find tools above the crate")?.to_owned())
}
