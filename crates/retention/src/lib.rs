//! Decides which images stay in the cache (ADR 52). Pure: no I/O, no clock and no randomness.
//!
//! The leader of the cache nodes describes all images to a [`Scan`], which keeps the few that may have to go. It then
//! calls [`Planner::step`] repeatedly. Each [`Decision`] says what to ask the registries, and what to delete.
//!
//! Start reading at `decide.rs`. The order of eviction is `Rank` in `image.rs`. All times are seconds of the cluster's
//! uptime.

mod answers;
mod decide;
mod eviction;
mod expiry;
#[cfg(test)]
mod fixture;
mod image;
mod lineup;
mod memory;
mod planner;
mod rules;
mod scan;
#[cfg(test)]
mod simulation;
mod space;
mod survey;

pub use answers::{Answer, Question, Topic};
pub use decide::Decision;
pub use image::{Cached, Image, Kind};
pub use planner::Planner;
pub use rules::Rules;
pub use scan::{Inventory, Purpose, Scan};
pub use space::{Blob, BlobState, Disk, shortage};
