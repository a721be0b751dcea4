//! Merges the reports of the cache nodes into documents about the whole cluster. The command line, `kuik top` and the
//! web page all show these documents. Their JSON form must stay stable, and their `Display` is the text for a terminal.
//!
//! A caller finds the cache nodes ([`Nodes`]) and, on Kubernetes, reaches the CachedImages ([`cached_images::Api`]).
//! Both make a [`Cluster`].
//!
//! | module | document |
//! |---|---|
//! | [`status`] | the nodes, the quorum, the replicas and the object store |
//! | [`overview`] | the status with a summary of the images and the registries, for people |
//! | [`images`] | all images, each with its outlook if its source registry failed now |
//! | [`explain`] | one image, and where its blobs are |
//! | [`tags`] | the history of a tag, and the changes that freeze it |
//! | [`checks`] | what the source registries say about the images |
//! | [`traffic`] | hits and saved bytes over time |
//! | [`sources`] | the source registries |
//! | [`removals`] | the images that were removed, and why |
//! | [`running_pulls`] | the pulls that the proxies are serving |
//! | [`prefetches`] | which Kubernetes nodes have the images of each Prefetch |
//! | [`monitor`] | all of these for a view that stays open |

mod answer;
pub mod cached_images;
pub mod checks;
pub mod client;
mod cluster;
mod condition;
mod error;
pub mod explain;
pub mod images;
pub mod monitor;
mod outlook;
pub mod overview;
mod platform;
pub mod prefetches;
pub mod preflight;
pub mod proxy_name;
pub mod pulls;
pub mod removals;
pub mod repositories;
pub mod running_pulls;
pub mod sources;
pub mod status;
pub mod tags;
pub mod text;
pub mod traffic;

pub use answer::Answer;
pub use cluster::{Cluster, Node, Nodes};
pub use error::{ApiReason, ReportError};
pub use text::Environment;
