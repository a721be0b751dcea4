//! The interfaces between kuik's components: headers, JSON documents, annotations, and the generated gRPC services.

pub mod access;
pub mod chart;
pub mod irreplaceable;
pub mod mirror;
pub mod node_http;
pub mod node_list;
pub mod object_names;
pub mod object_store;
pub mod pod;
pub mod prefetch;
pub mod prepared_restore;
pub mod progress;
pub mod pulls;
pub mod reason;
pub mod recall;
pub mod report;
pub mod shared_machine;
pub mod shortage;
#[cfg(feature = "grpc")]
pub mod status;
pub mod swarm;
#[cfg(feature = "grpc")]
mod tag_rule_messages;
pub mod traffic;
pub mod transfer;
#[cfg(feature = "grpc")]
mod transfer_messages;
pub mod worker;

pub use ::settings::{access_rules, cache_node as settings, cloud, freshness, share, tag_rules, units};

/// Maximum number of images in one call of `OfferImages`.
pub const OFFERED_IMAGES_MAX: usize = 5000;

/// Maximum size of a message of the service `Transfer`, and so of all manifests of a loaded image.
pub const TRANSFER_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Version 1 of the gRPC services and their messages.
#[cfg(feature = "grpc")]
pub mod v1 {
    #![allow(
        missing_docs,
        unreachable_pub,
        clippy::all,
        clippy::unwrap_used,
        clippy::clone_on_ref_ptr
    )]

    tonic::include_proto!("kuik.v1");
}

/// The gRPC calls that were added after the release of [`v1`].
#[cfg(feature = "grpc")]
pub mod extended {
    #![allow(
        missing_docs,
        unreachable_pub,
        clippy::all,
        clippy::unwrap_used,
        clippy::clone_on_ref_ptr
    )]

    tonic::include_proto!("kuik.v1.extended");
}
