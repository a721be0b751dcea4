//! The controller: manages certificates, CachedImages, Repositories and Prefetches, and tells the cache nodes which
//! images the cluster uses.
//!
//! The `watches` report changes to the `state`. A `plan` compares it with what should be, and the `reconciler`
//! executes the plan's actions, through `kubernetes` and the `cache_nodes`. Modules import only from those below them:
//!
//! | module | content |
//! |---|---|
//! | `run`, `cleanup`, `self_test` | the commands: run the controller, clean up before an uninstall, check an install |
//! | `page` | the command that serves the web page |
//! | `reconciler` | the main loop, and the executor of actions |
//! | `statefulset` | the StatefulSet of the cache nodes: scaling, lost volumes, events and conditions about health and space |
//! | `cache_nodes` | client for the cache nodes: requests, heartbeat, watch of image states |
//! | `pki` | certificates of all components, and their renewal |
//! | `metrics` | metrics of the state and of plans |
//! | `plan` | pure decisions: state in, actions out |
//! | `watches` | changes of Kubernetes objects, sent to the state |
//! | `state` | everything that was observed or acknowledged, with indexes |
//! | `kubernetes` | access to the API server, leader election, pods, nodes and workloads |
//! | `config`, `crd`, `image` | configuration, custom resources, image references |
//! | `node_disk` | the command that checks a node's disk in a prefetch pod |

mod cache_nodes;
mod cleanup;
mod config;
pub mod crd;
mod image;
mod kubernetes;
mod metrics;
mod mirror_reports;
mod node_disk;
mod page;
pub mod pki;
mod plan;
mod recalls;
mod reconciler;
mod run;
mod self_test;
mod state;
mod statefulset;
mod watches;

pub use self::page::{PageSettings, start_page};
pub use cleanup::{CleanupError, CleanupReport, clean_up, clean_up_extended, warn_before_cleanup};
pub use config::{
    Architectures, Certificates, Config, ConfigError, ExtendedConfig, Install, NodeAddress, OwnImage, Prefetching,
    StartupTaint,
};
pub use kubernetes::client::{SILENCE_MAX, connect, connect_with};
pub use kubernetes::lease;
pub use kubernetes::object_name::{ObjectName, ObjectNameError};
pub use node_disk::{EXIT_NO_ROOM, prepare_prefetch};
pub use run::{start, start_extended};
pub use self_test::{SelfTestError, SelfTestReport, SelfTestTargets, self_test};
