//! Tests the controller against a real API server and a fake cache node. Without etcd and kube-apiserver, every test
//! prints that it was skipped.

mod cache_nodes;
mod objects;
mod pods;
mod settings;
mod silence;
mod support;
