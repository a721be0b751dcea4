//! Reports one download to the cache node that tracks its swarm, and keeps its offer for as long as children may come.
//!
//! It runs in a task of its own, because a download whose runtime has paused must still report.

use std::sync::Arc;
use std::time::Duration;

use node_client::NodeClient;
use oci::{Digest, Repository};
use proto::swarm::{
    Assignment, Event, HASHES_MAX, Join, OFFERED_FOR, PEER_TIMEOUT, REPORT_INTERVAL, REPORT_PATH, Report,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::download::Download;
use super::offers::Offer;
use crate::backend::Ordinal;
use crate::cache_nodes::CacheNodes;

/// Maximum size of an assignment, in which each hash takes 67 bytes.
const ASSIGNMENT_BYTES_MAX: usize = 128 * HASHES_MAX;

pub(super) struct Reporter {
    pub(super) repository: Repository,
    pub(super) digest: Digest,
    pub(super) join: Join,
    pub(super) download: watch::Sender<Download>,
    pub(super) client: NodeClient,
    /// The cache nodes, the current tracker first. All members of a swarm have the same order, so they all turn to the
    /// same node if their tracker fails.
    pub(super) trackers: Vec<Ordinal>,
    pub(super) cache_nodes: Arc<CacheNodes>,
}

impl Reporter {
    pub(super) async fn run(mut self, offer: Option<Offer>, size_bytes: u64) {
        let opening = async {
            if let Some(offer) = &offer {
                offer.open(size_bytes).await;
            }
            std::future::pending().await
        };
        let reporting = async {
            let end = self.report_until_end(offer.as_ref()).await;
            // The offer lasts longer than the pull. The login of a mirror request must not, so the reporter that holds
            // it is dropped first.
            drop(self);
            if end == Event::Finished && offer.is_some() {
                sleep(OFFERED_FOR + PEER_TIMEOUT).await;
            }
        };
        tokio::select! {
            () = opening => {}
            () = reporting => {}
        }
    }

    async fn report_until_end(&mut self, offer: Option<&Offer>) -> Event {
        let mut changes = self.download.subscribe();
        let mut ask_again = Some(Duration::ZERO);
        loop {
            match ask_again {
                Some(ask_again) => until_due(&mut changes, ask_again).await,
                None => sleep(REPORT_INTERVAL).await,
            }
            let report = self.report(offer);
            let assignment = self.send(&report).await;
            if let Some(end @ (Event::Finished | Event::Left)) = report.progress.event {
                return end;
            }
            if assignment.is_none() {
                self.download.send_modify(Download::lose_tracker);
            }
            ask_again = assignment.map(|assignment| {
                let assign =
                    |download: &mut Download| download.assign(&assignment, &report.progress, report.hashes_from);
                self.download.send_modify(assign);
                Duration::from_millis(assignment.ask_again_ms)
            });
        }
    }

    fn report(&self, offer: Option<&Offer>) -> Report {
        let mut report = Report {
            repository: self.repository.to_string(),
            digest: self.digest.to_string(),
            member: Join {
                address: self.join.address.filter(|_| offer.is_some_and(Offer::stands)),
                ..self.join.clone()
            },
            progress: Default::default(),
            peer_bytes: 0,
            hashes_from: None,
        };
        self.download.send_if_modified(|download| {
            report.progress = download.progress(Instant::now());
            (report.peer_bytes, report.hashes_from) = (download.peer_bytes(), download.hashes_from());
            false
        });
        report
    }

    /// Sends a report to one cache node after the other, until one takes it.
    async fn send(&mut self, report: &Report) -> Option<Assignment> {
        for _ in 0..self.trackers.len() {
            if let Some(assignment) = self.send_to(self.trackers[0], report).await {
                return Some(assignment);
            }
            self.trackers.rotate_left(1);
        }
        None
    }

    async fn send_to(&self, node: Ordinal, report: &Report) -> Option<Assignment> {
        let (url, body) = (self.cache_nodes.url(node)?, serde_json::to_vec(report).ok()?);
        let sent = self
            .client
            .post_document((&url, REPORT_PATH), body.into(), ASSIGNMENT_BYTES_MAX, REPORT_INTERVAL);
        let log = |error: &_| {
            tracing::debug!(
                node,
                error = error as &dyn std::error::Error,
                "report to a swarm failed"
            )
        };
        serde_json::from_slice(&sent.await.inspect_err(log).ok()?).ok()
    }
}

/// Waits until the next report is due.
async fn until_due(changes: &mut watch::Receiver<Download>, ask_again: Duration) {
    let mut of_hashes = changes.clone();
    let lacks_hashes = async {
        sleep(ask_again).await;
        of_hashes.wait_for(Download::lacks_hashes).await.is_ok()
    };
    tokio::select! {
        _ = async { changes.wait_for(Download::has_news).await.is_ok() } => {}
        _ = lacks_hashes => {}
        () = sleep(REPORT_INTERVAL) => {}
    }
}
