//! Single ranges of a download stall, end early or have a wrong byte.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::parallel::pull_in_ranges;
use e2e::{http, wait};
use testkit::{Fault, Stage};

use super::{Evidence, Targets};
use crate::configuration::{PROXY_PORT, SOURCE_HOST};

const REPOSITORY: &str = "ranges/app";
/// The layers of some hours fit on the disks. The client's ranges take the same way as those of a large layer.
const LAYER_BYTES: usize = 800_000;
const PARTS: usize = 8;
const BYTES_PER_SECOND: u64 = 100_000;
const FAULT_AT: u64 = 30_000;
/// Longer than a cache node waits for a range. A proxy that falls back to the source has to sit it out.
const STALL: Duration = Duration::from_secs(4);
/// Timeout for a download with a wrong byte to end.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(60);

/// Pulls two new layers in ranges. Only a wrong byte may fail a pull, and the next download must not have it.
pub(super) fn break_some(targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    let after_bytes = FAULT_AT;
    let harmless = [
        Fault::Pause(Stage::Body { after_bytes }, STALL),
        Fault::Truncate { after_bytes },
    ];
    pull_with(targets, &harmless)?.context("a pull with a range that stalls and a range that ends early")?;
    let with_wrong_byte = pull_with(targets, &[Fault::FlipByte { at: FAULT_AT }])?;
    let outcome = if with_wrong_byte.is_ok() {
        "was replaced"
    } else {
        "failed its pull"
    };
    Ok(format!(
        "a range stalled, a range ended early, and a range with a wrong byte {outcome}"
    ))
}

/// Returns the result of the pull in ranges. Fails unless the layer is served correctly afterwards.
fn pull_with(targets: &mut Targets<'_, '_>, faults: &[Fault]) -> Result<Result<()>> {
    let site = targets.site;
    let image = testkit::image(REPOSITORY)
        .random_layer(LAYER_BYTES, targets.random.u64(..))
        .build();
    let (digest, layer) = image.largest_blob();
    site.source.publish_without_mirror(&image, true);
    let slowness = site.source.slow_down(REPOSITORY, BYTES_PER_SECOND);
    let faults: Vec<_> = faults
        .iter()
        .map(|fault| site.source.break_range(digest, fault.clone()))
        .collect();
    let url = format!("http://127.0.0.1:{PROXY_PORT}/v2/{SOURCE_HOST}/{REPOSITORY}/blobs/{digest}");
    let pulled = site.proxy.enter(|| pull_in_ranges(&url, layer, PARTS, PARTS))?;
    slowness.lift();
    ensure!(
        faults.iter().all(|fault| fault.hits() == 1),
        "the source got too few requests for ranges: {pulled:?}"
    );
    let served = || wait::until(RECOVERY_DEADLINE, "the whole layer", || http::get_bytes(&url).map(Some));
    ensure!(site.proxy.enter(served)?? == *layer, "{url}: wrong bytes");
    Ok(pulled)
}
