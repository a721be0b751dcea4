//! Port [`Connect`]: how a node connects to others; and the pool of its connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto::v1::raft_client::RaftClient;
use tonic::transport::{Channel, Endpoint};

/// Largest gRPC message. One with 1 MiB of entries is far smaller; a single entry may have 4 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// Timeout of a connection attempt. A healthy peer accepts immediately; a longer wait only delays an election.
const CONNECT_DEADLINE: Duration = Duration::from_millis(500);

/// Idle time after which a connection is checked, and the timeout of that check. It detects a peer that vanished
/// without closing its connections.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// An address that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{address:?} is not the address of a node")]
pub struct BadAddress {
    /// The address as it was configured.
    pub address: String,
    /// Why it does not parse.
    pub source: tonic::transport::Error,
}

/// Creates channels to other nodes.
///
/// An implementation resolves the stable name in a node's address. It connects when the channel is first used, and
/// again after the connection broke. It must not block.
pub trait Connect: Send + Sync + 'static {
    /// Returns a channel to the node at `address`.
    ///
    /// # Errors
    /// [`BadAddress`] if the address does not parse. An unreachable node only fails the calls on the channel.
    fn channel(&self, address: &str) -> Result<Channel, BadAddress>;
}

/// Connects without encryption. Only for networks that are private to the nodes, and for tests.
#[derive(Debug, Clone, Copy, Default)]
pub struct PlainConnect;

impl Connect for PlainConnect {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        Ok(endpoint("http", address)?.connect_lazy())
    }
}

/// Returns an endpoint with the timeouts and limits of every connection between nodes.
///
/// # Errors
/// [`BadAddress`] if the address does not parse.
pub fn endpoint(scheme: &str, address: &str) -> Result<Endpoint, BadAddress> {
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}")).map_err(|source| BadAddress {
        address: address.to_owned(),
        source,
    })?;
    Ok(endpoint
        .connect_timeout(CONNECT_DEADLINE)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true))
}

/// Purpose of a connection. Bulk transfers have their own, so that they never delay a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Control,
    Bulk,
}

/// The connection pool of this node: one connection per peer and lane.
pub(crate) struct Peers {
    connect: Arc<dyn Connect>,
    channels: Mutex<BTreeMap<(String, Lane), Channel>>,
}

impl Peers {
    pub(crate) fn new(connect: Arc<dyn Connect>) -> Self {
        Peers {
            connect,
            channels: Mutex::new(BTreeMap::new()),
        }
    }

    pub(crate) fn client(&self, address: &str, lane: Lane) -> Result<RaftClient<Channel>, BadAddress> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (address.to_owned(), lane);
        let channel = match channels.get(&key) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.connect.channel(address)?;
                channels.insert(key, channel.clone());
                channel
            }
        };
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }
}
