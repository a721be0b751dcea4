//! Unpacks a backup on the disk of one node. It can then be read for a merge (ADR 32), or replace the node's state. In
//! that case the node recovers its cluster alone, in a new epoch, and the other nodes join it, as after a lost quorum
//! (ADR 22, ADR 23).
//!
//! Only blobs in the object store count as stored afterwards, since a backup cannot know which blobs are still on
//! disks. The nodes then record the blobs that they have again.

mod carry_over;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use meta::merge::Missing;
use meta::snapshot::{self, SnapshotError};
use meta::{
    ClusterId, Command, Envelope, FeatureLevel, Gen, JoinNonce, MarkLost, Mutation, Outcome, Overlay, RequestId,
    StateHash, view,
};
use prost::Message;

use crate::codec;
use crate::config::Config;
use crate::disk::data_dir::{DataDir, DataDirError};
use crate::disk::identity::{Identity, IdentityStore, Member};
use crate::disk::restored::{RESTORED, UNFINISHED};
use crate::disk::sync_dir;
use crate::environment::{Clock, Entropy, System};
use crate::log::io::{LogIo, LogOp};
use crate::log::only_voter::become_only_voter;
use crate::log::rocks::RocksLog;
use crate::snapshot::Manifest;
use crate::state::machine::AppliedState;
use crate::state::rocks::{LatestReader, RocksState};
use crate::state::store::{LocalView, StateStore};
use crate::types::{CommittedLeaderId, LogId, Membership, NodeInfo, StoredMembership};

/// Maximum number of records per write.
const BATCH_LEN: usize = 1000;

/// Why a backup could not be restored. The data of the node is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Another process restores a backup there, or the directory cannot be created.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The backup is damaged, or not a backup.
    #[error("read the backup")]
    Backup(#[from] SnapshotError),
    /// Something follows the end of the backup.
    #[error("the backup is corrupt: it has bytes after its end")]
    TooLong,
    /// The backup has no cluster.
    #[error("the backup is empty")]
    Empty,
    /// A newer version made the backup.
    #[error(
        "the backup has feature level {level}, and this version supports {}: install the version that made it",
        FeatureLevel::SUPPORTED
    )]
    TooNew {
        /// Feature level of the backup.
        level: FeatureLevel,
    },
    /// Nodes of the previous version would not follow.
    #[error("the last upgrade can still be rolled back: run kuik finalize-upgrade, then restore the backup")]
    NotSettled,
    /// Without a quorum, the backup can only replace the state, and it is unknown how much the cluster would lose.
    #[error(
        "nothing restored: this node has no quorum, so the backup could only replace the state. The cache would forget all \
         images that the backup lacks; this node knows {}{}. Start the cache nodes or use kuik recover, and then restore; or \
         add --force",
        .0.count,
        .0.example.as_ref().map(|image| format!(", such as {image}")).unwrap_or_default()
    )]
    WouldForget(Missing),
    /// The node's current state cannot be read, so it is unknown which cluster the backup would recover.
    #[error(
        "read the current state in {}: try again, or restore the backup on another node or an empty disk",
        path.display()
    )]
    Current {
        /// Path of the data directory.
        path: PathBuf,
        /// Why it cannot be read.
        source: io::Error,
    },
    /// The disk failed.
    #[error("write the restored state")]
    Disk(#[from] io::Error),
}

/// Replaces the state in the data directory `path` with `backup`, even if the backup lacks images. See
/// [`Unpacked::replace_state`].
///
/// # Errors
/// [`RestoreError`].
pub fn restore(config: &Config, path: &Path, backup: &mut impl io::Read) -> Result<(), RestoreError> {
    Unpacked::read(path, backup)?.replace_state(config, true)
}

/// A complete backup in a database of its own. Its files are removed when it is dropped.
pub struct Unpacked {
    state: RocksState,
    scratch: Scratch,
}

/// The directory of an unpacked backup. Its lock allows only one restore at a time.
struct Scratch {
    /// The data directory of the node.
    parent: PathBuf,
    directory: DataDir,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the next attempt removes it.
        remove_dir(&self.parent.join(UNFINISHED)).ok();
    }
}

impl Unpacked {
    /// Unpacks `backup` in the data directory `path`, which a node may use meanwhile. Blocks.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub fn read(path: &Path, backup: &mut impl io::Read) -> Result<Self, RestoreError> {
        let (parent, directory) = (path.to_owned(), DataDir::open(&path.join(UNFINISHED))?);
        let scratch = Scratch { parent, directory };
        for name in ["log", "state", "snap"] {
            remove_dir(&scratch.directory.join(name))?;
        }
        let state = RocksState::open(scratch.directory.join("state"), scratch.directory.join("snap"))?;
        load(&state, backup)?;
        let cluster = view::cluster(&state.latest()).map_err(other)?;
        match cluster.ok_or(RestoreError::Empty)?.feature_level {
            level if level > FeatureLevel::SUPPORTED => Err(RestoreError::TooNew { level }),
            _ => Ok(Self { state, scratch }),
        }
    }

    /// Returns the records of the backup.
    pub fn state(&self) -> LocalView {
        self.state.view()
    }

    /// Replaces the images of the node of `config` with the images of the backup, provided that the node starts within
    /// two minutes. Blocks.
    ///
    /// # Errors
    /// [`RestoreError`]; always [`RestoreError::WouldForget`] without `force`.
    pub fn replace_state(self, config: &Config, force: bool) -> Result<(), RestoreError> {
        let Self { state, scratch } = self;
        let path = &scratch.parent;
        let present = present_state(path).map_err(|source| RestoreError::Current {
            path: path.clone(),
            source,
        })?;
        if !force {
            let forgotten = present.map(|present| Missing::of(&present, &state.latest()));
            return Err(RestoreError::WouldForget(
                forgotten.transpose().map_err(other)?.unwrap_or_default(),
            ));
        }
        if let Some(present) = &present
            && view::feature_level(present).map_err(other)? < FeatureLevel::RECOVERY
        {
            return Err(RestoreError::NotSettled);
        }
        carry_over::keep(&state, present.as_ref())?;
        prepare(config, &scratch.directory, &state)?;
        drop(state);
        let restored = path.join(RESTORED);
        remove_dir(&restored)?;
        fs::rename(path.join(UNFINISHED), restored)?;
        Ok(sync_dir(path)?)
    }
}

/// Returns the state of the node; `None` if it has not joined a cluster.
fn present_state(path: &Path) -> io::Result<Option<LatestReader>> {
    if !DataDir::is_member(path)? {
        return Ok(None);
    }
    let read = || {
        let (state, _) = RocksState::read_only(path.join("state"))?;
        let cluster = view::cluster(&state).map_err(other)?;
        cluster.map(|_| state).ok_or_else(|| other("it has no cluster yet"))
    };
    // The running node may replace the files at any moment.
    read().or_else(|_| read()).or_else(|_| read()).map(Some)
}

/// Creates the log and the identity of a node that recovers its cluster with `state`.
fn prepare(config: &Config, directory: &DataDir, state: &RocksState) -> Result<(), RestoreError> {
    let cluster = view::cluster(&state.latest()).map_err(other)?;
    let cluster = cluster.ok_or(RestoreError::Empty)?;
    forget_copies(state, cluster.logical_now_ms)?;
    let bootstrap_node = Member {
        cluster: ClusterId::new(System.draw()),
        node: cluster.next_node_id,
        bootstrapping: Some(System.now_ms().max(cluster.epoch + 1)),
    };
    let info = NodeInfo {
        address: config.addresses.grpc.clone(),
        zone: config.zone.clone(),
    };
    begin_log(state, directory, bootstrap_node.node.get(), info)?;
    let identity = Identity {
        nonce: JoinNonce::new(System.draw()),
        boot_count: 0,
        member: Some(bootstrap_node),
    };
    Ok(directory.store(&identity)?)
}

/// Writes the records of the backup to `state`.
fn load(state: &RocksState, backup: &mut impl io::Read) -> Result<(), RestoreError> {
    let mut batch = Vec::new();
    snapshot::read(backup, |record| {
        batch.push(record);
        if batch.len() < BATCH_LEN {
            Ok(())
        } else {
            commit(state, std::mem::take(&mut batch))
        }
    })?;
    commit(state, batch)?;
    match backup.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(RestoreError::TooLong),
    }
}

fn commit(state: &RocksState, mutations: Vec<Mutation>) -> io::Result<()> {
    state.commit(mutations, AppliedState::default().encode())
}

/// Marks all blobs that are not in the object store as lost, which demotes the images that rely on them.
fn forget_copies(state: &RocksState, now_ms: u64) -> io::Result<()> {
    // Use a new client id, because the state remembers the requests of earlier restores.
    let bytes = System.draw().to_be_bytes();
    let client = u64::from_be_bytes(*bytes.first_chunk().expect("16 bytes have 8"));
    let mut sequence = 0;
    let mut after = None;
    loop {
        let page = view::list_blobs(&state.latest(), after.as_ref(), BATCH_LEN).map_err(other)?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        after = Some(last.clone());
        let mut changes = Overlay::new(state.latest());
        for (digest, _) in page
            .into_iter()
            .filter(|(_, blob)| blob.present().is_some() && blob.object.is_none())
        {
            let generation = Gen::NO_COPY;
            let command = Command::MarkLost(MarkLost { digest, generation });
            // One command demotes a limited number of images.
            let mut outcome = Outcome::LossPending;
            while outcome == Outcome::LossPending {
                sequence += 1;
                let (request, command) = (RequestId { client, sequence }, command.clone());
                let envelope = Envelope {
                    request,
                    now_ms,
                    command,
                };
                let (result, mutations) = meta::apply(&changes, &envelope).map_err(other)?;
                changes.push(mutations);
                outcome = result;
            }
            if outcome != Outcome::BlobLost {
                return Err(other(format!("{command:?}: {outcome:?}")));
            }
        }
        commit(state, changes.into_mutations())?;
    }
}

/// Makes `state` the result of the first entry of a new log, and `node` the only voter. The other nodes get the state as
/// a snapshot.
fn begin_log(state: &RocksState, directory: &DataDir, node: u64, info: NodeInfo) -> io::Result<()> {
    let first = LogId::new(CommittedLeaderId::new(1), 1);
    let nodes = BTreeMap::from([(node, info.clone())]);
    let members = Membership::new(vec![BTreeSet::from([node])], nodes).map_err(other)?;
    let applied = AppliedState {
        last: Some(first),
        membership: StoredMembership::new(Some(first), members),
        hash: StateHash::of(&state.latest()).map_err(other)?,
    };
    state.commit(Vec::new(), applied.encode())?;
    let manifest = Manifest::of(codec::decode(applied.encode(), "applied state")?);
    state.seal(state.checkpoint(manifest)?)?;
    let log = RocksLog::open(&directory.join("log"))?;
    log.write(&[LogOp::Purge {
        upto: first.index,
        record: codec::log_id_to_wire(&first).encode_to_vec().into(),
    }])?;
    become_only_voter(&log, node, info)
}

fn remove_dir(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::other(error)
}
