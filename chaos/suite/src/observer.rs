//! Watches the cluster during a run: its identity, the images that it acknowledges, and whether it has converged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use e2e::{stored_blobs, wait};
use proto::report::{NodeStatus, Role};

use crate::acknowledged::AcknowledgedImages;
use crate::configuration::SOURCE_HOST;
use crate::history::Recorder;
use crate::site::Site;

const INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for the nodes to agree and to make all copies, on a busy machine.
pub(crate) const CONVERGENCE_DEADLINE: Duration = Duration::from_secs(120);

/// Observes a cluster through the reports and the disks of its nodes.
#[derive(Clone, Copy)]
pub(crate) struct Observer<'run> {
    pub(crate) site: &'run Site,
    pub(crate) acknowledged: &'run AcknowledgedImages,
    pub(crate) recorder: &'run Recorder,
}

impl Observer<'_> {
    /// Observes the cluster until `ended` is set.
    pub(crate) fn observe_until(&self, ended: &AtomicBool) {
        while !ended.load(Ordering::Relaxed) {
            self.observe();
            sleep(INTERVAL);
        }
        // The fault that has ended the run may have formed a second cluster.
        self.observe();
    }

    /// Waits until all nodes agree and have all copies.
    pub(crate) fn wait_converged(&self, deadline: Duration) -> Result<()> {
        wait::until(deadline, "the cluster to converge", || {
            let statuses = self.observe();
            if let Some(difference) = difference(&statuses, self.site.nodes.len()) {
                bail!("{difference}");
            }
            match self.acknowledged.n_uncopied() {
                0 => Ok(Some(())),
                n => bail!("{n} images lack copies"),
            }
        })
    }

    /// Waits until as many nodes vote as should. A replaced disk starts without a vote.
    pub(crate) fn wait_votes(&self) -> Result<()> {
        let n_nodes = self.site.nodes.len();
        wait::until(CONVERGENCE_DEADLINE, "the nodes to have their votes", || {
            let statuses = self.observe();
            let have_votes = |status: &NodeStatus| has_votes(status, n_nodes);
            Ok((statuses.len() == n_nodes && statuses.iter().all(have_votes)).then_some(()))
        })
    }

    /// Records the clusters and images that the nodes report, and returns the status of each node that answers.
    fn observe(&self) -> Vec<NodeStatus> {
        let observation = self.acknowledged.observe();
        let mut statuses = Vec::new();
        for node in &self.site.nodes {
            let Ok(status) = node.status() else { continue };
            if let Some(id) = &status.cluster_id {
                let mut history = self.recorder.history();
                history.cluster_ids.entry(id.clone()).or_insert(self.recorder.now());
                if let Some(epoch) = status.epoch {
                    history.epochs.entry(epoch).or_insert(self.recorder.now());
                }
            }
            statuses.push(status);
        }
        self.note_leader(&statuses);
        // Only the node with the newest state lists its images, because the lists take much of the CPU in a long run.
        let newest = statuses
            .iter()
            .max_by_key(|status| (status.epoch, status.applied_index));
        let report = newest.and_then(|status| self.site.nodes[status.ordinal as usize].images().ok());
        let complete: BTreeMap<_, _> = report
            .into_iter()
            .flat_map(|report| report.images)
            .filter(|image| image.complete)
            .map(|image| (format!("{}:{}", image.repository, image.tag), image))
            .collect();
        let disks = self.stored();
        let images = self.site.source.images().clone();
        for image in images {
            let name = format!("{SOURCE_HOST}/{}", image.name);
            let Some(reported) = complete
                .get(&name)
                .filter(|reported| reported.digest == image.digests.top)
            else {
                continue;
            };
            let n_stored = |blob: &String| disks.iter().filter(|disk| disk.contains(blob)).count();
            let n_copies = if reported.in_store {
                self.site.n_copies()
            } else {
                image.blobs.iter().map(n_stored).min().unwrap_or(0)
            };
            let copied_at = (n_copies >= self.site.n_copies()).then(|| self.recorder.now());
            // After the loss of a disk, a node may not know yet that the only copy was there.
            if n_copies > 0 {
                self.acknowledged.acknowledge(observation, image.number, copied_at);
            }
        }
        statuses
    }

    fn note_leader(&self, statuses: &[NodeStatus]) {
        let leaders = statuses
            .iter()
            .filter(|status| status.role == Role::Leader && status.has_quorum());
        let leader = leaders
            .max_by_key(|status| (status.epoch, status.term))
            .map(|status| status.ordinal);
        let mut history = self.recorder.history();
        if history.leaders.last().is_none_or(|(_, last)| *last != leader) {
            history.leaders.push((self.recorder.now(), leader));
        }
    }

    /// Returns the blobs on each disk. A disk without power, or without any blob, counts as empty.
    fn stored(&self) -> Vec<BTreeSet<String>> {
        let nodes = self.site.nodes.iter();
        nodes.map(|node| stored_blobs(&node.data).unwrap_or_default()).collect()
    }
}

/// Whether a node sees the expected votes: the largest odd number of nodes, of which the suite has at most five.
fn has_votes(status: &NodeStatus, n_nodes: usize) -> bool {
    let n_voters = n_nodes - usize::from(n_nodes.is_multiple_of(2));
    status.voters.len() == n_voters && status.learners.len() == n_nodes - n_voters
}

/// Returns in which way the nodes have not converged, or `None` if they have.
fn difference(statuses: &[NodeStatus], n_nodes: usize) -> Option<String> {
    let Some(first) = statuses.first().filter(|_| statuses.len() == n_nodes) else {
        return Some(format!("{} of {n_nodes} nodes answer", statuses.len()));
    };
    let last_index = statuses.iter().map(|status| status.last_log_index).max();
    statuses.iter().find_map(|status| {
        let problem = if status.cluster_id.is_none() || status.cluster_id != first.cluster_id {
            "is in another cluster"
        } else if status.leader.is_none() || status.leader != first.leader {
            "has another leader or none"
        } else if !has_votes(status, n_nodes) {
            "sees other votes than expected"
        } else if Some(status.applied_index) != last_index {
            "is behind"
        } else if status.copies.missing > 0 || !status.fills.is_empty() {
            "lacks copies"
        } else if status.object_store.as_ref().is_some_and(|store| store.waiting > 0) {
            "has blobs to upload"
        } else {
            return None;
        };
        Some(format!("node {} {problem}", status.ordinal))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// From JSON, so that later fields of the report get their defaults.
    fn status(ordinal: u32) -> NodeStatus {
        let status = json!({
            "node_id": ordinal + 1, "ordinal": ordinal, "cluster_id": "a", "role": "follower", "leader": 1, "term": 3,
            "last_log_index": 9, "applied_index": 9, "voters": [1, 2, 3], "learners": [], "fills": [], "degraded": [],
            "blobs": { "count": 0, "bytes": 0 }, "copies": { "expected": 0, "missing": 0 },
            "disk": { "free_bytes": 0, "total_bytes": 0 },
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn cluster_has_converged_when_all_nodes_agree() {
        assert_eq!(difference(&[status(0), status(1), status(2)], 3), None);
        assert!(difference(&[status(0), status(1)], 3).is_some());
        let changes: [fn(&mut NodeStatus); 5] = [
            |status| status.cluster_id = Some("b".to_owned()),
            |status| status.leader = None,
            |status| status.learners = vec![4],
            |status| status.applied_index = 8,
            |status| status.copies.missing = 1,
        ];
        for change in changes {
            let mut other = status(1);
            change(&mut other);
            assert!(
                difference(&[status(0), other.clone(), status(2)], 3).is_some(),
                "{other:?}"
            );
        }
    }

    #[test]
    fn one_of_four_nodes_has_no_vote() {
        let mut status = status(0);
        assert!(has_votes(&status, 3) && !has_votes(&status, 4));
        status.learners = vec![4];
        assert!(has_votes(&status, 4) && !has_votes(&status, 3));
    }
}
