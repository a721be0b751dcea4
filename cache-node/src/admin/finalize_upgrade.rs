//! The command `settle`: ends the rollback period after an upgrade, so that the cluster uses the new features at once.

use proto::v1::SettleRequest;

use super::leader_request::{LeaderRequestError, ask_leader};
use crate::config::Config;

/// Ends the rollback period. Returns the new feature level.
///
/// # Errors
/// [`LeaderRequestError`] if a node runs an older version, or no leader responds.
pub async fn settle(config: &Config) -> Result<u32, LeaderRequestError> {
    let settled = ask_leader(
        config,
        |mut leader| async move { leader.settle(SettleRequest {}).await },
    );
    Ok(settled.await?.feature_level)
}
