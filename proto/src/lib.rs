//! The interfaces between kuik's components: headers, JSON documents, annotations, and the generated gRPC services.

pub mod access;
pub mod access_rules;
pub mod chart;
pub mod cloud;
pub mod freshness;
pub mod mirror;
pub mod node_http;
pub mod node_list;
pub mod object_names;
pub mod object_store;
pub mod pod;
pub mod prefetch;
pub mod prepared_restore;
pub mod report;
pub mod settings;
pub mod shared_machine;
pub mod shortage;
#[cfg(feature = "grpc")]
pub mod status;
pub mod swarm;
pub mod tag_rules;
pub mod traffic;
pub mod units;
pub mod worker;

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
