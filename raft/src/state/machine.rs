//! openraft's state machine: `meta::apply` on a [`StateStore`].

mod applied;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use daemon::kill_point;
use futures::{Stream, StreamExt};
use meta::{Envelope, Overlay, StateHash};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use crate::disk::health::LogDisk;
use crate::environment::runtime::Runtime;
use crate::snapshot::{Manifest, Snapshot};
use crate::state::changes::{ChangeFeed, Changes};
use crate::state::store::StateStore;
use crate::types::{Entry, LogId, Payload, Reply, SnapshotMeta, StoredMembership, TypeConfig};
pub(crate) use applied::{AppliedCell, AppliedState};

/// Maximum number of entries that share one commit of the state store. Bounds the memory that a commit takes.
const APPLY_BATCH_LEN: usize = 256;

/// openraft's form of our snapshots.
pub(crate) type RaftSnapshot = openraft::Snapshot<crate::types::CommittedLeaderId, crate::types::Membership, Snapshot>;

/// The replicated state of this node. Clones share it; only openraft's clone applies entries.
pub(crate) struct StateMachine<S> {
    shared: Arc<Shared<S>>,
}

struct Shared<S> {
    store: S,
    applied: AppliedCell,
    changes: Arc<ChangeFeed>,
    disk: LogDisk,
}

impl<S> Clone for StateMachine<S> {
    fn clone(&self) -> Self {
        StateMachine {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<S: StateStore> StateMachine<S> {
    /// Reads the applied record of the state store.
    pub(crate) fn open(store: S, disk: LogDisk) -> io::Result<Self> {
        let applied = match store.applied()? {
            Some(record) => AppliedState::decode(record)?,
            None => AppliedState::default(),
        };
        Ok(StateMachine {
            shared: Arc::new(Shared {
                store,
                applied: AppliedCell::new(applied),
                changes: Arc::default(),
                disk,
            }),
        })
    }

    pub(crate) fn store(&self) -> &S {
        &self.shared.store
    }

    /// Returns a watch on the index of the last applied entry: 0 before the first, updated after each commit.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.watch()
    }

    /// Returns the feed of the records that were changed. It is updated before [`watch_applied`](Self::watch_applied).
    pub(crate) fn changes(&self) -> Arc<ChangeFeed> {
        Arc::clone(&self.shared.changes)
    }

    /// Returns the index of the last applied entry, and the hash of the state after it.
    pub(crate) fn state_hash(&self) -> (u64, StateHash) {
        let applied = self.shared.applied.get();
        (applied.index(), applied.hash)
    }

    /// Returns the hash of the state right after entry `index`; `None` if that entry is not applied yet, or was long
    /// ago.
    pub(crate) fn state_hash_at(&self, index: u64) -> Option<StateHash> {
        self.shared.applied.hash_at(index)
    }

    async fn offload<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared<S>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let shared = Arc::clone(&self.shared);
        if !S::BLOCKING {
            return work(&shared);
        }
        tokio::task::spawn_blocking(move || work(&shared).inspect_err(|_| shared.store.note_failure()))
            .await
            .map_err(io::Error::other)?
    }
}

impl<S: StateStore> Shared<S> {
    fn apply(&self, entries: Vec<Entry>) -> io::Result<Vec<Reply>> {
        let mut applied = self.applied.get();
        let mut state = Overlay::new(self.store.latest());
        let mut replies = Vec::with_capacity(entries.len());
        let mut hashes = Vec::with_capacity(entries.len());
        for entry in entries {
            applied.last = Some(entry.log_id);
            let reply = match entry.payload {
                Payload::Blank => Reply::default(),
                Payload::Normal(proposal) => Reply(apply_command(&mut state, &mut applied.hash, &proposal.0)?),
                Payload::Membership(membership) => {
                    kill_point!("joint-members" if membership.get_joint_config().len() > 1);
                    applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Reply::default()
                }
            };
            hashes.push((entry.log_id.index, applied.hash));
            replies.push(reply);
        }
        let mutations = state.into_mutations();
        let changes = self.changes.changes_of(&mutations);
        let work = self.disk.begin("apply entries");
        self.store.commit(mutations, applied.encode())?;
        drop(work);
        self.changes.publish(&changes);
        self.applied.advance(applied, hashes);
        Ok(replies)
    }

    fn install(&self, snapshot: &Snapshot) -> io::Result<()> {
        self.store.install(snapshot)?;
        let record = self.store.applied()?.ok_or(io::ErrorKind::InvalidData)?;
        let applied = AppliedState::decode(record)?;
        let hashes = vec![(applied.index(), applied.hash)];
        self.changes.publish(&Changes::Everything);
        self.applied.advance(applied, hashes);
        Ok(())
    }

    fn manifest(&self) -> Manifest {
        Manifest::of(self.applied.get().to_record())
    }
}

/// Applies one command to `state` and returns its encoded outcome.
fn apply_command<R: meta::Read>(state: &mut Overlay<R>, hash: &mut StateHash, command: &[u8]) -> io::Result<Bytes> {
    // An unknown command means that the cluster has moved on to a newer version. This node can only stop.
    let envelope = Envelope::decode(command).map_err(io::Error::other)?;
    let (outcome, mutations) = meta::apply(&*state, &envelope).map_err(io::Error::other)?;
    hash.fold(&*state, &mutations).map_err(io::Error::other)?;
    state.push(mutations);
    Ok(outcome.encode().into())
}

impl<RT: Runtime, S: StateStore> RaftStateMachine<TypeConfig<RT>> for StateMachine<S> {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = SnapshotBuilder<S>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.shared.applied.get();
        Ok((applied.last, applied.membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig<RT>>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(APPLY_BATCH_LEN);
        while let Some(batch) = batches.next().await {
            let batch: Vec<_> = batch.into_iter().collect::<io::Result<_>>()?;
            let (entries, responders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let replies = self.offload(move |shared| shared.apply(entries)).await?;
            for (responder, reply) in responders.into_iter().zip(replies) {
                if let Some(responder) = responder {
                    responder.send(reply);
                }
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SnapshotBuilder<S>> {
        // Begin the checkpoint here, not in the builder: only here can no entry be applied between reading the applied
        // record and beginning the checkpoint.
        let checkpoint = self.offload(|shared| shared.store.checkpoint(shared.manifest())).await;
        Some(SnapshotBuilder {
            state_machine: self.clone(),
            checkpoint: Some(checkpoint),
        })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<S> {
        let checkpoint = self.offload(|shared| shared.store.checkpoint(shared.manifest())).await;
        SnapshotBuilder {
            state_machine: self.clone(),
            checkpoint: Some(checkpoint),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Snapshot) -> io::Result<()> {
        if snapshot.manifest.meta()? != *meta {
            return Err(io::Error::other("the snapshot's manifest differs from its metadata"));
        }
        self.offload(move |shared| shared.install(&snapshot)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.shared.store.current_snapshot().map(to_raft).transpose()
    }
}

pub(crate) fn to_raft(snapshot: Snapshot) -> io::Result<RaftSnapshot> {
    Ok(RaftSnapshot {
        meta: snapshot.manifest.meta()?,
        snapshot,
    })
}

/// Turns a checkpoint into a snapshot while further entries are applied.
pub(crate) struct SnapshotBuilder<S: StateStore> {
    state_machine: StateMachine<S>,
    checkpoint: Option<io::Result<S::Checkpoint>>,
}

impl<RT: Runtime, S: StateStore> RaftSnapshotBuilder<TypeConfig<RT>> for SnapshotBuilder<S> {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let checkpoint = self
            .checkpoint
            .take()
            .ok_or_else(|| io::Error::other("the snapshot was already built"))??;
        to_raft(
            self.state_machine
                .offload(move |shared| shared.store.seal(checkpoint))
                .await?,
        )
    }
}
