//! The work that a cluster still has to do after a resize, a failure or `kuik blobs move`. Pure.

use proto::object_store::Home;
use serde::Serialize;

use super::ClusterStatus;
use crate::text::{count, size};

/// The first thing that a cluster waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Backlog {
    /// The kind of work, for people. It stays the same while `left` goes down.
    pub work: &'static str,
    /// The bytes or blobs that are left; 0 if the work has no size.
    pub left: u64,
    /// What is left, for people.
    pub detail: String,
}

impl Backlog {
    /// Returns `None` if every node is a member with all its replicas, and the blobs are at their home.
    pub(super) fn of(status: &ClusterStatus) -> Option<Self> {
        let backlog = |work, left, detail| Some(Self { work, left, detail });
        let (replicas, store) = (status.replicas, status.object_store.as_ref());
        if replicas.missing > 0 {
            let detail = format!(
                "{} ({}) left",
                count(replicas.missing, "replica"),
                size(replicas.missing_bytes)
            );
            return backlog("replicating blobs", replicas.missing_bytes, detail);
        }
        match store.map(|store| (store.home, store.waiting, store.objects.count)) {
            Some((Home::Nodes, _, left @ 1..)) => {
                return backlog(
                    "moving blobs to the nodes",
                    left,
                    format!("{} left", count(left, "blob")),
                );
            }
            Some((Home::Store | Home::Both, left @ 1.., _)) => {
                return backlog("uploading blobs", left, format!("{} left", count(left, "blob")));
            }
            _ => {}
        }
        let waited_for = status.nodes.iter().filter(|node| {
            let report = node.status.as_ref();
            report.is_none_or(|report| report.is_counting || report.node_id.is_none())
        });
        let names: Vec<&str> = waited_for.map(|node| node.name.as_str()).collect();
        if !names.is_empty() {
            return backlog("waiting for nodes", 0, names.join(", "));
        }
        let n_members = status.voters.len() + status.learners.len();
        match status.quorum {
            false => backlog("waiting for a quorum", 0, "no leader".to_owned()),
            true if n_members > status.nodes.len() => backlog(
                "removing nodes",
                0,
                format!("{n_members} members, {} wanted", status.nodes.len()),
            ),
            true => None,
        }
    }
}
