//! Opens a node on its storage.

#[cfg(feature = "rocksdb")]
mod on_disk;
#[cfg(feature = "rocksdb")]
mod restore;

use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;

use meta::{FeatureLevel, JoinNonce, Read, view};
use tokio::sync::watch;

use crate::api::handle::MetaHandle;
use crate::api::service::RaftService;
use crate::config::Config;
use crate::disk::identity::{Identity, IdentityStore};
use crate::environment::Entropy;
use crate::environment::runtime::Runtime;
use crate::error::{FormationError, OpenError};
use crate::formation::{Dependencies, Formation, FormationTask, WaitReason};
use crate::log::io::LogIo;
use crate::log::store::{Driver, LogStore};
use crate::network::connect::Peers;
use crate::state::machine::StateMachine;
use crate::state::store::StateStore;

#[cfg(feature = "rocksdb")]
pub use on_disk::{open_on_disk, open_or_rejoin};
#[cfg(feature = "rocksdb")]
pub use restore::{RestoreError, Unpacked, restore};

/// The storage of a node: everything that must survive a restart.
pub struct Storage<IO, S> {
    /// Stores the cluster and node id that this disk belongs to.
    pub identity: Arc<dyn IdentityStore>,
    /// Disk of the Raft log.
    pub log: IO,
    /// Runs the log's writer.
    pub driver: Driver,
    /// The state store.
    pub state: S,
}

/// A node whose disk is open.
pub struct Opened {
    /// Serve this before the formation runs: peers ask it whether this node is empty.
    pub service: RaftService,
    /// Run this to make the node a member.
    pub formation: Formation,
}

/// Opens a node on `storage`.
///
/// # Errors
/// [`OpenError`] if the disk fails or something on it is corrupt.
pub fn open<RT: Runtime, IO: LogIo, S: StateStore>(
    config: Config,
    dependencies: Dependencies,
    storage: Storage<IO, S>,
) -> Result<Opened, OpenError> {
    let identity = start_boot(&*storage.identity, &*dependencies.entropy).map_err(OpenError::Identity)?;
    let service = RaftService::new(config.ordinal);
    if let Some(member) = identity.member {
        service.set_member(member);
    }
    let on_fatal = Arc::clone(&dependencies.on_fatal);
    let disk = &dependencies.disk;
    let state = StateMachine::open(storage.state, disk.clone()).map_err(OpenError::state)?;
    check_feature_level(&state.store().latest()).inspect_err(|error| {
        if matches!(error, OpenError::State(_)) {
            state.store().note_failure();
        }
    })?;
    // Last, because its writer keeps the disk in use for a moment after an error.
    let (log, closed) = LogStore::open(storage.log, storage.driver, on_fatal, disk.clone()).map_err(OpenError::log)?;
    let peers = Arc::new(Peers::new(Arc::clone(&dependencies.connect)));
    let wait_reason = WaitReason::default();
    let n_nodes = watch::Sender::default();
    let formation = FormationTask::<RT, IO, S> {
        config,
        dependencies,
        identities: storage.identity,
        identity,
        log,
        closed,
        state,
        service: service.clone(),
        peers,
        wait_reason: wait_reason.clone(),
        n_nodes: n_nodes.subscribe(),
        runtime: PhantomData,
    };
    let run: Pin<Box<dyn Future<Output = Result<MetaHandle, FormationError>> + Send>> = Box::pin(formation.run());
    Ok(Opened {
        service,
        formation: Formation::new(run, wait_reason, n_nodes),
    })
}

/// Refuses a state with a feature level above this binary's: the node would stop at the next log entry.
fn check_feature_level(state: &impl Read) -> Result<(), OpenError> {
    let cluster = view::cluster(state).map_err(|error| OpenError::State(io::Error::other(error)))?;
    match cluster.map(|cluster| cluster.feature_level) {
        Some(level) if level > FeatureLevel::SUPPORTED => Err(OpenError::TooOld { level }),
        _ => Ok(()),
    }
}

/// Increments the boot count, and generates a join nonce on an empty disk.
fn start_boot(store: &dyn IdentityStore, entropy: &dyn Entropy) -> io::Result<Identity> {
    let mut identity = match store.load()? {
        Some(identity) => identity,
        None => Identity {
            nonce: JoinNonce::new(entropy.draw()),
            boot_count: 0,
            member: None,
        },
    };
    identity.boot_count += 1;
    store.store(&identity)?;
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use meta::{ClusterId, ClusterRecord, Family, MemoryState, Mutation, NodeId, RepositoryId, StorageId};

    use super::*;

    fn state_of(feature_level: FeatureLevel) -> MemoryState {
        let cluster = ClusterRecord {
            cluster_id: ClusterId::new(1),
            epoch: 1,
            storage_id: StorageId::new(1),
            feature_level,
            logical_now_ms: 1,
            next_node_id: NodeId::FIRST,
            next_repository_id: RepositoryId::FIRST,
            serving_changes: 0,
            requests_remembered: 0,
            object_store: None,
            proofs_since_ms: None,
            saves: None,
        };
        let mut state = MemoryState::new();
        state.apply_mutations([Mutation {
            family: Family::Cluster,
            key: Vec::new(),
            value: Some(minicbor::to_vec(cluster).unwrap()),
        }]);
        state
    }

    #[test]
    fn a_version_too_old_for_the_state_does_not_start() {
        check_feature_level(&MemoryState::new()).unwrap();
        check_feature_level(&state_of(FeatureLevel::SUPPORTED)).unwrap();
        let level = FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1);
        let error = check_feature_level(&state_of(level)).unwrap_err().to_string();
        assert!(error.starts_with("this version is too old: "), "{error}");
    }
}
