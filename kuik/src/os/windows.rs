//! On Windows, a file inherits the permissions of its directory, and there are no cache nodes to signal.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;

pub(crate) fn options_with_mode(_mode: u32) -> OpenOptions {
    OpenOptions::new()
}

pub(crate) fn create_directories(path: &Path, _mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)
}

pub(crate) fn free_bytes(_path: &Path) -> Option<u64> {
    None
}

pub(crate) fn is_executable(path: &Path) -> bool {
    path.is_file()
}

pub(crate) fn terminate(pid: u32) -> io::Result<()> {
    kill(pid)
}

pub(crate) fn kill(_pid: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
