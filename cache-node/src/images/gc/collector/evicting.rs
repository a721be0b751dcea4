//! Evicts images: plans, asks the registries about the plan, and plans again until they have confirmed all of it.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::time::Duration;

use futures::future::join_all;
use meta::{Command, EarlierVersion, ReleaseVersions, RemovalReason, USAGE_AT_ONCE_MAX};
use oci::{Digest, ImageReference};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{CHECKING_MAX, Collector, URGENT_GC_RUNS};
use crate::images::gc::answers::Answer;
use crate::images::gc::candidates::{CANDIDATES_MAX, Candidate, Lineup, Rank};
use crate::images::gc::confirmations::Question;
use crate::images::gc::eviction::{EvictionRequest, Plan, Planner};
use crate::peers::Ordinal;
use crate::worker::WorkerError;

/// How long nodes go on reporting a blob that they have refused.
const REFUSED_FOR: Duration = Duration::from_hours(1);

impl Collector {
    /// Evicts images for the nodes that are `short` of space. Returns `false` if no image can be evicted.
    pub(super) async fn evict(
        &mut self,
        short: &[(Ordinal, EvictionRequest)],
        mut lineup: Lineup,
    ) -> Result<bool, WorkerError> {
        let (deadline, mut unavailable) = (Instant::now() + CHECKING_MAX, BTreeSet::new());
        // Further replaceable images may follow those of the lineup.
        let has_more = lineup.replaceable.len() == CANDIDATES_MAX;
        while Instant::now() < deadline {
            lineup
                .replaceable
                .retain(|one| one.rank == Rank::Removed || !self.confirmations.must_wait(&one.subject()));
            lineup
                .only_copies
                .retain(|one| self.confirmations.answer(&one.subject()) != Some(Answer::None));
            if has_more || !self.may_evict_only_copies() {
                lineup.only_copies.clear();
            }
            let Plan {
                victims,
                awaited,
                rejected_blob_bytes,
            } = self.plan(short, &lineup, &unavailable).await?;
            if rejected_blob_bytes > 0 && rejected_blob_bytes >= self.rejected_blob_bytes() {
                self.rejected_blob = Some((rejected_blob_bytes, Instant::now()));
            }
            if victims.is_empty() {
                return Ok(has_more && lineup.replaceable.len() < CANDIDATES_MAX);
            }
            let unasked = victims.iter().filter(|one| one.rank != Rank::Removed);
            let mut open: Vec<_> = awaited.iter().cloned().chain(unasked.map(Candidate::subject)).collect();
            open.retain(|image| self.confirmations.answer(image).is_none());
            let is_settled = open.is_empty() && self.are_confirmed(&victims);
            self.confirmations
                .ask(open.into_iter().map(Question::Deletion).collect(), deadline)
                .await?;
            let n_unavailable = unavailable.len();
            let is_unavailable = |image: &_| self.confirmations.answer(image) != Some(Answer::Confirmed);
            unavailable.extend(awaited.into_iter().filter(is_unavailable));
            if is_settled && unavailable.len() == n_unavailable {
                let checks = short.iter().map(|(node, request)| self.recheck(*node, request));
                if !join_all(checks).await.contains(&false) {
                    self.confirmations.answers.void_confirmations();
                    self.take(victims).await?;
                }
                break;
            }
        }
        Ok(true)
    }

    /// Returns whether a node's request still holds, and otherwise discards it. The request may be half a minute old,
    /// and another program's file may be gone by now. Nodes before version 0.3.0 do not report their free space.
    async fn recheck(&self, node: Ordinal, request: &EvictionRequest) -> bool {
        let free_bytes = if node == self.peers.view().own() {
            Ok(self.blobs.spare_bytes().await)
        } else {
            let reply = self.peers.blobs_and_spare_bytes(node, &[]).await;
            reply.map(|(_, bytes)| bytes)
        };
        let holds = free_bytes.is_ok_and(|bytes| bytes.is_none_or(|bytes| bytes <= request.free_bytes));
        if !holds {
            self.requests.discard(node);
        }
        holds
    }

    /// Returns the size of the largest blob of an image that has lately got no space.
    fn rejected_blob_bytes(&self) -> u64 {
        let recent = self.rejected_blob.filter(|(_, at)| at.elapsed() < REFUSED_FOR);
        recent.map_or(0, |(bytes, _)| bytes)
    }

    fn are_confirmed(&self, victims: &[Candidate]) -> bool {
        let needs_no_check = |one: &Candidate| matches!(one.rank, Rank::Removed | Rank::OnlyCopy);
        victims
            .iter()
            .all(|one| needs_no_check(one) || self.confirmations.may_go(&one.subject()))
    }

    /// Plans off the threads that serve pulls.
    async fn plan(
        &self,
        short: &[(Ordinal, EvictionRequest)],
        lineup: &Lineup,
        unavailable: &BTreeSet<ImageReference>,
    ) -> Result<Plan, WorkerError> {
        let (state, peers) = (self.metadata.local(), self.peers.view());
        let (short, lineup, unavailable) = (short.to_vec(), lineup.clone(), unavailable.clone());
        let rejected_blob_bytes = self.rejected_blob_bytes();
        let planned = spawn_blocking(move || {
            let planner = Planner {
                state: &state,
                requests: &short,
                replica_nodes: &|blob: &Digest| peers.current_replicas(blob),
                lineup: &lineup,
                unavailable: &unavailable,
                rejected_blob_bytes,
            };
            planner.plan()
        });
        match planned.await {
            Ok(plan) => Ok(plan?),
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(error) => Err(WorkerError::Other(error.into())),
        }
    }

    /// Deletes the victims, or lets the controllers delete their CachedImages.
    async fn take(&mut self, victims: Vec<Candidate>) -> Result<(), WorkerError> {
        let (mut images, mut versions) = (Vec::new(), Vec::new());
        for Candidate {
            image,
            version,
            is_offered,
            ..
        } in victims
        {
            match version {
                Some(digest) => versions.push(EarlierVersion {
                    tag: image.reference,
                    digest,
                }),
                None if is_offered => {
                    self.requests
                        .offers()
                        .approve(&image.reference, RemovalReason::Evicted, Instant::now())
                }
                None => images.push(image),
            }
        }
        if images.is_empty() && versions.is_empty() {
            return Ok(());
        }
        for part in versions.chunks(USAGE_AT_ONCE_MAX) {
            let versions = part.to_vec();
            self.metadata
                .write(Command::ReleaseVersions(ReleaseVersions { versions }))
                .await?
                .accepted()?;
            for EarlierVersion { tag, digest } in part {
                tracing::info!(image = %tag, %digest, "earlier version evicted");
            }
        }
        if images.is_empty() {
            self.n_urgent = URGENT_GC_RUNS;
            self.collect_all(Vec::new()).await?;
        }
        self.delete(images).await?;
        self.requests.note_eviction();
        Ok(())
    }
}
