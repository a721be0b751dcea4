//! The commands `move` and `take-over`: change how the running cluster uses its object store.

use proto::object_store::Home;
use proto::v1::ChangeObjectStoreRequest;

use super::leader_request::{LeaderRequestError, ask_leader};
use crate::config::Config;

/// Sets where blobs should be. The nodes move them in the background.
///
/// # Errors
/// [`LeaderRequestError`] if the cluster has no store, or no leader responds.
pub async fn move_blobs(config: &Config, to: Home) -> Result<(), LeaderRequestError> {
    send(config, to.name(), false).await
}

/// Makes the cluster the owner of its store, whichever one that is now.
///
/// # Errors
/// As [`move_blobs`].
pub async fn take_over_store(config: &Config) -> Result<(), LeaderRequestError> {
    send(config, "", true).await
}

async fn send(config: &Config, home: &str, take_over: bool) -> Result<(), LeaderRequestError> {
    let changed = ask_leader(config, |mut leader| async move {
        let home = home.to_owned();
        leader
            .change_object_store(ChangeObjectStoreRequest { home, take_over })
            .await
    });
    changed.await.map(drop)
}
