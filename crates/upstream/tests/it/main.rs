//! Tests of the clients for source registries and cache nodes, against real sockets.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks and read the clock")]

mod auth;
mod blobs;
mod credentials;
mod explanations;
mod granted;
mod lists;
mod manifests;
mod node_client;
mod proxies;
mod redirects;
mod reload;
mod secrets;
mod signatures;
mod support;
mod tls;
