//! Tools that the tests of several crates share: generated images, a source registry that misbehaves on demand, a fake
//! cache node, a fake cloud, a scripted HTTP server, a CA, a client that verifies everything it receives, waiting for a
//! condition, free ports, files that are replaced, programs, captured logs, secrets to look for in them, and the
//! generated pages of the manual.
//!
//! Never part of a release: crates list it only under `dev-dependencies`. It panics where a test would.

mod authority;
mod built;
pub mod fake_cache_node;
pub mod fake_cloud;
mod fake_registry;
mod image;
mod installed;
mod log;
mod node_status;
mod port;
mod program;
pub mod pull;
pub mod reference;
pub mod scripted;
pub mod secrets;
mod volume;
mod wait;

pub use authority::{Authority, Leaf, ring_provider};
pub use built::built_programs;
pub use fake_registry::{
    Auth, Builder, ConnectHang, FakeRegistry, Fault, FaultHandle, Limits, On, Route, Seen, Stage, serve,
};
pub use image::{Image, ImageBuilder, image, random_bytes};
pub use installed::installed;
pub use log::Log;
pub use node_status::node_status;
pub use port::{PortRange, free_port};
pub use program::Program;
pub use pull::{Pull, PullError, Pulled};
pub use volume::{Replacing, Volume};
pub use wait::eventually;
