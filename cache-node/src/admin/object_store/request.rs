//! The commands `move-blobs` and `take-over-store`: change how the running cluster uses its object store.

use proto::object_store::Home;
use proto::v1::{ChangeObjectStoreReply, ChangeObjectStoreRequest};

use crate::admin::leader_request::{LeaderRequestError, ask_leader};
use crate::config::Config;

/// Sets where blobs should be, and returns whether that is a change. The nodes move the blobs in the background.
///
/// # Errors
/// [`LeaderRequestError`] if the cluster has no object store, no leader responds, or images would be lost without
/// `force`.
pub async fn move_blobs(config: &Config, to: Home, force: bool) -> Result<bool, LeaderRequestError> {
    let (home, take_over) = (to.name().to_owned(), false);
    let reply = send(config, &ChangeObjectStoreRequest { home, take_over, force }).await?;
    Ok(!reply.is_unchanged)
}

/// Makes the cluster take the lease of its object store. With `force`, it does so even if the cluster that holds the
/// lease may still be running.
///
/// # Errors
/// As [`move_blobs`].
pub async fn take_over_store(config: &Config, force: bool) -> Result<(), LeaderRequestError> {
    let (home, take_over) = (String::new(), true);
    send(config, &ChangeObjectStoreRequest { home, take_over, force })
        .await
        .map(drop)
}

async fn send(
    config: &Config,
    request: &ChangeObjectStoreRequest,
) -> Result<ChangeObjectStoreReply, LeaderRequestError> {
    ask_leader(config, |mut leader| async move {
        leader.change_object_store(request.clone()).await
    })
    .await
}
