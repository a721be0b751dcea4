//! Proposes changes of the replicated state in the background.
//!
//! A pull never waits for a commit. Without a quorum, proposals wait in a queue of limited size. An old proposal with
//! information from a source is applied only if the cluster has no newer information. An old report of a lost blob is
//! dropped, because the blob's replicas are counted again.
//!
//! If a proposal is lost, background replication proposes the blob again ([`Proposals::has_lost_blob`]), and the next
//! pull proposes the manifest again. Only the proposal of a manifest waits for free disk space, since images may be
//! evicted for its blobs.

mod pending_blobs;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::{Candidate, Command, CommitBlob, Outcome, PutManifest, ReadError, Rejected, TagRecord, view};
use oci::{Digest, Repository, Tag};
use raft::{MetaHandle, WriteError};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::pending_blobs::{NotQueued, PENDING_BLOBS_MAX, PendingBlob, PendingBlobs};
use crate::clock::now_ms;

/// Limit of queued proposals. Blobs cannot take all of it.
const QUEUE_MAX: usize = PENDING_BLOBS_MAX + 1024;
/// Proposals written concurrently. The log combines them into one fsync.
const IN_FLIGHT_MAX: usize = 32;
/// Attempts with a quorum before a proposal is dropped.
const ATTEMPTS_MAX: u32 = 5;
/// Pause after a failed attempt.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// If the log has no space for a manifest, its proposal is queued again after this pause, until it is `REQUEUE_FOR_MS`
/// old. Evictions take a minute.
const REQUEUE_AFTER: Duration = Duration::from_secs(2);
const REQUEUE_FOR_MS: u64 = 300_000;
/// Maximum number of manifests that wait at a time to be queued again.
const REQUEUED_MAX: usize = 256;
/// After this time, other nodes may have newer information from the source.
const OLD_AFTER_MS: u64 = 30_000;

/// The replicas on this disk, some of which may be about to be deleted.
#[async_trait]
pub(crate) trait StoredReplicas: Send + Sync {
    /// Protects the replica of this blob from deletion, because a record will name it. Returns whether the replica
    /// exists.
    async fn claim(&self, digest: &Digest) -> bool;

    /// Notes that a client reads the replica of a blob.
    fn note_read(&self, digest: &Digest);
}

/// The queue of proposals. Clones share it.
#[derive(Clone)]
pub(crate) struct Proposals {
    writer: Writer,
    pending_blobs: PendingBlobs,
}

/// Writes proposals to the log. Clones share their state.
#[derive(Clone)]
struct Writer {
    metadata: MetaHandle,
    queue: mpsc::Sender<QueuedProposal>,
    requeue_slots: Arc<Semaphore>,
    tasks: TaskSet,
    stop: CancellationToken,
    has_lost_blob: Arc<AtomicBool>,
    copies: Arc<OnceLock<Arc<dyn StoredReplicas>>>,
}

/// A proposal, and the time when it was queued.
struct QueuedProposal {
    command: Command,
    queued_at_ms: u64,
    _pending: Option<PendingBlob>,
}

impl Proposals {
    /// Starts writing proposals in `tasks`.
    pub(crate) fn start(metadata: MetaHandle, tasks: &TaskSet) -> Self {
        let (queue, mut proposals) = mpsc::channel::<QueuedProposal>(QUEUE_MAX);
        let own = Writer {
            metadata,
            queue,
            requeue_slots: Arc::new(Semaphore::new(REQUEUED_MAX)),
            tasks: tasks.clone(),
            stop: tasks.stop_token(),
            has_lost_blob: Arc::default(),
            copies: Arc::default(),
        };
        let writer = own.clone();
        tasks.spawn("proposals", async move {
            let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
            let mut replayed = Replayed::default();
            loop {
                let proposal = tokio::select! {
                    () = writer.stop.cancelled() => return,
                    proposal = proposals.recv() => proposal,
                };
                if !writer.has_quorum().await {
                    return;
                }
                let (Some(proposal), Ok(permit)) = (proposal, Arc::clone(&permits).acquire_owned().await) else {
                    return;
                };
                if needs_check(&proposal, &mut replayed, now_ms()) {
                    // Old proposals are written one at a time: if a tag had two manifests, the later manifest must
                    // become its candidate.
                    let queued_at_ms = proposal.queued_at_ms;
                    if let Some(command) = check_old(&writer.metadata, proposal, &mut replayed).await {
                        writer
                            .write(QueuedProposal {
                                command,
                                queued_at_ms,
                                _pending: None,
                            })
                            .await;
                    }
                    continue;
                }
                let own = writer.clone();
                writer.tasks.spawn_request(async move {
                    let _permit = permit;
                    own.write(proposal).await;
                });
            }
        });
        Self {
            writer: own,
            pending_blobs: PendingBlobs::default(),
        }
    }

    /// Sets the replicas that proposals of blobs refer to. Must be called before the first such proposal.
    pub(crate) fn set_replicas(&self, copies: Arc<dyn StoredReplicas>) {
        // It is called once, when the node starts.
        self.writer.copies.set(copies).ok();
    }

    /// Whether the cluster has a quorum, so that proposals are committed soon.
    pub(crate) fn has_quorum(&self) -> bool {
        self.writer.metadata.status().borrow().has_quorum
    }

    /// Whether the proposal of a stored blob was lost and the cluster has a quorum now. Returning `true` resets the
    /// flag.
    pub(crate) fn has_lost_blob(&self) -> bool {
        self.has_quorum() && self.writer.has_lost_blob.swap(false, Ordering::Relaxed)
    }

    /// Completes a command as the queue would, for a caller that writes it itself. Returns `None` if its replica is gone.
    pub(crate) async fn prepared(&self, command: &Command) -> Result<Option<Command>, ReadError> {
        self.writer.prepared(command).await
    }

    /// Queues a proposal, unless it repeats the pending proposal of a blob. Returns `false` if the queue is full.
    pub(crate) fn propose(&self, command: Command) -> bool {
        match (self.pending_blobs.add(&command), self.writer.queue.try_reserve()) {
            (Ok(pending), Ok(slot)) => slot.send(QueuedProposal {
                command,
                queued_at_ms: now_ms(),
                _pending: pending,
            }),
            (Err(NotQueued::Duplicate), _) => {}
            (Err(NotQueued::Full), _) | (_, Err(_)) => {
                tracing::warn!(
                    command = command.name(),
                    "proposal queue full, left to the background workers"
                );
                self.writer.note_lost(&command);
                return false;
            }
        }
        true
    }
}

impl Writer {
    /// Writes a proposal, with a few attempts.
    async fn write(&self, proposal: QueuedProposal) {
        let command = &proposal.command;
        let name = command.name();
        for _ in 0..ATTEMPTS_MAX {
            if !self.has_quorum().await {
                return;
            }
            let command = match self.prepared(command).await {
                Ok(Some(command)) => command,
                Ok(None) => {
                    tracing::debug!(command = name, "proposal dropped, the replica is gone");
                    return;
                }
                Err(error) => {
                    tracing::error!(error = one_line(&error), "replicated state unreadable");
                    return;
                }
            };
            match self.metadata.write(command).await {
                // This node may not have applied the last GC run yet.
                Ok(Outcome::Rejected(Rejected::CollectedSince { .. })) => sleep(RETRY_AFTER).await,
                Ok(Outcome::Rejected(reason)) => {
                    tracing::debug!(command = name, reason = %reason, "proposal rejected");
                    return;
                }
                Ok(_) => return,
                Err(WriteError::NoRoom) if matches!(proposal.command, Command::PutManifest(_)) => {
                    return self.requeue(proposal);
                }
                Err(error) => {
                    tracing::debug!(command = name, error = one_line(&error), "proposal failed");
                    sleep(RETRY_AFTER).await;
                }
            }
        }
        tracing::warn!(command = name, "proposal not committed, left to the background workers");
        self.note_lost(command);
    }

    /// Queues a proposal again after a pause, so that it blocks no other proposals, and is checked like any old
    /// proposal.
    fn requeue(&self, proposal: QueuedProposal) {
        let is_recent = now_ms().abs_diff(proposal.queued_at_ms) < REQUEUE_FOR_MS;
        let slot = Arc::clone(&self.requeue_slots).try_acquire_owned();
        let Some(slot) = slot.ok().filter(|_| is_recent) else {
            tracing::warn!("manifest not recorded, the disks are full");
            return;
        };
        let (queue, stop) = (self.queue.clone(), self.stop.clone());
        self.tasks.spawn_request(async move {
            let _slot = slot;
            if stop.run_until_cancelled(sleep(REQUEUE_AFTER)).await.is_some() {
                queue.try_send(proposal).ok();
            }
        });
    }

    /// Completes a command from the current state. Returns `None` if it refers to a replica that no longer exists.
    async fn prepared(&self, command: &Command) -> Result<Option<Command>, ReadError> {
        if let Command::PutManifest(put) = command
            && self.would_move_tag_to_mirror(put).await?
        {
            let put = PutManifest {
                candidate_of: None,
                ..put.clone()
            };
            return Ok(Some(Command::PutManifest(put)));
        }
        let (Command::CommitBlob(commit), Some(copies)) = (command, self.copies.get()) else {
            return Ok(Some(command.clone()));
        };
        // Read the last GC run before claiming the replica, because the replica may be deleted after a later GC run.
        let collection = view::last_collection(&self.metadata.local())?;
        let is_stored = copies.claim(&commit.digest).await;
        Ok(is_stored.then(|| {
            Command::CommitBlob(CommitBlob {
                collection,
                ..commit.clone()
            })
        }))
    }

    /// Whether `put` has a mirror's answer for a tag that the cluster has. This node may have lagged, or the source may
    /// have answered since.
    async fn would_move_tag_to_mirror(&self, put: &PutManifest) -> Result<bool, ReadError> {
        let is_from_mirror = |of: &&Candidate| of.upstream_etag.as_deref() == Some(TagRecord::MIRROR_ETAG);
        let Some(candidate) = put.candidate_of.as_ref().filter(is_from_mirror) else {
            return Ok(false);
        };
        // If this node cannot know, the next pull records the tag.
        if self.metadata.linearizable().await.is_err() {
            return Ok(true);
        }
        let state = self.metadata.local();
        let Some(id) = view::repository_id(&state, &put.repository)? else {
            return Ok(false);
        };
        Ok(view::tag(&state, id, &candidate.tag)?.is_some_and(|record| record.image_to_serve().is_some()))
    }

    /// Waits until there is a quorum. Returns `false` if the process stops before.
    async fn has_quorum(&self) -> bool {
        let mut status = self.metadata.status();
        if status.borrow().has_quorum {
            return true;
        }
        let quorum = self
            .stop
            .run_until_cancelled(status.wait_for(|status| status.has_quorum));
        quorum.await.is_some_and(|result| result.is_ok())
    }

    fn note_lost(&self, command: &Command) {
        if matches!(command, Command::CommitBlob(_)) {
            self.has_lost_blob.store(true, Ordering::Relaxed);
        }
    }
}

/// The candidates from old proposals that were just replayed, by tag. The state records them with the time of the
/// replay.
type Replayed = HashMap<(Repository, Tag), Digest>;

/// Whether the state may have newer information than a proposal. The first proposal that is not old ends the replay.
fn needs_check(proposal: &QueuedProposal, replayed: &mut Replayed, now_ms: u64) -> bool {
    let is_old = now_ms.saturating_sub(proposal.queued_at_ms) > OLD_AFTER_MS;
    if !is_old {
        replayed.clear();
    }
    is_old && may_be_outdated(&proposal.command)
}

/// Whether a proposal contains information from a source or about replicas, which may have changed since.
fn may_be_outdated(command: &Command) -> bool {
    match command {
        Command::PutManifest(put) => put.candidate_of.is_some(),
        Command::SetVisibility(_) | Command::MarkGrants(_) | Command::NoteOnlyCopy(_) | Command::MarkLost(_) => true,
        _ => false,
    }
}

/// Returns the part of an old proposal that is still valid.
async fn check_old(metadata: &MetaHandle, proposal: QueuedProposal, replayed: &mut Replayed) -> Option<Command> {
    if let Err(error) = metadata.linearizable().await {
        tracing::debug!(error = one_line(&error), "old proposal checked against a stale state");
    }
    without_outdated(proposal, replayed, |repository, tag| {
        view::tag_by_name(&metadata.local(), repository, tag).ok().flatten()
    })
}

/// Removes outdated information from an old proposal. A manifest is always recorded, but not as the candidate of a tag
/// that was checked since. Changes of visibility, grants and only copies are dropped, because the next pull checks them
/// again. Reports of lost blobs are dropped too, because other nodes may have returned with their replicas.
fn without_outdated(
    proposal: QueuedProposal,
    replayed: &mut Replayed,
    tag: impl Fn(&Repository, &Tag) -> Option<TagRecord>,
) -> Option<Command> {
    match proposal.command {
        Command::SetVisibility(_) | Command::MarkGrants(_) | Command::NoteOnlyCopy(_) | Command::MarkLost(_) => None,
        Command::PutManifest(mut put) => {
            let candidate = put.candidate_of.take();
            put.candidate_of = candidate.filter(|candidate| {
                let key = (put.repository.clone(), candidate.tag.clone());
                let is_newest = tag(&key.0, &key.1).is_none_or(|record| {
                    let newest = record.candidate.as_ref().or(record.serving.as_ref());
                    let is_replayed = newest.is_some() && replayed.get(&key) == newest;
                    is_replayed || record.checked_before(now_ms()) <= proposal.queued_at_ms
                });
                if is_newest {
                    replayed.insert(key, put.digest.clone());
                }
                is_newest
            });
            Some(Command::PutManifest(put))
        }
        command => Some(command),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meta::{ManifestContent, MarkLost, SetVisibility};

    #[test]
    fn old_candidate_is_dropped_if_the_tag_was_checked_since() {
        let repository: Repository = "reg.test/app".parse().unwrap();
        let candidate = Candidate {
            tag: "latest".parse().unwrap(),
            upstream_etag: None,
        };
        let put = PutManifest {
            repository: repository.clone(),
            digest: Digest::sha256(b"{}"),
            media_type: "application/vnd.oci.image.manifest.v1+json".parse().unwrap(),
            content: ManifestContent::Inline { bytes: b"{}".to_vec() },
            candidate_of: Some(candidate),
        };
        let proposal = |command| QueuedProposal {
            command,
            queued_at_ms: 10,
            _pending: None,
        };
        for (checked_at_ms, expected) in [(None, true), (Some(9), true), (Some(11), false)] {
            let record = checked_at_ms.map(|checked_at_ms| TagRecord {
                checked_at_ms,
                ..TagRecord::default()
            });
            let command = proposal(Command::PutManifest(put.clone()));
            let left = without_outdated(command, &mut Replayed::default(), |_, _| record.clone());
            let Some(Command::PutManifest(left)) = left else {
                panic!("the manifest is kept")
            };
            assert_eq!(left.candidate_of.is_some(), expected, "{checked_at_ms:?}");
        }
        let public = true;
        let visible = Command::SetVisibility(SetVisibility { repository, public });
        let lost = Command::MarkLost(MarkLost {
            digest: Digest::sha256(b"layer"),
            generation: "1-1-1-1".parse().unwrap(),
        });
        for command in [visible, lost] {
            assert!(may_be_outdated(&command));
            let left = without_outdated(proposal(command), &mut Replayed::default(), |_, _| None);
            assert!(left.is_none());
        }
    }

    #[test]
    fn last_manifest_of_a_tag_during_an_outage_becomes_its_candidate() {
        let put = |content: &[u8]| PutManifest {
            repository: "reg.test/app".parse().unwrap(),
            digest: Digest::sha256(content),
            media_type: "application/vnd.oci.image.manifest.v1+json".parse().unwrap(),
            content: ManifestContent::Inline {
                bytes: content.to_vec(),
            },
            candidate_of: Some(Candidate {
                tag: "latest".parse().unwrap(),
                upstream_etag: None,
            }),
        };
        let blob = Command::CommitBlob(CommitBlob {
            digest: Digest::sha256(b"layer"),
            size: 5,
            generation: "1-1-1-1".parse().unwrap(),
            repository: "reg.test/app".parse().unwrap(),
            collection: None,
        });
        let (now_ms, mut replayed, mut record) = (OLD_AFTER_MS + 100, Replayed::default(), None);
        for command in [
            Command::PutManifest(put(b"first")),
            blob,
            Command::PutManifest(put(b"last")),
        ] {
            let proposal = QueuedProposal {
                command,
                queued_at_ms: 10,
                _pending: None,
            };
            if !needs_check(&proposal, &mut replayed, now_ms) {
                continue;
            }
            let left = without_outdated(proposal, &mut replayed, |_, _| record.clone());
            let Some(Command::PutManifest(left)) = left else {
                panic!("the manifest is kept")
            };
            assert!(left.candidate_of.is_some());
            // The state sets the time of the commit.
            record = Some(TagRecord {
                checked_at_ms: now_ms,
                serving: Some(left.digest),
                ..TagRecord::default()
            });
        }
        // Another node has newer information.
        record = record.map(|record| TagRecord {
            serving: Some(Digest::sha256(b"from another node")),
            ..record
        });
        let proposal = QueuedProposal {
            command: Command::PutManifest(put(b"first")),
            queued_at_ms: 10,
            _pending: None,
        };
        let left = without_outdated(proposal, &mut replayed, |_, _| record.clone());
        assert!(matches!(left, Some(Command::PutManifest(left)) if left.candidate_of.is_none()));
    }
}
