//! Runs the state machine of `meta` under openraft: the replicated log, the log store and state store, the network and
//! how a cluster forms.
//!
//! [`open`](fn@open) (or [`open_or_rejoin`]) returns two things. The first is a gRPC service: serve it immediately,
//! because peers ask it whether this node is empty. The second is a [`Formation`]: it bootstraps a cluster, joins one
//! or returns to its own, and ends in a [`MetaHandle`]. No type of openraft leaves this crate.
//!
//! Modules import downwards in this list: `open`, `formation`, `api`, `node`, `network`, `state` and `log`, `snapshot`,
//! `disk` and `environment`.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests own their tasks"))]

mod api;
mod codec;
mod config;
mod disk;
mod environment;
mod error;
mod formation;
mod log;
mod metrics;
mod network;
mod node;
mod open;
mod snapshot;
mod state;
mod status;
#[cfg(test)]
mod store_suite;
mod types;

pub use api::handle::MetaHandle;
pub use api::service::RaftService;
pub use config::{Config, Limits, NODES_SEARCHED, Peer, Retention, Timing};
pub use disk::data_dir::{DataDir, DataDirError};
pub use disk::health::{LogDisk, LogRoom, Stall};
pub use disk::identity::{Identity, IdentityStore, Member, MemoryIdentity};
pub use environment::fatal::{Abort, Observed, OnFatal};
pub use environment::runtime;
pub use environment::{Clock, Entropy, System};
pub use error::{FormationError, OpenError, ReadError, WriteError};
pub use formation::{Dependencies, Formation};
pub use log::io as log_io;
pub use log::memory::MemoryLog;
pub use log::store::{Driver, SyncDelay};
pub use network::connect::{BadAddress, Connect, PlainConnect, endpoint};
pub use open::{Opened, Storage, open};
#[cfg(feature = "rocksdb")]
pub use open::{RestoreError, Unpacked, open_on_disk, open_or_rejoin, restore};
pub use snapshot::{Manifest, Snapshot, SnapshotWriter};
#[cfg(feature = "rocksdb")]
pub use state::backup::{BackupError, backup};
pub use state::changes::{ChangeFollower, Changes};
#[cfg(feature = "rocksdb")]
pub use state::fsck::{Finding, FsckError, StateReport, fsck};
pub use state::memory::MemoryStore;
#[cfg(feature = "rocksdb")]
pub use state::rocks::bulk_load::bulk_load;
pub use state::store::{LocalView, StateStore};
pub use status::{RaftStatus, Role};
pub use types::NodeInfo;
