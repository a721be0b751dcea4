//! The clients of the cache nodes. Each is behind a feature, so that a component builds only the client that it uses.
//!
//! | feature | client | requests | used by |
//! |---|---|---|---|
//! | `http` | `NodeClient` | manifests and blobs | proxy, cache node |
//! | `grpc` | `ControlNodes`, `Failover` | the `Control` service | controller, webhook |

#[cfg(feature = "grpc")]
mod grpc_client;
#[cfg(feature = "http")]
mod http_client;

#[cfg(feature = "grpc")]
pub use grpc_client::{ControlNode, ControlNodes, Failover, Timeouts};
#[cfg(feature = "http")]
pub use http_client::{
    CONNECT_TIMEOUT, JoinedBlob, NodeBlob, NodeCall, NodeClient, NodeManifest, NodeTransport, NodeUrl, NodeUrlError,
    Offer, OfferReply, SwarmClient, is_node_down, node_failure, node_notes,
};

/// The former name of [`SwarmClient`].
#[cfg(feature = "http")]
#[deprecated(note = "use `SwarmClient`")]
pub type PeerClient = SwarmClient;
