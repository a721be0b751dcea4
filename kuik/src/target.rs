//! Reaches the cluster that a command is about: the local one of `kuik up`, or one on Kubernetes through `kubectl`.

pub(crate) mod cached_images;
pub(crate) mod components;
pub(crate) mod extended;
mod forwarded_nodes;
pub(crate) mod installation;
pub(crate) mod kubectl;
mod local_nodes;
pub(crate) mod node_command;
pub(crate) mod objects;
pub(crate) mod port_forward;
pub(crate) mod proxies;
pub(crate) mod query;
pub(crate) mod recall_objects;
pub(crate) mod remote_nodes;
pub(crate) mod rule_store;
pub(crate) mod tunnels;
