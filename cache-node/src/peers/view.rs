//! The cache nodes as this node sees them at one moment: their ordinals, addresses and health.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use node_client::{NodeUrl, NodeUrlError};
use proto::v1::peer_client::PeerClient;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use super::health::PeerHealth;
use super::{PeerAddress, grpc_client};

/// How long another node may continue a fetch that it took over while this node was down: enough for ten gigabytes at
/// 100 Mb/s.
const TAKEN_OVER_MAX: Duration = Duration::from_secs(15 * 60);

/// The number of a cache node, from 0. It is also the node's key in the layout's `slots`.
pub(crate) type Ordinal = u32;

/// All cache nodes, and which of them are up. A new view replaces it when nodes join or are decommissioned.
pub(crate) struct PeerView {
    pub(super) own: Ordinal,
    replicas_max: NonZeroU8,
    pub(super) peers: Vec<Arc<Peer>>,
    /// The nodes that are being decommissioned. Other nodes copy blobs from them, and no new blobs are placed on them.
    pub(super) leaving: BTreeSet<Ordinal>,
    /// The zones of the nodes that have one.
    pub(super) zones: BTreeMap<Ordinal, String>,
    restarted_at: Option<Instant>,
}

/// One cache node, which may be this node. Successive views share it as long as its address stays the same.
pub(crate) struct Peer {
    pub(crate) ordinal: Ordinal,
    pub(super) address: PeerAddress,
    /// Its registry port, for manifests and blobs.
    pub(super) registry: NodeUrl,
    /// Its gRPC port.
    pub(super) grpc: Endpoint,
    /// Connected when first used.
    pub(super) client: OnceLock<PeerClient<Channel>>,
    pub(super) health: PeerHealth,
}

/// A URL of a peer is invalid.
#[derive(Debug, thiserror::Error)]
pub enum PeerUrlError {
    /// The URL of its registry port.
    #[error("registry url of peer {ordinal}")]
    Registry { ordinal: Ordinal, source: NodeUrlError },
    /// The URL of its gRPC port.
    #[error("grpc url of peer {ordinal}")]
    Grpc {
        ordinal: Ordinal,
        source: tonic::transport::Error,
    },
}

impl Peer {
    fn new(address: &PeerAddress) -> Result<Self, PeerUrlError> {
        let ordinal = address.ordinal;
        let registry = address.registry.parse();
        Ok(Self {
            ordinal,
            address: address.clone(),
            registry: registry.map_err(|source| PeerUrlError::Registry { ordinal, source })?,
            grpc: grpc_client::endpoint(address).map_err(|source| PeerUrlError::Grpc { ordinal, source })?,
            client: OnceLock::new(),
            health: PeerHealth::default(),
        })
    }
}

impl PeerView {
    /// Creates the view of node `own`. Peers count as up until a request fails. Each blob has `replicas_max` replicas, if
    /// there are enough nodes.
    ///
    /// # Errors
    /// [`PeerUrlError`] naming the peer.
    pub(crate) fn new(own: Ordinal, replicas_max: NonZeroU8, peers: &[PeerAddress]) -> Result<Self, PeerUrlError> {
        let peers = peers.iter().map(|address| Peer::new(address).map(Arc::new));
        Ok(Self {
            own,
            replicas_max,
            peers: peers.collect::<Result<_, _>>()?,
            leaving: BTreeSet::new(),
            zones: BTreeMap::new(),
            restarted_at: None,
        })
    }

    /// Notes that this node has run before and was down until now.
    pub(crate) fn after_restart(self) -> Self {
        Self {
            restarted_at: Some(Instant::now()),
            ..self
        }
    }

    /// Creates a new view for the same node, with exactly the nodes at `addresses`. The nodes in `leaving` are being
    /// decommissioned. Nodes with an invalid URL are omitted.
    pub(super) fn with_nodes<'a>(
        &self,
        addresses: impl IntoIterator<Item = &'a PeerAddress>,
        leaving: BTreeSet<Ordinal>,
    ) -> Self {
        let peer = |address: &PeerAddress| {
            let same = self.peers.iter().find(|peer| peer.address == *address);
            same.map_or_else(|| Peer::new(address).map(Arc::new).ok(), |peer| Some(Arc::clone(peer)))
        };
        Self {
            peers: addresses.into_iter().filter_map(peer).collect(),
            leaving,
            zones: self.zones.clone(),
            ..*self
        }
    }

    /// Number of replicas of each blob: the configured number, but at most the number of nodes that are not being
    /// decommissioned.
    pub(crate) fn copies(&self) -> usize {
        let staying = self.peers.iter().filter(|peer| !self.is_leaving(peer.ordinal));
        usize::from(self.replicas_max.get()).min(staying.count())
    }

    /// The configured number of replicas of each blob.
    pub(crate) fn replicas_max(&self) -> NonZeroU8 {
        self.replicas_max
    }

    pub(crate) fn zones(&self) -> &BTreeMap<Ordinal, String> {
        &self.zones
    }

    pub(crate) fn is_leaving(&self, ordinal: Ordinal) -> bool {
        self.leaving.contains(&ordinal)
    }

    /// Whether another node may still be busy with a fetch that it took over while this node was down.
    pub(crate) fn has_restarted_recently(&self) -> bool {
        self.restarted_at.is_some_and(|at| at.elapsed() < TAKEN_OVER_MAX)
    }

    pub(crate) fn own(&self) -> Ordinal {
        self.own
    }

    /// The node at `ordinal`, if it belongs to the cluster.
    pub(crate) fn peer(&self, ordinal: Ordinal) -> Option<&Arc<Peer>> {
        self.peers.iter().find(|peer| peer.ordinal == ordinal)
    }

    /// Whether the node with this gRPC address, `host:port`, is up.
    pub(crate) fn is_up_at(&self, grpc_address: &str) -> bool {
        self.ordinal_at(grpc_address).is_some_and(|ordinal| self.is_up(ordinal))
    }

    /// Returns the node with this gRPC address, `host:port`.
    pub(crate) fn ordinal_at(&self, grpc_address: &str) -> Option<Ordinal> {
        let mut peers = self.peers.iter();
        let peer = peers.find(|peer| peer.address.grpc_address() == grpc_address);
        peer.map(|peer| peer.ordinal)
    }

    /// All nodes but this one.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.peers.iter().filter(|peer| peer.ordinal != self.own)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn address(ordinal: u32) -> PeerAddress {
        PeerAddress {
            ordinal,
            grpc: format!("http://127.0.0.1:{}", 5100 + ordinal),
            registry: format!("http://127.0.0.1:{}", 5000 + ordinal),
            admin: None,
        }
    }

    /// The view of node `own` among `n` nodes, with three replicas of each blob.
    pub(crate) fn view(own: Ordinal, n: u32) -> PeerView {
        let peers: Vec<_> = (0..n).map(address).collect();
        PeerView::new(own, NonZeroU8::new(3).unwrap(), &peers).unwrap()
    }

    /// All views that node `own` can have while `n` nodes join and are decommissioned.
    pub(crate) fn views_while_scaling(own: Ordinal, n: u32) -> Vec<PeerView> {
        let sets = || (0..1u32 << n).map(|bits| (0..n).filter(move |ordinal| bits >> ordinal & 1 == 1));
        let with = |listed: Vec<_>| sets().map(move |leaving| view(own, n).with_nodes(&listed, leaving.collect()));
        sets().flat_map(|listed| with(listed.map(address).collect())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_restart_is_recent_for_a_while() {
        assert!(!view(0, 3).has_restarted_recently(), "its first start");
        let view = view(0, 3).after_restart();
        assert!(view.has_restarted_recently());
        tokio::time::advance(TAKEN_OVER_MAX).await;
        assert!(!view.has_restarted_recently());
    }

    #[test]
    fn nodes_keep_their_health_when_others_join_or_leave() {
        let before = view(0, 2);
        before.mark_down(1, "no response");
        let invalid = PeerAddress {
            registry: "nowhere".to_owned(),
            ..address(3)
        };
        let after = before.with_nodes(&[address(0), address(1), address(2), invalid], BTreeSet::new());
        assert_eq!(after.others().map(|peer| peer.ordinal).collect::<Vec<_>>(), [1, 2]);
        assert!(!after.is_up(1) && after.is_up(2));
        assert_eq!((before.copies(), after.copies()), (2, 3));
        let moved = PeerAddress {
            registry: "http://127.0.0.2:5001".to_owned(),
            ..address(1)
        };
        assert!(
            after.with_nodes(&[moved], BTreeSet::new()).is_up(1),
            "it may respond at its new address"
        );
    }
}
