//! Proposes changes of the replicated state in the background.
//!
//! A pull never waits for a commit. Without a quorum, proposals wait in a queue of limited size, and may become
//! outdated there. An old proposal with information from a source is applied only if the cluster has no newer
//! information. An old report of a lost blob is dropped, because the blob's replicas are counted again.
//!
//! If the proposal of a blob is lost, background replication proposes the blob again ([`Proposals::has_lost_blob`]). No
//! worker does that for a manifest, which would stay unrecorded until its next pull. So the proposal of a manifest is
//! retried for longer, while the disk is full or writes time out.

mod outdated;
mod pending_blobs;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::{Candidate, Command, CommitBlob, Outcome, PutManifest, ReadError, Rejected, TagRecord, view};
use oci::Digest;
use raft::{MetaHandle, WriteError};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::outdated::{Replayed, check_old, needs_check};
use self::pending_blobs::{NotQueued, PENDING_BLOBS_MAX, PendingBlob, PendingBlobs};
use crate::clock::now_ms;

/// Maximum number of queued proposals. It exceeds the limit for blobs, so that other proposals always find room.
const QUEUE_MAX: usize = PENDING_BLOBS_MAX + 1024;
/// Proposals written concurrently. The log combines them into one fsync.
const IN_FLIGHT_MAX: usize = 32;
/// Attempts with a quorum before a proposal is dropped.
const ATTEMPTS_MAX: u32 = 5;
/// Pause after a failed attempt.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Pause before the proposal of a manifest is queued again, because the log had no space or the last attempt timed out.
/// Five attempts that time out take 27 s. With this pause, the proposal is then older than 30 s (`OLD_AFTER_MS`), and
/// so is checked against newer information before it is written.
///
/// A proposal is queued again only until it is `REQUEUE_FOR_MS` old. That leaves enough time for an eviction, which
/// takes about a minute, to free space for the log.
const REQUEUE_AFTER: Duration = Duration::from_secs(4);
const REQUEUE_FOR_MS: u64 = 300_000;
/// Maximum number of manifests that wait at a time to be queued again.
const REQUEUED_MAX: usize = 256;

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
        // This cannot fail, because the method is called only once, when the node starts.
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

    /// Updates a command from the current state, as the queue does before each write. This is for a caller that writes
    /// the command itself. Returns `None` if the command refers to a replica that no longer exists.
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
        let is_manifest = matches!(command, Command::PutManifest(_));
        let is_candidate = matches!(command, Command::SetCandidate(_));
        for attempt in 1..=ATTEMPTS_MAX {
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
                // The candidate's manifest is proposed just before, and may be committed later.
                Ok(Outcome::Rejected(Rejected::UnknownManifest { .. } | Rejected::NotLinked)) if is_candidate => {
                    sleep(RETRY_AFTER).await;
                }
                Ok(Outcome::Rejected(reason)) => {
                    tracing::debug!(command = name, reason = %reason, "proposal rejected");
                    return;
                }
                Ok(_) => return,
                Err(error @ WriteError::NoRoom) if is_manifest => return self.requeue(proposal, &error),
                Err(error @ WriteError::TimedOut) if is_manifest && attempt == ATTEMPTS_MAX => {
                    return self.requeue(proposal, &error);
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

    /// Queues a proposal again after a pause. Meanwhile it blocks no other proposals. If it has become old by then, it
    /// is checked for outdated information like any other.
    fn requeue(&self, proposal: QueuedProposal, error: &WriteError) {
        let is_recent = now_ms().abs_diff(proposal.queued_at_ms) < REQUEUE_FOR_MS;
        let slot = Arc::clone(&self.requeue_slots).try_acquire_owned();
        let Some(slot) = slot.ok().filter(|_| is_recent) else {
            tracing::warn!(error = one_line(error), "manifest not recorded until its next pull");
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

    /// Updates a command from the current state, just before it is written. Returns `None` if the command refers to a
    /// replica that no longer exists.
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

    /// Whether `put` would overwrite a tag that the cluster already has with an answer from a mirror. That can happen
    /// if this node's state lagged when it asked the mirror, or if the source registry has answered since.
    async fn would_move_tag_to_mirror(&self, put: &PutManifest) -> Result<bool, ReadError> {
        let is_from_mirror = |of: &&Candidate| of.upstream_etag.as_deref() == Some(TagRecord::MIRROR_ETAG);
        let Some(candidate) = put.candidate_of.as_ref().filter(is_from_mirror) else {
            return Ok(false);
        };
        // Without an up-to-date state, assume that the cluster has the tag. If it does not, the next pull records it.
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
