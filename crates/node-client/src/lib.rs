//! The clients of the cache nodes.

#[cfg(feature = "http")]
mod http_client;

#[cfg(feature = "http")]
pub use http_client::{
    NodeBlob, NodeCall, NodeClient, NodeManifest, NodeTransport, NodeUrl, NodeUrlError, node_failure, node_notes,
};
