//! A deterministic simulation: three nodes with the real `raft` and `meta` on simulated disks, network and time.
//!
//! The seed determines everything: latencies, elections, faults and writes. A run checks the invariants after every
//! step. At the end it repairs all faults and checks that the nodes agree and have all acknowledged writes. The same
//! seed gives the same events, so `cargo run -p sim --bin fuzz -- --seed N` replays a failure.

mod defect;
mod disk;
mod faults;
mod invariants;
mod journal;
mod network;
mod node;
mod oracle;
mod random;
mod state;
mod workload;
mod world;

pub use defect::Defect;
pub use world::{Failure, Options, Report, run};
