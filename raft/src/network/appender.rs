//! Sends appends to one follower sequentially. Appends in quick succession share a gRPC stream, because a message in a
//! stream costs far less than a call.

use std::time::Duration;

use futures::stream;
use proto::v1 as pb;
use proto::v1::raft_client::RaftClient;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// A stream is opened for an append that follows the previous append within this time. Heartbeats are never that close
/// together.
const CLOSELY: Duration = Duration::from_millis(20);
/// How long one stream is used. It is short because a follower that shuts down waits for the stream to end.
const STREAM_USED_FOR: Duration = Duration::from_millis(250);
/// The follower ends a stream without requests after this time.
pub(crate) const STREAM_IDLE_MAX: Duration = STREAM_USED_FOR.saturating_mul(2);

/// The appends to one follower.
#[derive(Default)]
pub(super) struct Appender {
    stream: Option<AppendStream>,
    answered_at: Option<Instant>,
    /// Whether the follower is of a version without streams.
    is_unary: bool,
}

struct AppendStream {
    requests: mpsc::Sender<pb::AppendRequest>,
    responses: Streaming<pb::AppendResponse>,
    opened_at: Instant,
}

impl Appender {
    /// Sends an append and returns the response. Cancel safe: cancellation closes the stream, so a response is never
    /// mistaken for the response to a later request.
    pub(super) async fn append(
        &mut self,
        mut client: RaftClient<Channel>,
        request: pb::AppendRequest,
    ) -> Result<pb::AppendResponse, Status> {
        let streamed = match self.append_to_stream(&mut client, &request).await {
            Err(status) if status.code() == Code::Unimplemented => {
                self.is_unary = true;
                None
            }
            streamed => streamed?,
        };
        let response = match streamed {
            Some(response) => response,
            None => client.append(request).await?.into_inner(),
        };
        self.answered_at = Some(Instant::now());
        Ok(response)
    }

    /// Returns `None` if a stream is not worth it, or the follower has ended it.
    async fn append_to_stream(
        &mut self,
        client: &mut RaftClient<Channel>,
        request: &pb::AppendRequest,
    ) -> Result<Option<pb::AppendResponse>, Status> {
        let is_close = self.answered_at.is_some_and(|at| at.elapsed() < CLOSELY);
        let open = self.stream.take();
        let mut stream = match open.filter(|stream| stream.opened_at.elapsed() < STREAM_USED_FOR) {
            Some(stream) if stream.requests.try_send(request.clone()).is_ok() => stream,
            _ if is_close && !self.is_unary => AppendStream::open(client, request.clone()).await?,
            _ => return Ok(None),
        };
        let response = stream.responses.message().await?;
        self.stream = response.is_some().then_some(stream);
        Ok(response)
    }
}

impl AppendStream {
    async fn open(client: &mut RaftClient<Channel>, first: pb::AppendRequest) -> Result<Self, Status> {
        let opened_at = Instant::now();
        let (requests, mut queue) = mpsc::channel(1);
        requests.try_send(first).expect("a new queue is open and empty");
        let queue = stream::poll_fn(move |context| queue.poll_recv(context));
        Ok(Self {
            requests,
            responses: client.append_stream(queue).await?.into_inner(),
            opened_at,
        })
    }
}
