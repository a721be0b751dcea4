//! Lets images expire at a steady pace, each after its registry has confirmed it.

use std::time::Duration;

use meta::{RemovalReason, UnusedImage, view};
use oci::ImageReference;
use tokio::time::Instant;

use super::{CHECKING_MAX, Collector};
use crate::images::gc::confirmations::Question;
use crate::images::gc::contents::only_copy;
use crate::worker::WorkerError;

/// At most this many images are checked in each [`INTERVAL`], so that 10,000 take about five minutes.
const BATCH: usize = 32;
const INTERVAL: Duration = Duration::from_secs(1);

/// The expired images that wait for their check.
#[derive(Debug, Default)]
pub(super) struct Expiring {
    own: Vec<UnusedImage>,
    /// Images whose CachedImages have expired.
    offered: Vec<ImageReference>,
    checked_at: Option<Instant>,
}

impl Expiring {
    pub(super) fn replace(&mut self, expired: Vec<UnusedImage>) {
        self.own = expired;
    }

    /// Whether all images of the last scan have been checked.
    pub(super) fn is_done(&self) -> bool {
        self.own.is_empty()
    }
}

impl Collector {
    /// Checks the next expired images. Deletes those that may go, or lets the controllers delete their CachedImages.
    pub(super) async fn expire_some(&mut self) -> Result<(), WorkerError> {
        self.queue_offered()?;
        let Expiring {
            own,
            offered,
            checked_at,
        } = &mut self.expiring;
        if own.len() + offered.len() == 0 || checked_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return Ok(());
        }
        *checked_at = Some(Instant::now());
        let n_images = if self.confirmations.is_required() {
            BATCH
        } else {
            usize::MAX
        };
        let mut own = own.split_off(own.len().saturating_sub(n_images));
        let offered = offered.split_off(offered.len().saturating_sub(n_images - own.len()));
        let images = own.iter().map(|image| &image.reference).chain(&offered);
        let questions = images.cloned().map(Question::Deletion).collect();
        self.confirmations.ask(questions, Instant::now() + CHECKING_MAX).await?;
        for image in offered.iter().filter(|image| self.confirmations.may_go(image)) {
            self.requests
                .offers()
                .approve(image, RemovalReason::Expired, Instant::now());
        }
        own.retain(|image| self.confirmations.may_go(&image.reference));
        self.delete(own).await
    }

    /// Takes the expired images of the controllers' latest offer.
    fn queue_offered(&mut self) -> Result<(), WorkerError> {
        let Some(expired) = self.requests.offers().take_expired() else {
            return Ok(());
        };
        let state = self.metadata.local();
        self.expiring.offered.clear();
        for image in expired {
            // A pin keeps the image, also without this CachedImage.
            if view::desired(&state, &image)?.is_some_and(|desired| desired.retain) {
                self.requests
                    .offers()
                    .approve(&image, RemovalReason::Expired, Instant::now());
            } else if !self.confirmations.is_required()
                || (!self.confirmations.must_wait(&image) && only_copy(&state, &image)?.is_none())
            {
                self.expiring.offered.push(image);
            }
        }
        Ok(())
    }
}
