//! The mutating admission webhook: sends the images of new pods through the proxy on their node.
//!
//! The decision is a pure function, [`rewrite::rewrite`], of the pod, the rules and the answers of the cache nodes.
//! Everything around it fails open: in doubt, the pod stays as it was, and an annotation says why.
//!
//! The webhook deliberately has no state that a second webhook pod would need, reads no Secret, and writes nothing to
//! Kubernetes.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod app;
mod cache_nodes;
mod config;
mod image_admission;
mod loops;
mod metrics;
pub mod not_rewritten;
pub mod pod;
pub mod policy;
mod policy_file;
mod prefetched;
pub mod proxies;
mod proxy_coverage;
mod review;
mod reviewer;
pub mod rewrite;
mod scope;
mod server;
mod trials;

pub use app::start;
pub use config::{Config, ConfigError, NodeAddress, ProxyDaemonSet};
pub use daemon::tls::serving::CertificateFiles;
pub use image_admission::ImageAdmission;
pub use metrics::Metrics;
pub use proxy_coverage::ProxyCoverage;
pub use scope::Scope;
