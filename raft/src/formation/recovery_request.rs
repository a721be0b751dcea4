//! Answers an operator's requests to recover a cluster that has lost its quorum.
//!
//! A request names the lost disks. The node recovers the cluster only if it finds that exactly these disks are lost, so
//! an operator never confirms a plan that has since changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meta::{LogPosition, view};
use proto::v1 as pb;
use proto::v1::recover_response::Verdict;

use super::plan::{PeerState, PeerStates, members};
use super::probe;
use super::recovery::{self, Hold, Lost, Survivor, WayOut};
use super::watch::ClusterWatch;
use crate::api::service::RecoverCall;

/// Time for the reply to arrive before the process ends.
const REPLY_TIME: Duration = Duration::from_millis(500);

/// The names of nodes by address. A name is the ordinal, by which operators know the node.
type Names = BTreeMap<String, String>;

impl ClusterWatch {
    /// Reports how the cluster can be recovered. If the request confirms the recovery, plans the next epoch, ends the
    /// process and returns true.
    pub(super) async fn answer(&self, call: RecoverCall) -> bool {
        let peers = probe::all(&self.joiner.peers, &self.others()).await;
        let names = self.names();
        let survivor = self.survivor().await;
        let verdict = match (self.leader(&peers), &survivor) {
            // A leader needs a moment to notice that it has lost its quorum.
            (Some(_), Ok(node)) if recovery::lacks_majority(node, &recovery::lost(node, &peers)) => {
                Verdict::Refused("most voters are missing, but a node still leads: try again".to_owned())
            }
            (Some(leader), _) => {
                let leader = name(&names, &leader);
                Verdict::NotNeeded(format!("node {leader} leads the cluster with a quorum"))
            }
            (None, Ok(node)) => self.decide(node, &peers, &names, &call.request),
            (None, Err(hold)) => refusal(hold),
        };
        let has_begun = matches!(verdict, Verdict::Begun(_));
        let response = pb::RecoverResponse {
            nodes: survivor.map_or_else(|_| Vec::new(), |node| report(&node, &peers, &names)),
            verdict: Some(verdict),
        };
        // The caller may have given up, but the epoch is planned.
        call.reply.send(response).ok();
        if has_begun {
            tokio::time::sleep(REPLY_TIME).await;
            self.restart();
        }
        has_begun
    }

    fn decide(&self, node: &Survivor<'_>, peers: &PeerStates, names: &Names, request: &pb::RecoverRequest) -> Verdict {
        let lost = match recovery::check(node, peers) {
            Ok(WayOut::Continue(lost)) => lost,
            Ok(WayOut::Join(cluster)) => {
                return Verdict::NotNeeded(format!("this cluster was already recovered as cluster {cluster}"));
            }
            Err(hold) => return refusal(&hold),
        };
        let found = names_of(&lost, node, names);
        let declared: BTreeSet<String> = request.lost.iter().cloned().collect();
        let disks = pb::LostDisks {
            nodes: found.iter().cloned().collect(),
        };
        if !request.apply || declared != found {
            return Verdict::Possible(disks);
        }
        if self.plan_epoch(&lost) {
            Verdict::Begun(disks)
        } else {
            Verdict::Refused("the next epoch cannot be recorded on the disk of this node".to_owned())
        }
    }

    /// Returns the address of a leader with a quorum.
    fn leader(&self, peers: &PeerStates) -> Option<String> {
        let status = self.handle.status().borrow().clone();
        if status.is_leader() && status.has_quorum {
            return Some(self.joiner.config.addresses.grpc.clone());
        }
        let mut leaders = members(peers).filter(|(_, peer)| peer.leads && peer.cluster == status.cluster);
        leaders.next().map(|(address, _)| address.clone())
    }

    /// Names the nodes by their ordinals: in the configuration, or in the layout if they joined later.
    fn names(&self) -> Names {
        let members = self.handle.status().borrow().members.clone();
        let layout = view::layout(&self.handle.local()).unwrap_or_default();
        let joined = layout
            .slots
            .iter()
            .filter_map(|(ordinal, id)| Some((members.get(id)?.address.clone(), ordinal.to_string())));
        let configured = self.joiner.config.peers.iter();
        let configured = configured.map(|peer| (peer.address.clone(), peer.ordinal.to_string()));
        joined.chain(configured).collect()
    }
}

fn refusal(hold: &Hold) -> Verdict {
    match hold {
        Hold::NotNeeded(reason) => Verdict::NotNeeded(reason.clone()),
        Hold::NotThisNode(reason) | Hold::Silent(reason) => Verdict::Refused(reason.clone()),
    }
}

/// Returns the names of the nodes whose disks are lost.
fn names_of(lost: &Lost, node: &Survivor<'_>, names: &Names) -> BTreeSet<String> {
    let voters = lost.voters.iter().filter_map(|voter| node.addresses.get(voter));
    voters.chain(&lost.silent).map(|address| name(names, address)).collect()
}

fn name(names: &Names, address: &String) -> String {
    names.get(address).unwrap_or(address).clone()
}

/// Describes all nodes: first this node, then the other nodes in the order of their names.
fn report(node: &Survivor<'_>, peers: &PeerStates, names: &Names) -> Vec<pb::RecoveryNode> {
    let lost = recovery::lost(node, peers);
    let votes = |address: &str, voters: &BTreeSet<u64>| {
        let mut voters = voters.iter().filter_map(|voter| node.addresses.get(voter));
        voters.any(|voter| voter == address)
    };
    let all_voters: BTreeSet<u64> = node.voter_sets.iter().flatten().copied().collect();
    let describe = |address: &String, disk: pb::DiskState, last_log: Option<LogPosition>| pb::RecoveryNode {
        name: name(names, address),
        address: address.clone(),
        votes: votes(address, &all_voters),
        disk: disk.into(),
        last_log: last_log.map(|last| pb::LogId {
            term: last.term,
            index: last.index,
        }),
    };
    let peer = |(address, state): (&String, &Option<PeerState>)| {
        let disk = match state {
            None => pb::DiskState::Unknown,
            Some(_) if votes(address, &lost.voters) => pb::DiskState::Replaced,
            Some(_) => pb::DiskState::Present,
        };
        let last_log = match state {
            Some(PeerState::Member(member)) if member.cluster == node.member.cluster => member.last_log,
            _ => None,
        };
        describe(address, disk, last_log)
    };
    let own = describe(&node.address.to_owned(), pb::DiskState::Present, Some(node.last_log));
    let mut others: Vec<_> = peers.iter().map(peer).collect();
    others.sort_by(|one, other| one.name.cmp(&other.name));
    std::iter::once(own).chain(others).collect()
}
