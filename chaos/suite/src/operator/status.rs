//! The parts of `kuik status` that an operator acts on, in the form that all versions print. Pure.

use proto::object_store::Home;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The output of `kuik status --output json`.
#[derive(Debug, Deserialize)]
pub(super) struct Status {
    pub(super) quorum: bool,
    pub(super) term: Option<u64>,
    voters: Vec<u64>,
    copies: Copies,
    object_store: Option<Store>,
    nodes: Vec<Member>,
    fills: Vec<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
struct Copies {
    complete: bool,
}

#[derive(Debug, Deserialize)]
struct Store {
    home: Home,
    objects: Count,
    waiting: u64,
    saved_ms_ago: Option<u64>,
    problem: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
struct Count {
    count: u64,
}

#[derive(Debug, Deserialize)]
struct Member {
    status: Option<NodeReport>,
}

#[derive(Debug, Deserialize)]
struct NodeReport {
    kept_removed_images: Option<u64>,
}

impl Status {
    pub(super) fn home(&self) -> Home {
        self.object_store.as_ref().map_or(Home::Nodes, |store| store.home)
    }

    pub(super) fn has_store_problem(&self) -> bool {
        self.object_store.as_ref().is_some_and(|store| store.problem.is_some())
    }

    /// Whether all nodes have joined, and none downloads or uploads anything.
    pub(super) fn is_idle(&self) -> bool {
        // Of an even number of nodes, one has no vote.
        let n_voters = self.nodes.len().saturating_sub(1) / 2 * 2 + 1;
        let is_formed = self.voters.len() >= n_voters && self.nodes.iter().all(|node| node.status.is_some());
        let is_uploading = self.object_store.as_ref().is_some_and(|store| store.waiting > 0);
        self.quorum && is_formed && self.fills.is_empty() && (!is_uploading || self.has_store_problem())
    }

    /// Whether all blobs are where they should be.
    pub(super) fn is_at_home(&self) -> bool {
        let is_moved = |store: &Store| match store.home {
            Home::Nodes => store.objects.count == 0,
            Home::Store | Home::Both => store.problem.is_none() && store.saved_ms_ago.is_some(),
        };
        self.is_idle() && self.copies.complete && self.object_store.as_ref().is_none_or(is_moved)
    }

    /// Whether it says that removed images stay for a day.
    pub(super) fn promises_grace(&self) -> bool {
        let mut reports = self.nodes.iter().filter_map(|node| node.status.as_ref());
        reports.any(|report| report.kept_removed_images.is_some_and(|n_images| n_images > 0))
    }
}

/// Returns the commands about the store that the text of `kuik status` recommends.
pub(super) fn store_advice(text: &str) -> Vec<Vec<&'static str>> {
    let known = ["blobs take-over", "blobs move --to store"].into_iter();
    let named = known.filter(|command| text.contains(&format!("kuik {command}")));
    named.map(|command| command.split(' ').collect()).collect()
}

/// Returns the command that the text of `kuik recover` recommends, without any `--force`.
pub(super) fn recovery_advice(text: &str) -> Option<[&str; 4]> {
    let (_, rest) = text.split_once("--apply --lost ")?;
    Some(["recover", "--apply", "--lost", rest.split_whitespace().next()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(store: &str) -> Status {
        let text = format!(
            r#"{{"quorum": true, "voters": [1], "copies": {{"complete": true}}, "nodes": [{{"status": {{}}}}], "fills": [],
                "object_store": {{"objects": {{"count": 2}}, {store}}}}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn blobs_are_at_home_only_after_uploads_moves_and_a_save() {
        assert!(status(r#""home": "store", "waiting": 0, "saved_ms_ago": 5"#).is_at_home());
        for store in [
            r#""home": "store", "waiting": 0"#,
            r#""home": "store", "waiting": 1, "saved_ms_ago": 5"#,
            r#""home": "both", "waiting": 0, "saved_ms_ago": 5, "problem": {"kind": "foreign"}"#,
            r#""home": "nodes", "waiting": 0, "saved_ms_ago": 5"#,
        ] {
            assert!(!status(store).is_at_home(), "{store}");
        }
    }

    #[test]
    fn advice_is_followed_without_force() {
        let text = "use another prefix, or kuik blobs take-over --force if that cluster is gone for good";
        assert_eq!(store_advice(text), [["blobs", "take-over"]]);
        let text = "To recover the cluster now, run this command with: --apply --lost 0,1 --force\n";
        assert_eq!(recovery_advice(text), Some(["recover", "--apply", "--lost", "0,1"]));
        assert_eq!(recovery_advice("The cluster has a quorum."), None);
    }
}
