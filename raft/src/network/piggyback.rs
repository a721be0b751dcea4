//! Piggybacks the commit index on the next entry, if that entry follows immediately.
//!
//! Requests to a follower are sent one after the other. A client that writes again as soon as its last write is committed
//! would find a request without entries in flight each time, and wait for two round trips instead of one.

use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use tokio::time::timeout;

/// The longest delay before followers learn of a commit. This is the resolution of the timer.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The content of a request to a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    /// Only the commit index, which every later request has, too.
    Empty,
    /// Writes of clients.
    Writes,
    /// Entries of Raft itself. Their commit is announced immediately, since it may end the replication to this
    /// follower.
    Protocol,
}

/// Drops an empty request that follows writes, if another request follows immediately.
pub(super) fn piggyback<T>(
    requests: impl Stream<Item = T> + Unpin,
    content: fn(&T) -> Content,
) -> impl Stream<Item = T> {
    stream::unfold(
        (requests.fuse(), Content::Empty),
        move |(mut requests, last)| async move {
            let mut request = requests.next().await?;
            if (last, content(&request)) == (Content::Writes, Content::Empty)
                && let Ok(Some(next)) = timeout(WAIT_MAX, requests.next()).await
            {
                request = next;
            }
            let last = content(&request);
            Some((request, (requests, last)))
        },
    )
}

#[cfg(test)]
mod tests {
    use super::Content::{Empty, Protocol, Writes};
    use super::*;

    /// Returns the requests that are sent, of those that arrive after so many milliseconds each.
    async fn sent(requests: &[(u64, Content)]) -> Vec<Content> {
        let requests = stream::iter(requests).then(|(after_ms, content)| async move {
            tokio::time::sleep(Duration::from_millis(*after_ms)).await;
            *content
        });
        piggyback(Box::pin(requests), |content| *content).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn commit_travels_with_the_next_write_or_else_alone() {
        assert_eq!(
            sent(&[(0, Writes), (0, Empty), (0, Writes), (0, Empty)]).await,
            [Writes, Writes, Empty]
        );
        assert_eq!(
            sent(&[(0, Writes), (0, Empty), (5, Writes)]).await,
            [Writes, Empty, Writes]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn first_request_and_the_commit_of_a_membership_are_always_sent() {
        let requests = [Empty, Protocol, Empty, Writes];
        assert_eq!(sent(&requests.map(|content| (0, content))).await, requests);
    }
}
