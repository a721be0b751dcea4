//! Gives back the space of images that nobody uses.
//!
//! [`usage_log`] records on each node which images are pulled. The leader ([`collector`]) removes unused images from the
//! replicated state, and with them what only they needed. [`unneeded_copies`] then deletes the copies on this disk that
//! no record names any more (ADR 27).

pub(crate) mod collector;
mod eviction;
#[cfg(test)]
mod fixture;
mod requests;
mod selection;
#[cfg(test)]
mod simulation;
pub(crate) mod unneeded_copies;
pub(crate) mod usage_log;
