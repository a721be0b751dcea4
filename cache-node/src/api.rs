//! The APIs of this node for registry clients, other cache nodes, proxies, the controller and administrators.

pub(crate) mod authorization;
mod caller;
mod control;
pub(crate) mod extended;
pub(crate) mod metrics;
mod object_store;
mod peer;
mod pin_and_remove;
pub(crate) mod redacted_reports;
pub(crate) mod registry;
pub(crate) mod reports;
pub(crate) mod shared_port;
pub(crate) mod transfer;

pub(crate) use caller::Caller;
pub(crate) use control::{ControlApi, ControlParts};
pub(crate) use peer::PeerApi;
