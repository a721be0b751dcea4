//! The APIs of this node for registry clients, other cache nodes, proxies, the controller and administrators.

pub(crate) mod authorization;
mod caller;
mod control;
mod image_changes;
pub(crate) mod metrics;
mod peer;
pub(crate) mod redacted_reports;
pub(crate) mod registry;
pub(crate) mod reports;
mod store_changes;

pub(crate) use caller::Caller;
pub(crate) use control::{ControlApi, ControlParts};
pub(crate) use peer::PeerApi;
