//! File modes and signals on Linux and macOS.

use std::fs::{DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{Access, access, statvfs};
use rustix::process::{Pid, Signal, kill_process};

/// Returns options that give a new file this mode.
pub(crate) fn options_with_mode(mode: u32) -> OpenOptions {
    OpenOptions::new().mode(mode).clone()
}

pub(crate) fn create_directories(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Returns the free space of the file system that has `path`.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    statvfs(path)
        .ok()
        .map(|volume| volume.f_bavail.saturating_mul(volume.f_frsize))
}

pub(crate) fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

pub(crate) fn terminate(pid: u32) -> io::Result<()> {
    send(pid, Signal::TERM)
}

pub(crate) fn kill(pid: u32) -> io::Result<()> {
    send(pid, Signal::KILL)
}

fn send(pid: u32, signal: Signal) -> io::Result<()> {
    let pid = pid.try_into().ok().and_then(Pid::from_raw);
    Ok(kill_process(pid.ok_or(io::ErrorKind::InvalidInput)?, signal)?)
}
