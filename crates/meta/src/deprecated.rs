//! The public items of the early 0.2.0 that have been replaced.

/// The number of blobs and children that a manifest may name at every feature level.
#[deprecated(note = "use `references_max`")]
pub const REFERENCES_MAX: usize = 1024;
