//! Outcomes and records of the state machine, through the crate's public API alone.
//!
//! `properties` checks random command sequences against the simple oracle in `model`; each of the `stories` tests one
//! behaviour; `fixtures` pins the bytes of format version 1.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod fixtures;
mod merges;
mod model;
mod model_access;
mod properties;
mod properties_access;
mod properties_collection;
mod properties_proofs;
mod replica;
mod stories_access;
mod stories_collection;
mod stories_content;
mod stories_nodes;
mod stories_objects;
mod stories_proofs;
mod stories_protocol;
mod stories_recalls;
mod stories_tag_rules;
mod stories_tags;
mod universe;
