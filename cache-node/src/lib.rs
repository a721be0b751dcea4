//! A cache node: the registry that stores blobs, votes on metadata, fetches from source registries, and serves proxies
//! and other cache nodes.
//!
//! Modules import only from levels below their own; `cargo xtask floors` checks it.
//!
//! | level | module | job |
//! |---|---|---|
//! | 6 | [`node`] | starts and stops everything in order; ports and certificates |
//! | 5 | [`api`], [`config`] | answers registry clients, other nodes, proxies, the controller and administrators; reads the configuration |
//! | 4 | [`background`] | completes images, makes copies, caches desired images; the leader's chores |
//! | 3 | [`pull`], [`access`] | one client's request for a tag, manifest or blob; permission to read private images |
//! | 2 | [`fill`], [`peers`], [`sources`] | one fetch with many readers; the other cache nodes; source registries |
//! | 1 | [`store`], [`bucket`], [`proposals`], [`request`], [`error`] | this node's disk; the object store; writes to the replicated state; the terms of a request; its failures |

mod access;
mod api;
mod background;
mod bucket;
mod clock;
mod config;
mod deletion;
mod error;
mod fill;
mod node;
mod peers;
mod pipe;
mod proposals;
mod pull;
mod request;
mod sources;
mod store;

pub use bucket::{BucketError, try_store};
pub use config::Config;
pub use node::{
    BackupJobError, ImageChange, LeaderRequestError, RecoverError, Recovery, Restored, SavedBackup, StartError,
    UnchangedImages, change_images, collect_garbage, move_blobs, recover, restore_backup, restore_on_disk,
    restore_on_node, save_backup, settle, start, take_over_store,
};
