//! The server side of the OCI distribution protocol over HTTP/1.1, for any [`Registry`].
//!
//! A cache node, the proxy and the fake registry of the tests each implement [`Registry`] with the types of `oci`, and
//! pass it to a [`Server`] with a bound listener. This crate alone defines everything about the wire: routes, status
//! codes, error documents, ranges, validators, framing, timeouts and shutdown.
//!
//! It deliberately knows nothing of caches, source registries or storage. Container runtimes never get a 429 from it,
//! because they retry a 429 immediately, several times, whatever `Retry-After` says.

mod body;
mod conditional;
mod connection;
mod error;
mod extra_routes;
pub mod header;
mod incoming;
mod limits;
mod progress;
mod pull_history;
mod pulls;
mod query;
mod registry;
mod response;
mod server;
mod service;

pub use body::Body;
pub use error::RegistryError;
pub use extra_routes::{NoRoutes, Routes};
pub use incoming::Incoming;
pub use limits::Limits;
pub use proto::node_http::{CacheIndex, CacheIndexError, Hops, Notes, Source, Urgency, Warning};
pub use pull_history::PullHistory;
pub use query::{BlobQuery, Client, ManifestQuery, PeerCertificate, ReferrersQuery, RequestContext, TagsQuery};
pub use registry::{
    BlobAnswer, BlobReader, BlobStream, InMemoryBlob, ManifestAnswer, ReferrersAnswer, Registry, TagList, UnreadBlob,
};
pub use server::{Server, ServerHandle};
pub use service::Protocol;
