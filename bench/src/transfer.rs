//! Measures the transfer of a generated layer: its rate, and the memory of the server.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{http, resident_bytes};
use serde::Serialize;
use tokio::time::Instant;

use crate::generated::Layer;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// One transfer of a layer.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Transfer {
    pub(crate) megabytes_per_second: f64,
    /// The most memory of the server meanwhile.
    pub(crate) peak_mebibytes: f64,
}

/// Times a transfer, and samples the memory of a process meanwhile.
#[expect(clippy::cast_precision_loss, reason = "far less than 2^52 bytes")]
pub(crate) fn measure(pid: u32, layer: &Layer, transfer: impl FnOnce() -> Result<()>) -> Result<Transfer> {
    // Data of earlier transfers would still be written meanwhile.
    rustix::fs::sync();
    let (is_over, began_at) = (AtomicBool::new(false), Instant::now());
    thread::scope(|scope| {
        let samples = scope.spawn(|| {
            let mut peak = mebibytes(pid)?;
            while !is_over.load(Ordering::Relaxed) {
                thread::sleep(SAMPLE_INTERVAL);
                peak = peak.max(mebibytes(pid)?);
            }
            anyhow::Ok(peak)
        });
        let seconds = transfer().map(|()| began_at.elapsed().as_secs_f64());
        is_over.store(true, Ordering::Relaxed);
        Ok(Transfer {
            megabytes_per_second: layer.size_bytes as f64 / 1e6 / seconds?,
            peak_mebibytes: samples.join().ok().context("sample the memory")??,
        })
    })
}

#[expect(clippy::cast_precision_loss, reason = "far less than 2^52 bytes")]
pub(crate) fn mebibytes(pid: u32) -> Result<f64> {
    Ok(resident_bytes(pid)? as f64 / f64::from(1 << 20))
}

pub(crate) fn download(url: &str, layer: &Layer) -> Result<()> {
    let response = http::get(url)?;
    ensure!(response.status == 200, "{url}: status {}", response.status);
    read_all(response.body, layer).context(url.to_owned())
}

/// Reads a layer, and compares each byte.
pub(crate) fn read_all(mut from: impl Read, layer: &Layer) -> Result<()> {
    let mut read = Vec::new();
    Ok(layer.each_block(|block| {
        read.resize(block.len(), 0);
        from.read_exact(&mut read)?;
        (read == block)
            .then_some(())
            .ok_or_else(|| io::Error::other("wrong bytes"))
    })?)
}
