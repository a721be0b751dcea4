//! The settings that several components share: how they are parsed, and what they decide. Pure.

pub mod access_rules;
pub mod cache_node;
pub mod cloud;
pub mod freshness;
pub mod share;
pub mod store_url;
pub mod tag_rules;
pub mod units;
