//! A cache node: the registry that stores blobs, votes on metadata, fetches from source registries, and serves proxies
//! and other cache nodes.
//!
//! A module imports only from the rows below its own.
//!
//! | module | job |
//! |---|---|
//! | [`admin`] | the commands for administrators: backup, restore, recover, pin, gc and so on |
//! | [`node`] | starts and stops everything in order; ports and certificates |
//! | [`api`], [`config`] | answers registry clients, other nodes, proxies and the controller; reads the configuration |
//! | [`traffic`], [`swarms`] | counts the hits and misses of clients, and keeps their history; tracks peer exchange |
//! | [`recalls`], [`pull_log`], [`proxy_reports`] | the recalled digests; the history of pulls; the last report of each proxy |
//! | [`load`] | takes images from `kuik load` |
//! | [`balance`] | spreads the readers of blobs over the cache nodes, and measures what this node sends |
//! | [`membership`], [`object_store`] | joining, restarting and decommissioning; uploads and deletes objects, and holds the lease |
//! | [`replicas`] | makes, scrubs and deletes the replicas of blobs on this disk |
//! | [`images`] | completes images, caches desired images, expires and evicts unused images |
//! | [`pull`], [`access`] | one client's request for a tag, manifest or blob; permission to read private images |
//! | [`fill`], [`peers`], [`sources`] | one fetch with many readers; the other cache nodes; source registries |
//! | [`blob_store`], [`object_store_client`], [`proposals`] | this node's disk; requests to S3, GCS or Azure; writes to the Raft log |
//! | [`cloud`], [`zones`] | identities and HTTP for the services of a cloud; the zones of Kubernetes nodes |
//! | [`worker`] | runs the periodic background jobs, and tracks their status |

mod access;
mod admin;
mod api;
mod balance;
mod blob_store;
mod clock;
mod cloud;
mod config;
mod deprecated;
mod error;
mod fill;
mod images;
mod load;
mod membership;
mod node;
mod object_store;
mod object_store_client;
mod peers;
mod pipe;
mod proposals;
mod proxy_reports;
mod pull;
mod pull_log;
mod recalls;
mod replicas;
mod request;
mod retries;
mod saved_file;
mod sources;
mod swarms;
mod traffic;
mod worker;
mod zones;

pub use admin::finalize_upgrade::finalize_upgrade;
pub use admin::leader_request::LeaderRequestError;
pub use admin::{CliCommand, NodeCommand, with_examples};
pub use config::Config;
pub use deprecated::*;
pub use node::{StartError, start};
pub use object_store_client::{BucketError, try_store};
