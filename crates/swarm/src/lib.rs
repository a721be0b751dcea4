//! Decides which proxy reads a blob from which other proxy. Pure: the time is an argument.
//!
//! [`Tracker`] is the rule, and [`simulation`] runs it with thousands of nodes on simulated links.
//! `docs/design/peer-exchange.md` explains both.

pub mod simulation;
mod tracker;

pub use tracker::Tracker;
