//! Keeps the view of the cache nodes up to date with the replicated state. So nodes that join are pinged, own keys and
//! store replicas without a restart of this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::task::TaskSet;
use meta::ReadError;
use node_client::NodeClient;
use proto::node_list::{KnownNodes, ListedNode, NodeList};
use raft::MetaHandle;
use tokio::sync::watch;

use super::node_list::{leaving_nodes, node_list};
use super::view::{Ordinal, Peer, PeerView};
use super::{PeerAddress, health};
use crate::worker::{Next, Worker, WorkerError};

/// Maintains and publishes the view.
pub(super) struct Updates {
    metadata: MetaHandle,
    known: KnownNodes<PeerAddress>,
    has_tls: bool,
    view: watch::Sender<Arc<PeerView>>,
    http: NodeClient,
    tasks: TaskSet,
}

impl Worker for Updates {
    const NAME: &'static str = "node list";
    /// A check costs a few reads of small records.
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        self.read()?;
        Ok(Next::Interval)
    }
}

impl Updates {
    /// Starts with the configured nodes in `view`, and adds the nodes in the replicated state.
    pub(super) fn new(view: PeerView, metadata: MetaHandle, http: NodeClient, tasks: &TaskSet) -> Self {
        let configured = view.peers.iter().map(|peer| (peer.ordinal, peer.address.clone()));
        let mut updates = Self {
            metadata,
            known: KnownNodes::new(configured, []),
            has_tls: view
                .peers
                .iter()
                .any(|peer| peer.address.registry.starts_with("https://")),
            view: watch::Sender::new(Arc::new(view)),
            http,
            tasks: tasks.clone(),
        };
        updates.start_pings(&[]);
        // The first step repeats a read that fails, and reports the error.
        updates.read().ok();
        updates
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<PeerView>> {
        self.view.subscribe()
    }

    /// Applies the current list.
    fn read(&mut self) -> Result<(), ReadError> {
        self.learn(node_list(&self.metadata)?, leaving_nodes(&self.metadata)?);
        Ok(())
    }

    fn learn(&mut self, mut list: NodeList, leaving: Vec<ListedNode>) {
        let ordinals: BTreeSet<Ordinal> = leaving.iter().map(|node| node.ordinal).collect();
        list.nodes.extend(leaving);
        list.left.retain(|ordinal| !ordinals.contains(ordinal));
        let has_tls = self.has_tls;
        let has_changed = self.known.learn(&list, |node| address(node, has_tls));
        let before = Arc::clone(&self.view.borrow());
        if !has_changed && before.leaving == ordinals && before.zones == list.zones {
            return;
        }
        let mut view = before.with_nodes(self.known.nodes().values(), ordinals);
        view.zones = list.zones;
        let ordinals: Vec<Ordinal> = view.peers.iter().map(|peer| peer.ordinal).collect();
        tracing::info!(?ordinals, leaving = ?view.leaving, "cache nodes changed");
        self.view.send_replace(Arc::new(view));
        self.start_pings(&before.peers);
    }

    /// Starts pinging each other node in the view that is not in `before`.
    fn start_pings(&self, before: &[Arc<Peer>]) {
        let view = Arc::clone(&self.view.borrow());
        let is_new = |peer: &&Arc<Peer>| !before.iter().any(|known| Arc::ptr_eq(known, peer));
        for peer in view.others().filter(is_new) {
            health::start_pings(Arc::clone(peer), self.view.subscribe(), self.http.clone(), &self.tasks);
        }
    }
}

/// Returns the address of a listed node; `None` if only one of the listed node and this node uses TLS.
fn address(node: &ListedNode, has_tls: bool) -> Option<PeerAddress> {
    (node.has_tls() == has_tls).then(|| PeerAddress {
        ordinal: node.ordinal,
        grpc: node.grpc.clone(),
        registry: node.registry.clone(),
        admin: node.admin.clone(),
    })
}
