//! Reaches the cluster that a command is about: the local one of `kuik up`, or one on Kubernetes through `kubectl`.

pub(crate) mod cached_images;
pub(crate) mod kubectl;
pub(crate) mod node_command;
pub(crate) mod proxy_name;
pub(crate) mod query;
