//! Keeps the cache full, so that it evicts images throughout a run.
//!
//! Large images are pulled in a cycle that is longer than the cache. Only they can be evicted: the source answers that
//! it has lost the layers of the clients' images, although it still sends them. So the cache must treat the clients'
//! images as only copies, and all checks of a run hold as they do with an empty cache.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use e2e::image::{self, WrongBytes};
use e2e::wait;

use crate::configuration::{PROXY_PORT, SOURCE_HOST};
use crate::observer::CONVERGENCE_DEADLINE;
use crate::site::Site;

const LAYER_BYTES: usize = 8 << 20;
/// The length of the cycle: a little more than the quota of a full cache.
const N_IMAGES: u64 = 42;
/// So many images fill an empty cache up to the mark at which it evicts.
const N_FIRST: u64 = 32;
/// So many further images are pulled only at the end. They do not fit in the reserve.
const N_LAST: u64 = 5;
const INTERVAL: Duration = Duration::from_secs(2);
const REPOSITORY: &str = "turnover";

pub(crate) struct Turnover<'site> {
    site: &'site Site,
    n_pulls: AtomicU64,
}

impl<'site> Turnover<'site> {
    /// Publishes the images, and fills the cache.
    pub(crate) fn fill(site: &'site Site) -> Result<Self> {
        for number in 0..N_IMAGES + N_LAST {
            let image = testkit::image(REPOSITORY).tag(&number.to_string());
            site.source
                .publish_unlisted(&image.random_layer(LAYER_BYTES, !number).build());
        }
        let n_pulls = AtomicU64::new(0);
        let turnover = Self { site, n_pulls };
        (0..N_FIRST).try_for_each(|_| turnover.pull_next()?)?;
        Ok(turnover)
    }

    /// Pulls the next images until `ended` is set. A pull may fail, as while the source is down.
    pub(crate) fn pull_until(&self, ended: &AtomicBool) -> Result<()> {
        while !ended.load(Ordering::Relaxed) {
            match self.pull_next()? {
                Err(error) if error.is::<WrongBytes>() => return Err(error),
                _ => sleep(INTERVAL),
            }
        }
        Ok(())
    }

    /// Checks that the full cache still evicts images to make room for new ones. Returns the number of pulls.
    pub(crate) fn check(&self) -> Result<u64> {
        let tags = Vec::from_iter((N_IMAGES..N_IMAGES + N_LAST).map(|number| number.to_string()));
        tags.iter().try_for_each(|tag| self.pull(tag)?)?;
        wait::until(
            CONVERGENCE_DEADLINE,
            "the full cache to store its newest images",
            || {
                let mut listed = self.site.nodes[0].images()?.images;
                listed.retain(|image| image.repository == format!("{SOURCE_HOST}/{REPOSITORY}") && image.complete);
                for tag in &tags {
                    if !listed.iter().any(|image| image.tag == *tag) {
                        // An image waits for space only for some time after its pull.
                        self.pull(tag)??;
                        return Ok(None);
                    }
                }
                Ok(Some(self.n_pulls() + N_LAST))
            },
        )
    }

    fn n_pulls(&self) -> u64 {
        self.n_pulls.load(Ordering::Relaxed)
    }

    /// The inner result is that of the pull.
    fn pull_next(&self) -> Result<Result<()>> {
        let tag = (self.n_pulls.fetch_add(1, Ordering::Relaxed) % N_IMAGES).to_string();
        self.pull(&tag)
    }

    fn pull(&self, tag: &str) -> Result<Result<()>> {
        let (url, name) = (
            format!("http://127.0.0.1:{PROXY_PORT}"),
            format!("{SOURCE_HOST}/{REPOSITORY}:{tag}"),
        );
        self.site.proxy.enter(|| image::digests(&url, &name).map(drop))
    }
}
