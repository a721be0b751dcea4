//! The Kubernetes API server: client, events, leader election, and what the controller remembers of pods and workloads.

pub(crate) mod client;
pub(crate) mod events;
pub(crate) mod labels;
pub mod lease;
pub(crate) mod node;
pub(crate) mod object_name;
pub(crate) mod partial;
pub(crate) mod pod;
pub(crate) mod pod_events;
pub(crate) mod prefetch_pod;
pub(crate) mod server_clock;
pub(crate) mod tainted_node;
pub(crate) mod workload;

/// Field manager of all objects that the controller writes.
pub(crate) const FIELD_MANAGER: &str = "kuik-controller";
