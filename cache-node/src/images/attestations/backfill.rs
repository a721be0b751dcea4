//! Fetches the attestations that cached images lack, because an attempt has failed or because the image was cached by
//! version 0.3.0, which did not fetch attestations in advance.
//!
//! Each node looks after the indexes that it owns, one at a time and at the pace of routine work. It scans them daily,
//! and within an hour after the attempt for a new image has failed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meta::{ReadError, view};
use oci::{Digest, Repository};
use tokio::task::yield_now;
use tokio::time::Instant;
use upstream::Work;

use super::Attestations;
use crate::worker::{Next, Worker, WorkerError};

/// The pause before the first scan, in which the node learns which peers are up.
const FIRST_SCAN_AFTER: Duration = Duration::from_secs(15);
const SCAN_INTERVAL: Duration = Duration::from_hours(24);
const PAGE: usize = 100;

pub(crate) struct Backfill {
    attestations: Arc<Attestations>,
    /// `None` before the first step.
    next_scan_at: Option<Instant>,
}

impl Worker for Backfill {
    const NAME: &'static str = "attestations";
    const INTERVAL: Duration = Duration::from_hours(1);
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let Some(next_scan_at) = self.next_scan_at else {
            self.next_scan_at = Some(Instant::now());
            return Ok(Next::After(FIRST_SCAN_AFTER));
        };
        let should_retry = self.attestations.attempts.should_retry.swap(false, Ordering::Relaxed);
        if should_retry || next_scan_at <= Instant::now() {
            self.scan().await?;
            self.next_scan_at = Some(Instant::now() + SCAN_INTERVAL);
        }
        Ok(Next::Interval)
    }
}

impl Backfill {
    pub(crate) fn new(attestations: Arc<Attestations>) -> Self {
        Self {
            attestations,
            next_scan_at: None,
        }
    }

    async fn scan(&self) -> Result<(), ReadError> {
        let metadata = &self.attestations.metadata;
        let (mut tags, mut digests) = (None, None);
        loop {
            let page = view::list_images(&metadata.local(), tags.as_ref(), PAGE)?;
            let Some(last) = page.last() else { break };
            tags = Some(last.cursor.clone());
            for image in &page {
                self.complete(&image.repository, image.record.serving.as_ref()).await;
            }
        }
        loop {
            let page = view::list_digest_images(&metadata.local(), digests.as_ref(), PAGE)?;
            for (image, _) in &page.images {
                self.complete(&image.repository, image.digest.as_ref()).await;
            }
            let Some(next) = page.next else { return Ok(()) };
            digests = Some(next);
        }
    }

    async fn complete(&self, repository: &Repository, index: Option<&Digest>) {
        let attestations = &self.attestations;
        if let Some(index) = index
            && attestations.peers.view().may_own(index.as_str())
            && !attestations.sources.client().is_offline(&repository.host)
        {
            for (_, attestation) in attestations.lacking(repository, index).await.unwrap_or_default() {
                attestations.fetch(repository, &attestation, Work::Routine).await;
            }
        }
        yield_now().await;
    }
}
