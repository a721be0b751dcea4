//! A real Kubernetes cluster with kuik, for the end-to-end tests.
//!
//! [`Fixture::with_kuik`] gives a test a cluster of `tools/cluster` with kuik installed, or the existing one that
//! `KUIK_E2E_KUBECONFIG` names. The tests use `kubectl` and `helm`, as users do. [`Infrastructure`] stops nodes, the
//! control plane and registries; only clusters of `tools/cluster` have it. Every wait has a timeout. A test that fails
//! prints the pods, the events and kuik's logs.

mod access;
mod cluster;
mod fixture;
mod handover;
mod infrastructure;
mod installer;
mod kuik;
pub mod manual;
mod names;
mod object;
mod page;
pub mod pods;
mod prometheus;
mod recording;
mod release;
mod report;
mod shell;
pub mod wait;

pub use cluster::Cluster;
pub use fixture::{Fixture, KUBERNETES_VARIABLE};
pub use infrastructure::{Infrastructure, Source};
pub use installer::Installer;
pub use kuik::{Kuik, READY_DEADLINE, wait_ready};
pub use names::{NAMESPACE, PROXY_NAMESPACE, RELEASE};
pub use object::{Deployment, PASSWORD, Pod, pull_secret, pull_secret_of};
pub use page::Page;
pub use prometheus::Prometheus;
pub use recording::Recording;
pub use release::Release;
