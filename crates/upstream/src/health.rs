//! What is known about the condition of source registries: their current failures, and their limits.

pub(crate) mod failures;
pub(crate) mod gate;
pub(crate) mod rate_limits;
