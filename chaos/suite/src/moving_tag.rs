//! A tag that keeps moving at its source, and a client that keeps reading it. Every second version lacks its layer, so
//! the cache can never complete it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use e2e::{http, image};
use oci::Digest;

use crate::configuration::{PROXY_PORT, SOURCE_HOST};
use crate::history::{Recorder, TagRead};
use crate::site::Site;

const REPOSITORY: &str = "library/moving";
/// Long enough for a version to be cached, and short enough for a move during most faults.
const MOVE_INTERVAL: Duration = Duration::from_secs(2);
const READ_INTERVAL: Duration = Duration::from_millis(150);

/// Pulls the first version. Until a tag has a complete image, the cache may serve an incomplete one.
///
/// # Errors
/// If the pull fails.
pub(crate) fn pull_first_version(site: &Site) -> Result<()> {
    publish(site, 0);
    let name = format!("{SOURCE_HOST}/{REPOSITORY}:latest");
    site.proxy
        .enter(|| image::digests(&format!("http://127.0.0.1:{PROXY_PORT}"), &name))?
        .map(drop)
}

/// Moves and reads the tag on this thread until `ended` is set.
///
/// # Errors
/// If the tag serves an image that was never published.
pub(crate) fn read_until(site: &Site, recorder: &Recorder, ended: &AtomicBool) -> Result<()> {
    site.proxy.move_this_thread()?;
    let url = format!("http://127.0.0.1:{PROXY_PORT}/v2/{SOURCE_HOST}/{REPOSITORY}/manifests/latest");
    let (mut versions, mut next_move) = (HashMap::new(), Duration::ZERO);
    while !ended.load(Ordering::Relaxed) {
        if recorder.now() >= next_move {
            let version = versions.len();
            versions.insert(publish(site, version), version);
            recorder.history().tag_moves.push(recorder.now());
            next_move = recorder.now() + MOVE_INTERVAL;
        }
        let began = recorder.now();
        // The other clients show whether requests fail.
        if let Some((digest, is_stale)) = read(&url) {
            let version = *versions
                .get(&digest)
                .with_context(|| format!("the moving tag has wrong bytes: {digest}"))?;
            recorder.history().tag_reads.push(TagRead {
                began,
                ended: recorder.now(),
                version,
                is_complete: is_complete(version),
                is_stale,
            });
        }
        sleep(READ_INTERVAL);
    }
    Ok(())
}

fn publish(site: &Site, version: usize) -> Digest {
    let image = testkit::image(REPOSITORY).random_layer(2000, version as u64).build();
    site.source.publish_without_mirror(&image, is_complete(version));
    image.root().clone()
}

/// Returns the digest of the manifest, and whether it is marked as stale.
fn read(url: &str) -> Option<(Digest, bool)> {
    let response = http::get(url).ok().filter(|response| response.status == 200)?;
    let is_stale = response.header("Warning").is_some();
    Some((Digest::sha256(&response.bytes().ok()?), is_stale))
}

fn is_complete(version: usize) -> bool {
    version.is_multiple_of(2)
}
