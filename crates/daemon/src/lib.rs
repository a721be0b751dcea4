//! The common parts of all components of the cache: named tasks, an ordered shutdown, logs and metrics, an admin
//! endpoint, configuration and TLS from files, the reloading of files, the backoff of retries, and the async runtime.
//!
//! This crate knows nothing of registries, Raft or Kubernetes. A binary uses it in this order: [`runtime::run`] from
//! `main`, then [`telemetry::init`], [`shutdown::Shutdown::new`], its own subsystems in the task sets of the shutdown,
//! [`admin::Admin::start`], and last [`shutdown::Shutdown::run`], which waits for the end.

pub mod admin;
pub mod backoff;
pub mod config_file;
pub mod defect;
pub mod descriptors;
pub mod executable;
pub mod heap;
pub mod http_server;
pub mod kill_point;
pub mod listener;
pub mod patience;
pub mod policy_timer;
pub mod readiness;
pub mod reload;
pub mod runtime;
pub mod shutdown;
pub mod small_file;
pub mod task;
pub mod telemetry;
pub mod thread_pool;
pub mod tls;
pub mod version;
