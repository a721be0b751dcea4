//! Connections to the cache nodes, and the order in which they are used.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

use crate::config::NodeAddress;
use crate::pki::Identity;

/// Timeout for connecting. A running node accepts immediately, but the DNS record of a new pod may take a moment.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// Interval of keep-alive pings, and the timeout for their response.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Why no connection to a node can be configured.
#[derive(Debug, thiserror::Error)]
#[error("invalid cache node address {address:?}")]
pub(crate) struct ChannelError {
    address: String,
    source: tonic::transport::Error,
}

/// One connection per node, opened on first use and again after a failure.
#[derive(Default)]
pub(crate) struct Channels {
    nodes: Vec<(u32, Channel)>,
    preferred: AtomicUsize,
}

impl Channels {
    pub(crate) fn new(nodes: &[NodeAddress], identity: Option<&Identity>) -> Result<Self, ChannelError> {
        let tls = identity.map(|identity| {
            ClientTlsConfig::new()
                .identity(tonic::transport::Identity::from_pem(&identity.cert, &identity.key))
                .ca_certificate(Certificate::from_pem(&identity.ca))
        });
        let nodes = nodes
            .iter()
            .map(|node| Ok((node.ordinal, channel(node, tls.as_ref())?)));
        Ok(Self {
            nodes: nodes.collect::<Result<_, ChannelError>>()?,
            preferred: AtomicUsize::new(0),
        })
    }

    /// Uses connections that a test has made.
    #[cfg(test)]
    pub(super) fn over(nodes: Vec<(u32, Channel)>) -> Self {
        Self {
            nodes,
            preferred: AtomicUsize::new(0),
        }
    }

    /// Returns every node once, starting with the one that responded last.
    pub(crate) fn in_turn(&self) -> impl Iterator<Item = (u32, Channel)> {
        let first = self.preferred.load(Ordering::Relaxed);
        let n_nodes = self.nodes.len();
        (0..n_nodes).map(move |turn| self.nodes[(first + turn) % n_nodes].clone())
    }

    /// Makes this node the first one from now on.
    pub(crate) fn prefer(&self, ordinal: u32) {
        if let Some(at) = self.nodes.iter().position(|(known, _)| *known == ordinal) {
            self.preferred.store(at, Ordering::Relaxed);
        }
    }
}

fn channel(node: &NodeAddress, tls: Option<&ClientTlsConfig>) -> Result<Channel, ChannelError> {
    let failed = |source| ChannelError {
        address: node.grpc.clone(),
        source,
    };
    let endpoint = Endpoint::from_shared(node.grpc.clone()).map_err(failed)?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_DEADLINE)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true);
    let secured = node.grpc.starts_with("https:").then_some(tls).flatten();
    let endpoint = match secured {
        Some(tls) => endpoint.tls_config(tls.clone()).map_err(failed)?,
        None => endpoint,
    };
    Ok(endpoint.connect_lazy())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(channels: &Channels) -> Vec<u32> {
        channels.in_turn().map(|(ordinal, _)| ordinal).collect()
    }

    #[tokio::test]
    async fn node_that_responded_last_is_called_first() {
        let node = |ordinal| NodeAddress {
            ordinal,
            grpc: format!("http://127.0.0.1:{}", 5000 + ordinal),
        };
        let channels = Channels::new(&[node(0), node(1), node(2)], None).unwrap();
        assert_eq!(order(&channels), [0, 1, 2]);
        channels.prefer(1);
        assert_eq!(order(&channels), [1, 2, 0]);
        channels.prefer(9);
        assert_eq!(order(&channels), [1, 2, 0]);
        assert!(order(&Channels::default()).is_empty());
    }

    #[test]
    fn error_contains_the_invalid_address() {
        let node = NodeAddress {
            ordinal: 0,
            grpc: "http://[".to_owned(),
        };
        let error = Channels::new(&[node], None).err().unwrap().to_string();
        assert!(error.contains("http://["), "{error}");
    }
}
