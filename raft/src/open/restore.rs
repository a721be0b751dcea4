//! Restores a backup on the disk of one node. The node then continues its cluster alone, in a new epoch, and the other
//! nodes join it, as after a lost quorum (ADR 22, ADR 23).
//!
//! Only blobs in the object store count as stored afterwards, since a backup cannot know which ones are still on disks. The
//! nodes record again those that they have.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use meta::snapshot::{self, SnapshotError};
use meta::{
    BlobRecord, BlobState, ClusterId, ClusterRecord, Command, Envelope, Family, FeatureLevel, Gen, JoinNonce, MarkLost,
    Mutation, NodeId, Outcome, Overlay, RequestId, StateHash, StoreClaim, view,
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
use crate::state::rocks::RocksState;
use crate::state::store::StateStore;
use crate::types::{CommittedLeaderId, LogId, Membership, NodeInfo, StoredMembership};

/// Most records that are written at once.
const BATCH_LEN: usize = 1000;
/// The generation of blobs of which no copy is known. No node has this id, so it is never that of a copy.
const NO_COPY: Gen = Gen {
    epoch: 0,
    node: NodeId::new(0),
    boot_count: 0,
    counter: 0,
};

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
    #[error("the last upgrade can still be rolled back: end that with kuik settle, then restore the backup")]
    NotSettled,
    /// It is unknown which cluster the backup would continue.
    #[error(
        "read the present state in {}: try again, or restore the backup on another node or an empty disk",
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

/// Restores `backup` in the data directory `path`, which the node of `config` may use meanwhile. The node takes over
/// the restored state when it starts next. Blocks.
///
/// # Errors
/// [`RestoreError`].
pub fn restore(config: &Config, path: &Path, backup: &mut impl io::Read) -> Result<(), RestoreError> {
    let current = current_cluster(path).map_err(|source| RestoreError::Current {
        path: path.to_owned(),
        source,
    })?;
    if let Some(current) = &current
        && current.feature_level < FeatureLevel::RECOVERY
    {
        return Err(RestoreError::NotSettled);
    }
    let unfinished = path.join(UNFINISHED);
    let directory = DataDir::open(&unfinished)?;
    let published = prepare(config, &directory, backup, current.as_ref()).and_then(|()| {
        let restored = path.join(RESTORED);
        remove_dir(&restored)?;
        fs::rename(&unfinished, restored)?;
        Ok(sync_dir(path)?)
    });
    published.inspect_err(|_| {
        // If this fails, the next attempt removes it.
        remove_dir(&unfinished).ok();
    })
}

/// Returns the cluster of the node; `None` if it has not joined one.
fn current_cluster(path: &Path) -> io::Result<Option<ClusterRecord>> {
    if !DataDir::is_member(path)? {
        return Ok(None);
    }
    let read = || {
        let (state, _) = RocksState::read_only(path.join("state"))?;
        let cluster = view::cluster(&state).map_err(other)?;
        cluster.ok_or_else(|| other("it has no cluster yet"))
    };
    // The running node may replace the files at any moment.
    read().or_else(|_| read()).or_else(|_| read()).map(Some)
}

/// Creates the state, the log and the identity of a node that continues the `current` cluster with the `backup`.
fn prepare(
    config: &Config,
    directory: &DataDir,
    backup: &mut impl io::Read,
    current: Option<&ClusterRecord>,
) -> Result<(), RestoreError> {
    for name in ["log", "state", "snap"] {
        remove_dir(&directory.join(name))?;
    }
    let state = RocksState::open(directory.join("state"), directory.join("snap"))?;
    load(&state, backup, current)?;
    let cluster = view::cluster(&state.latest()).map_err(other)?;
    let cluster = cluster.ok_or(RestoreError::Empty)?;
    if cluster.feature_level > FeatureLevel::SUPPORTED {
        let level = cluster.feature_level;
        return Err(RestoreError::TooNew { level });
    }
    forget_copies(&state, cluster.logical_now_ms)?;
    let founder = Member {
        cluster: ClusterId::new(System.draw()),
        node: cluster.next_node_id,
        founding: Some(System.now_ms().max(cluster.epoch + 1)),
    };
    let info = NodeInfo {
        address: config.addresses.grpc.clone(),
        zone: config.zone.clone(),
    };
    begin_log(&state, directory, founder.node.get(), info)?;
    let identity = Identity {
        nonce: JoinNonce::new(System.draw()),
        boot_count: 0,
        member: Some(founder),
    };
    Ok(directory.store(&identity)?)
}

/// Writes the records of the backup to `state`.
fn load(state: &RocksState, backup: &mut impl io::Read, current: Option<&ClusterRecord>) -> Result<(), RestoreError> {
    let commit = |batch: Vec<Mutation>| state.commit(batch, AppliedState::default().encode());
    let mut batch = Vec::new();
    snapshot::read(backup, |record| {
        batch.extend(converted(record, current).map_err(other)?);
        match batch.len() < BATCH_LEN {
            true => Ok(()),
            false => commit(std::mem::take(&mut batch)),
        }
    })?;
    commit(batch)?;
    match backup.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(RestoreError::TooLong),
    }
}

/// Returns the restored form of a record; `None` for the layout, because the nodes claim their slots again.
fn converted(record: Mutation, current: Option<&ClusterRecord>) -> Result<Option<Mutation>, minicbor::decode::Error> {
    let bytes = record.value.as_deref().unwrap_or_default();
    let value = match (record.family, current) {
        (Family::Layout, _) => return Ok(None),
        (Family::Cluster, current) => {
            let mut backup: ClusterRecord = minicbor::decode(bytes)?;
            // The right to replace another owner of the store was for the time of the backup.
            if let Some(store) = &mut backup.object_store
                && matches!(store.claim, StoreClaim::Founded | StoreClaim::TakeOver)
            {
                store.claim = StoreClaim::Wanted;
            }
            // The other nodes only follow an epoch of their own cluster.
            let current = current.unwrap_or(&backup);
            encoded(&ClusterRecord {
                storage_id: current.storage_id,
                epoch: backup.epoch.max(current.epoch),
                next_node_id: backup.next_node_id.max(current.next_node_id),
                ..backup
            })
        }
        (Family::Blobs, _) => {
            let blob: BlobRecord = minicbor::decode(bytes)?;
            let generation = NO_COPY;
            let state = match blob.state {
                BlobState::Present { .. } => BlobState::Present { generation },
                BlobState::Lost { .. } => BlobState::Lost { generation },
            };
            encoded(&BlobRecord { state, ..blob })
        }
        _ => return Ok(Some(record)),
    };
    let value = Some(value);
    Ok(Some(Mutation { value, ..record }))
}

fn encoded(record: &impl minicbor::Encode<()>) -> Vec<u8> {
    minicbor::to_vec(record).expect("writing to memory never fails")
}

/// Marks all blobs that are not in the object store as lost, which demotes the images that rely on them.
fn forget_copies(state: &RocksState, now_ms: u64) -> io::Result<()> {
    // A client of its own: the state remembers the requests of earlier restores.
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
            let generation = NO_COPY;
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
        state.commit(changes.into_mutations(), AppliedState::default().encode())?;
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
