//! Tests the server's side of the contract with container runtimes, over real sockets. The numbers in comments are
//! those in the list of the contract.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod blobs;
mod bounds;
mod errors;
mod lists;
mod manifests;
mod memory;
mod random;
mod ranges;
mod shutdown;
mod tls;
mod transport;
mod wire;
