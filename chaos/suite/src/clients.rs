//! Clients that pull images through the proxy all the time and compare every byte with the source's.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use e2e::image::{self, ImageDigests, WrongBytes};
use fastrand::Rng;

use crate::acknowledged::AcknowledgedImages;
use crate::configuration::{PROXY_PORT, SOURCE_HOST};
use crate::history::{Pull, PullResult, Recorder};
use crate::site::Site;
use crate::source::Published;

pub(crate) const N_CLIENTS: usize = 3;

/// One in this many pulls is of the newest image, which is often not cached yet.
const NEWEST_EVERY: u32 = 4;

/// Maximum pause between two pulls of a client. It leaves most of two cores to the cluster.
const PAUSE_MS_MAX: u64 = 300;

/// The parts of a run that clients use.
#[derive(Clone, Copy)]
pub(crate) struct ClientContext<'run> {
    pub(crate) site: &'run Site,
    pub(crate) acknowledged: &'run AcknowledgedImages,
    pub(crate) recorder: &'run Recorder,
    /// Planned duration of the run.
    pub(crate) total: Duration,
}

impl ClientContext<'_> {
    /// Pulls random images on this thread until `ended` is set.
    ///
    /// # Errors
    /// If the thread cannot enter the proxy's host.
    pub(crate) fn pull_until(&self, ended: &AtomicBool, mut random: Rng) -> Result<()> {
        self.site.proxy.move_this_thread()?;
        while !ended.load(Ordering::Relaxed) {
            self.site.source.publish_due(self.recorder.now(), self.total);
            let image = self.choose(&mut random);
            let pull = self.pull(&image);
            self.recorder.history().pulls.push(pull);
            sleep(Duration::from_millis(random.u64(..PAUSE_MS_MAX)));
        }
        Ok(())
    }

    /// Pulls images one after the other on this thread.
    ///
    /// # Errors
    /// If the thread cannot enter the proxy's host.
    pub(crate) fn pull_all(&self, images: &[Arc<Published>]) -> Result<Vec<Pull>> {
        self.site.proxy.move_this_thread()?;
        Ok(images.iter().map(|image| self.pull(image)).collect())
    }

    /// Pulls an image from another thread than those of the clients, and records the pull.
    ///
    /// # Errors
    /// If no thread can enter the proxy's host.
    pub(crate) fn pull_now(&self, image: &Published) -> Result<()> {
        let pull = self.site.proxy.enter(|| self.pull(image))?;
        self.recorder.history().pulls.push(pull);
        Ok(())
    }

    fn choose(&self, random: &mut Rng) -> Arc<Published> {
        let images = self.site.source.images();
        let images: Vec<_> = images.iter().filter(|image| !image.is_pulled_once).collect();
        let number = match random.u32(..NEWEST_EVERY) {
            0 => images.len() - 1,
            _ => random.usize(..images.len()),
        };
        Arc::clone(images[number])
    }

    fn pull(&self, image: &Published) -> Pull {
        let began = self.recorder.now();
        let was_copied = self.acknowledged.was_copied(image.number, began);
        let name = format!("{SOURCE_HOST}/{}", image.name);
        let pulled = image::digests(&format!("http://127.0.0.1:{PROXY_PORT}"), &name);
        let is_replacement = |found: &ImageDigests| {
            *found != image.digests && found.top == self.site.source.replacement(image.number).root().as_str()
        };
        let is_replacement = pulled.as_ref().is_ok_and(is_replacement);
        let result = match compare(pulled, image) {
            Ok(()) => PullResult::Correct,
            Err(_) if is_replacement => PullResult::NotHeld,
            Err(error) if error.is::<WrongBytes>() => PullResult::Wrong(format!("{error:#}")),
            Err(error) => PullResult::Failed {
                error: format!("{error:#}"),
                direct_works: compare(image::digests(&self.site.source.url(), &image.name), image).is_ok(),
            },
        };
        Pull {
            image: image.number,
            began,
            ended: self.recorder.now(),
            result,
            was_copied,
        }
    }
}

fn compare(pulled: Result<ImageDigests>, expected: &Published) -> Result<()> {
    let found = pulled?;
    // Every digest was verified, so equal digests mean equal bytes.
    if found != expected.digests {
        return Err(WrongBytes::new(&expected.digests.top, &found.top).into());
    }
    Ok(())
}
