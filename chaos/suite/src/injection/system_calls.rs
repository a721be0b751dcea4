//! Faults of a disk that `strace` injects into the system calls of an unchanged program.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use e2e::{Process, wait};
use reports::text::count;

use super::{Evidence, PROOF_DEADLINE};
use crate::fault::Kind;

/// A process whose system calls fail or are delayed. If it ends, its successor has no fault.
pub(super) struct Tampering {
    tracer: Process,
    output: PathBuf,
    /// How `strace` marks such a call in its output.
    mark: &'static str,
}

impl Tampering {
    pub(super) fn begin(kind: Kind, pid: u32, directory: &Path) -> Result<Self> {
        let (calls, action, mark) = match kind {
            // Each thread counts its own calls.
            Kind::IoErrors => ("pread64,fsync,fdatasync", "error=EIO:when=4+5", "INJECTED"),
            _ => ("fsync,fdatasync", "delay_enter=1500ms", "DELAYED"),
        };
        let output = directory.join("strace.txt");
        std::fs::write(&output, "")?;
        let mut strace = Command::new("strace");
        strace
            .args(["--follow-forks", "--attach", &pid.to_string(), "--output"])
            .arg(&output);
        strace.args([format!("--trace={calls}"), format!("--inject={calls}:{action}")]);
        let tracer = Process::start(&mut strace, &directory.join("strace.log"))?;
        Ok(Self { tracer, output, mark })
    }

    pub(super) fn end(mut self) -> Result<Evidence> {
        let n_calls = wait::until(PROOF_DEADLINE, "a system call with the fault", || {
            let n_calls = std::fs::read_to_string(&self.output)?.matches(self.mark).count();
            Ok((n_calls > 0).then_some(n_calls))
        });
        self.tracer.kill()?;
        Ok(format!("{} had the fault", count(n_calls? as u64, "system call")))
    }
}
