//! Tests of the real server over TLS with real reviews. Its cache nodes answer, refuse or hang.

mod api_server;
mod cache_nodes;
mod certificates;
mod control_plane;
mod harness;
mod registration;
mod relay;
mod secrecy;
mod server;
