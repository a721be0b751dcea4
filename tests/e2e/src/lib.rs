//! Real clusters, source registries and container clients, started for one test and stopped with it.
//!
//! Each is a separate process on loopback with its data in a temporary directory, as if a user had started it. The
//! programs are those that were built with the test (`target/debug`), or those in `KUIK_BIN_DIR`; `make test`
//! builds them first. `chaos/sim` covers faults inside one process.

mod certificates;
pub mod client;
pub mod cluster;
mod host;
pub mod http;
pub mod image;
pub mod imitation;
pub mod isolation;
mod observe;
pub mod parallel;
mod process;
mod relay;
mod release;
pub mod rollout;
mod small_disk;
pub mod source;
mod store_server;
pub mod wait;

// Only tests use it; Cargo.toml says why it is no dev-dependency.
use fantoccini as _;

pub use certificates::CertificateAuthority;
pub use cluster::{Cluster, ClusterBuilder, DEMO_IMAGE, NodeStatus, is_store_mode};
pub use host::Host;
pub use observe::{files_below, flip_bit, stored_blobs};
pub use process::{Process, built_by, cpu_seconds, peak_resident_bytes, program, resident_bytes, with_children};
pub use relay::{ConnectionLimit, Fault, Relay};
pub use release::{FIRST_RELEASE, FOURTH_RELEASE, Programs, SECOND_RELEASE, THIRD_RELEASE, current_programs, released};
pub use small_disk::SmallDisk;
pub use source::SourceRegistry;
pub use store_server::StoreServer;
