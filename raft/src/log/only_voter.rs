//! Makes a node the only voter of its cluster, without the consent of the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::Message;

use super::io::{LogIo, LogOp};
use super::store::Tail;
use crate::codec;
use crate::types::{CommittedLeaderId, Entry, LogId, Membership, NodeInfo, Payload, Vote};

/// Appends a membership with only `node` to the log of a stopped node, in a new term. When the node starts, it elects
/// itself and commits its whole log, because any entry may have been committed without its knowledge.
pub(crate) fn become_only_voter(log: &impl LogIo, node: u64, info: NodeInfo) -> io::Result<()> {
    let Tail { vote, last, .. } = Tail::recover(log.recover()?)?;
    let last_term = last.map_or(0, |last| last.leader_id.term);
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(last_term) + 1;
    let index = last.map_or(0, |last| last.index + 1);
    let membership = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, info)]));
    let entry = Entry {
        log_id: LogId::new(CommittedLeaderId::new(term), index),
        payload: Payload::Membership(membership.map_err(io::Error::other)?),
    };
    let vote = codec::vote_to_wire(&Vote::new_committed(term, node)).encode_to_vec();
    log.write(&[
        LogOp::Put {
            index,
            value: codec::entry_to_disk(&entry),
        },
        LogOp::Vote(vote.into()),
    ])?;
    log.sync()
}
