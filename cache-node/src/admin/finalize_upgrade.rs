//! The command `finalize-upgrade`: ends the rollback window after an upgrade, so that the cluster uses the new features
//! immediately.

use proto::v1::SettleRequest;

use super::leader_request::{LeaderRequestError, ask_leader};
use crate::config::Config;

/// Ends the rollback window. Returns the new feature level.
///
/// # Errors
/// [`LeaderRequestError`] if a node runs an older version, or no leader responds.
pub async fn finalize_upgrade(config: &Config) -> Result<u32, LeaderRequestError> {
    let reply = ask_leader(
        config,
        |mut leader| async move { leader.settle(SettleRequest {}).await },
    );
    Ok(reply.await?.feature_level)
}
