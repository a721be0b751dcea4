//! Tests of cache nodes, in this process and as programs.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod access;
mod access_rules;
mod attestations;
mod caching;
mod causes;
mod clouds;
mod control;
mod descriptors;
mod failures;
mod feature_level;
mod fills;
mod foreign_digests;
mod fsck;
mod grants;
mod joining;
mod keeping;
mod lagging_node;
mod leaving;
mod listings;
mod loads;
mod mirrors;
mod node;
mod ranges;
mod rate_limits;
mod reload;
mod reports;
mod room;
mod secrets;
mod shared_port;
mod support;
mod timeouts;
mod traffic;
