//! Node access to private images that cannot be recorded because there is no quorum. It is stored in memory, so that
//! further nodes can pull private images until the quorum returns.
//!
//! The controller sends it to every cache node, and sends everything again once there is a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meta::NodeAccess;
use oci::Repository;
use tokio::sync::watch;
use tokio::time::Instant;

/// Node access expires this long after the controller's last heartbeat without a quorum. The controller sends a
/// heartbeat every few seconds, and once the quorum returns, it gets the node access recorded within this time.
const VALID_FOR: Duration = Duration::from_secs(2 * 60);
/// Maximum number of repositories of all nodes together: 5 000 nodes with a hundred each. They take some 50 MB.
const REPOSITORIES_MAX: usize = 500_000;

/// Which private repositories each Kubernetes node may pull, since the quorum was lost.
pub(crate) struct ProvisionalNodeAccess {
    entries: Mutex<Entries>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct Entries {
    /// The repositories by name of the Kubernetes node.
    nodes: BTreeMap<String, BTreeSet<Repository>>,
    n_repositories: usize,
    /// The controller's last heartbeat without a quorum.
    heartbeat_at: Option<Instant>,
}

impl Entries {
    fn is_valid(&self) -> bool {
        self.heartbeat_at.is_some_and(|at| at.elapsed() < VALID_FOR)
    }

    fn place(&mut self, placement: NodeAccess, existing: ExistingEntries) -> Result<(), TooMany> {
        let mut repositories: BTreeSet<Repository> = placement.repositories.into_iter().map(|item| item.0).collect();
        let previous = self.nodes.get(&placement.node);
        let n_others = self.n_repositories - previous.map_or(0, BTreeSet::len);
        if existing == ExistingEntries::Keep {
            repositories.extend(previous.into_iter().flatten().cloned());
        }
        if n_others + repositories.len() > REPOSITORIES_MAX {
            return Err(TooMany);
        }
        self.n_repositories = n_others + repositories.len();
        self.nodes.insert(placement.node, repositories);
        Ok(())
    }
}

/// The entries of all nodes exceed the limit.
#[derive(Debug, thiserror::Error)]
#[error("without a quorum, the nodes' access to more than {REPOSITORIES_MAX} private repositories cannot be stored")]
pub(crate) struct TooMany;

/// What happens to existing entries when new entries arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExistingEntries {
    /// Drop the entries of all nodes.
    DropAll,
    /// Replace the entries of the nodes that are named.
    Replace,
    /// Keep the existing entries, and add the new entries.
    Keep,
}

impl Default for ProvisionalNodeAccess {
    fn default() -> Self {
        Self {
            entries: Mutex::default(),
            changed: watch::channel(()).0,
        }
    }
}

impl ProvisionalNodeAccess {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores node access. A call without `placements` is a heartbeat, which keeps the existing entries valid.
    ///
    /// # Errors
    /// [`TooMany`] at the first entry beyond the limit. Existing entries stay.
    pub(crate) fn place(&self, placements: Vec<NodeAccess>, existing: ExistingEntries) -> Result<(), TooMany> {
        let mut entries = self.entries();
        if existing == ExistingEntries::DropAll || !entries.is_valid() {
            *entries = Entries::default();
        }
        entries.heartbeat_at = Some(Instant::now());
        let result = placements
            .into_iter()
            .try_for_each(|placement| entries.place(placement, existing));
        drop(entries);
        self.changed.send_replace(());
        result
    }

    /// Returns the repositories that `node` may pull.
    pub(crate) fn repositories(&self, node: &str) -> BTreeSet<Repository> {
        let entries = self.entries();
        let repositories = entries.nodes.get(node).filter(|_| entries.is_valid());
        repositories.cloned().unwrap_or_default()
    }

    /// Whether the controller has recently sent node access without a quorum.
    pub(crate) fn is_in_use(&self) -> bool {
        self.entries().is_valid()
    }

    /// Drops all entries, once the complete list is recorded in the replicated state.
    pub(crate) fn clear(&self) {
        *self.entries() = Entries::default();
    }

    /// Whether `node` may pull `repository`.
    pub(crate) fn contains(&self, node: &str, repository: &Repository) -> bool {
        let entries = self.entries();
        let repositories = entries.nodes.get(node).filter(|_| entries.is_valid());
        repositories.is_some_and(|repositories| repositories.contains(repository))
    }

    /// Returns a receiver that changes whenever node access arrives.
    pub(crate) fn changed(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use meta::RepositoryItem;

    use super::*;

    fn repository(name: &str) -> Repository {
        format!("h.io/{name}").parse().unwrap()
    }

    fn placement(node: &str, names: &[&str]) -> NodeAccess {
        NodeAccess {
            node: node.to_owned(),
            repositories: names.iter().map(|name| RepositoryItem(repository(name))).collect(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_access_expires_after_the_last_heartbeat() {
        let access = ProvisionalNodeAccess::default();
        let contains = |node, name| access.contains(node, &repository(name));
        access
            .place(vec![placement("a", &["x"])], ExistingEntries::Replace)
            .unwrap();
        access
            .place(vec![placement("a", &["y"])], ExistingEntries::Keep)
            .unwrap();
        access
            .place(vec![placement("b", &["z"])], ExistingEntries::Replace)
            .unwrap();
        assert!(contains("a", "x") && contains("a", "y") && contains("b", "z") && !contains("b", "x"));
        tokio::time::advance(VALID_FOR - Duration::from_secs(1)).await;
        access.place(Vec::new(), ExistingEntries::Replace).unwrap();
        tokio::time::advance(VALID_FOR - Duration::from_secs(1)).await;
        assert!(contains("a", "x"), "heartbeats keep access valid");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!contains("a", "x"));
        access
            .place(vec![placement("c", &["x"])], ExistingEntries::Keep)
            .unwrap();
        assert!(
            contains("c", "x") && !contains("a", "x"),
            "expired access does not return"
        );
        access
            .place(vec![placement("d", &[])], ExistingEntries::DropAll)
            .unwrap();
        assert!(!contains("c", "x") && access.is_in_use());
        access
            .place(vec![placement("a", &["x"])], ExistingEntries::Replace)
            .unwrap();
        access.clear();
        assert!(!contains("a", "x") && !access.is_in_use());
    }

    #[tokio::test]
    async fn number_of_repositories_is_limited() {
        let access = ProvisionalNodeAccess::default();
        access
            .place(vec![placement("a", &["x"])], ExistingEntries::Replace)
            .unwrap();
        let names: Vec<String> = (0..=REPOSITORIES_MAX).map(|n| n.to_string()).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        assert!(
            access
                .place(vec![placement("b", &names)], ExistingEntries::Replace)
                .is_err()
        );
        assert!(access.contains("a", &repository("x")), "existing access stays");
    }
}
