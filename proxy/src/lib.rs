//! The proxy on each node, which container runtimes call at `localhost:7439`.
//!
//! It gets content from the cache nodes, or from the source registry itself if they cannot help. So a pull through it
//! never fails if the direct pull would work. See `pull` for its guarantees.
//!
//! It deliberately stores no content on disk, accepts no writes, and knows neither Raft nor how cache nodes store blobs.

mod app;
mod backend;
mod backend_client;
mod breakers;
mod cache_nodes;
pub mod check;
mod cluster_facts;
mod config;
mod delegated_tokens;
mod failure;
mod listener;
mod metrics;
pub mod mirror_files;
mod mirror_mode;
mod missed_manifests;
mod pace;
mod pull;
mod recalls;
mod refusal;
mod registry;
mod running_pulls;
mod source_mirrors;
mod swarm;
mod tag_versions;

pub use app::{Proxy, StartError, start};
pub use config::{Config, ConfigError, MirrorConfig, NODE_NAME_ENV, NodeAddress, PeersConfig};
pub use listener::{BoundSocket, ListenError, bind_all};
