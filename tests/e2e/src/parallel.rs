//! Clients that send several requests at once.

use std::sync::Mutex;
use std::thread;

use anyhow::{Result, ensure};

use crate::http;

/// Calls `work` for the items in their order, on `n_threads` threads.
///
/// # Errors
/// The first error of one of the threads.
pub fn for_each<T>(
    items: impl IntoIterator<Item = T, IntoIter: Send>,
    n_threads: usize,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    let items = Mutex::new(items.into_iter());
    let next = || items.lock().expect("taking an item does not panic").next();
    thread::scope(|scope| {
        let spawn = |_| scope.spawn(|| std::iter::from_fn(next).try_for_each(&work));
        let threads: Vec<_> = (0..n_threads).map(spawn).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("the work does not panic"))
    })
}

/// Pulls a blob as the SOCI snapshotter does: two bytes to see whether ranges work, and then `n_at_once` parts at a time.
///
/// # Errors
/// If a request fails, or its bytes are not the `expected` bytes.
pub fn pull_in_ranges(url: &str, expected: &[u8], n_parts: usize, n_at_once: usize) -> Result<()> {
    let read = |(start, part): (usize, &[u8])| {
        let range = format!("bytes={start}-{}", start + part.len() - 1);
        let response = http::request("GET", url, &[("Range", &range)])?;
        let status = response.status;
        let expected = if status == 200 { expected } else { part };
        ensure!(
            response.bytes()? == expected,
            "{range} of {url}: wrong bytes, status {status}"
        );
        Ok(status)
    };
    if read((0, &expected[..2]))? == 200 {
        return Ok(());
    }
    let part_bytes = expected.len().div_ceil(n_parts);
    let parts = (0..).step_by(part_bytes).zip(expected.chunks(part_bytes));
    for_each(parts, n_at_once, |part| read(part).map(drop))
}
