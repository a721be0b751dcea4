//! What is known about the condition of source registries: their current failures and their rate limits.

pub(crate) mod failures;
pub(crate) mod rate_limits;
