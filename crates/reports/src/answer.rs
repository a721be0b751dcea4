//! The answers of single nodes, which the reports merge.

use crate::client::RequestError;

/// The answer of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<T> {
    /// The node's name.
    pub node: String,
    pub result: Result<T, RequestError>,
}

impl<T> Answer<T> {
    /// Whether the node responded, even if with an error.
    pub fn is_reachable(&self) -> bool {
        !matches!(self.result, Err(RequestError::Unreachable(_)))
    }
}

/// Returns the function that says whether an epoch is the latest of `epochs`. The log restarts in each epoch, so terms
/// and indexes only count within it. A node of an earlier release, which reports none, may be in the latest.
pub(crate) fn is_latest_epoch(epochs: &mut dyn Iterator<Item = Option<u64>>) -> impl Fn(Option<u64>) -> bool + use<> {
    let latest = epochs.flatten().max();
    move |epoch| epoch.is_none() || epoch == latest
}
