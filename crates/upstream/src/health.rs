//! What is known about the condition of source registries: their current failures, rate limits and retry budgets.

pub(crate) mod failures;
pub(crate) mod rate_limits;
pub(crate) mod retry_budgets;
