//! Tests the controller against a real API server and a fake cache node.

mod cache_nodes;
mod cleanup;
mod election;
mod objects;
mod pods;
mod progress;
mod pull_secrets;
mod relist;
mod settings;
mod silence;
mod support;
