//! Decides from the answers of all nodes whether a blob is lost. Pure.

/// The answer of one node to a query for several blobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NodeAnswer {
    /// Whether the node has each blob, in the order of the query.
    Stored(Vec<bool>),
    NoResponse,
    /// The node has been unavailable for so long that the other nodes continue without it.
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// A node has the blob, or may have it.
    No,
    /// Only nodes that are down may have the blob, and they may return.
    Possible,
    /// Every node responded that it does not have the blob.
    Certain,
}

impl NodeAnswer {
    /// Whether the node has the blob at position `index` of the query.
    pub(super) fn has_blob(&self, index: usize) -> bool {
        matches!(self, Self::Stored(stored) if stored.get(index) == Some(&true))
    }
}

/// Returns whether the blob at position `index` of the query is lost, if all nodes were asked.
pub(super) fn tally(answers: &[NodeAnswer], index: usize) -> Loss {
    let has_blob = |answer: &NodeAnswer| answer.has_blob(index);
    if answers.iter().any(has_blob) || answers.contains(&NodeAnswer::NoResponse) {
        Loss::No
    } else if answers.contains(&NodeAnswer::Down) {
        Loss::Possible
    } else {
        Loss::Certain
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_is_lost_if_all_nodes_but_those_down_lack_it() {
        let (has, lacks) = (
            || NodeAnswer::Stored(vec![true, true]),
            || NodeAnswer::Stored(vec![true, false]),
        );
        let table = [
            (vec![lacks(), lacks(), lacks()], Loss::Certain),
            (vec![lacks(), lacks(), has()], Loss::No),
            (vec![lacks(), lacks(), NodeAnswer::NoResponse], Loss::No),
            (vec![lacks(), lacks(), NodeAnswer::Down], Loss::Possible),
            (vec![lacks(), NodeAnswer::NoResponse, NodeAnswer::Down], Loss::No),
            (vec![has(), NodeAnswer::Down, NodeAnswer::Down], Loss::No),
            (vec![NodeAnswer::NoResponse], Loss::No),
        ];
        for (answers, expected) in table {
            assert_eq!(tally(&answers, 1), expected, "{answers:?}");
        }
    }
}
