//! Records the repositories of access rules as private.
//!
//! A node enforces its own rules without that record. The record keeps the images private where the rule is unknown: on
//! a node that has not reloaded yet, after a rollback, and after the rule is removed.

use std::sync::Arc;
use std::time::Duration;

use meta::{Change, Command, ReadError, SetVisibility, Visibility, view};
use oci::Repository;
use raft::{ChangeFollower, Changes, MetaHandle};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::rules::{RuleSettings, Rules};
use crate::worker::{Next, Worker, WorkerError, Workers};

/// Repositories that are read at a time.
const PAGE: usize = 1000;

/// Records the repository as private, unless it is. Returns once this node's state has the record.
///
/// # Errors
/// [`WorkerError`] without a quorum, or if the state is unreadable.
pub(crate) async fn record(metadata: &MetaHandle, repository: &Repository) -> Result<(), WorkerError> {
    if !is_recorded(metadata, repository)? {
        let (repository, public) = (repository.clone(), false);
        let private = Command::SetVisibility(SetVisibility { repository, public });
        metadata.write(private).await?.accepted()?;
        metadata.linearizable().await?;
    }
    Ok(())
}

/// Whether this node's state has the repository as private.
pub(super) fn is_recorded(metadata: &MetaHandle, repository: &Repository) -> Result<bool, ReadError> {
    let visibility = view::visibility(&metadata.local(), repository)?;
    Ok(matches!(visibility, Some(Visibility::Private { .. })))
}

/// Starts to record the repositories that were cached before their rule, and those that a node without the rule or a
/// restore makes public.
pub(crate) fn start(metadata: MetaHandle, rules: Rules, workers: &Workers) {
    workers.start(PrivacyCheck {
        follower: metadata.follow_changes(|change| matches!(change, Change::Access(_))),
        metadata,
        rules,
        checked: None,
        changes: Changes::default(),
    });
}

struct PrivacyCheck {
    metadata: MetaHandle,
    rules: Rules,
    follower: ChangeFollower,
    /// The rules with which all repositories were checked. `None` if a check has failed since.
    checked: Option<Arc<RuleSettings>>,
    changes: Changes,
}

impl Worker for PrivacyCheck {
    const NAME: &'static str = "access rules";
    const INTERVAL: Duration = Duration::from_secs(5);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let settings = self.rules.current();
        let is_checked = self.checked.take().is_some_and(|old| Arc::ptr_eq(&old, &settings));
        match std::mem::take(&mut self.changes) {
            _ if settings.rules.is_empty() => {}
            Changes::Records(changes) if is_checked => {
                for change in changes {
                    if let Change::Access(repository) = change {
                        self.check(&repository).await?;
                    }
                }
            }
            _ => self.check_all().await?,
        }
        self.checked = Some(settings);
        Ok(Next::Interval)
    }

    async fn wait(&mut self, pause: Duration) {
        tokio::select! {
            changes = self.follower.next() => self.changes = changes,
            () = self.rules.changed() => {}
            () = sleep(pause), if self.checked.is_none() => {}
        }
    }
}

impl PrivacyCheck {
    async fn check_all(&self) -> Result<(), WorkerError> {
        let mut after = None;
        loop {
            let page = view::list_repositories(&self.metadata.local(), after, PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(*last);
            for (_, repository) in &page {
                self.check(repository).await?;
            }
            yield_now().await;
        }
    }

    async fn check(&self, repository: &Repository) -> Result<(), WorkerError> {
        if self.rules.cover(repository) {
            record(&self.metadata, repository).await
        } else {
            Ok(())
        }
    }
}
