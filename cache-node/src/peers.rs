//! The other cache nodes: their addresses, which of them are up, which owns a key, and the clients to them.

mod address;
mod grpc_client;
mod health;
mod http_client;
mod node_list;
mod ownership;
mod replica_nodes;
mod updates;
mod view;

use std::sync::Arc;

use node_client::NodeClient;
use raft::MetaHandle;
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

use crate::worker::Workers;
pub(crate) use address::{AddressPattern, PeerAddress};
pub(crate) use node_list::{node_list, nodes_with_blobs};
pub(crate) use ownership::Owner;
pub(crate) use replica_nodes::assigned_replicas;
use updates::Updates;
#[cfg(test)]
pub(crate) use view::tests::{view as test_view, views_while_scaling};
pub(crate) use view::{Ordinal, Peer, PeerUrlError, PeerView};

/// Opens gRPC connections to other nodes.
pub(crate) type Connect = dyn Fn(&Endpoint) -> Channel + Send + Sync;

/// The other cache nodes. Clones share their state and connections.
#[derive(Clone)]
pub(crate) struct Peers {
    view: watch::Receiver<Arc<PeerView>>,
    metadata: MetaHandle,
    http: NodeClient,
    connect: Arc<Connect>,
}

impl Peers {
    /// Starts with the configured nodes in `view` and the nodes in the replicated state. Follows their changes and
    /// pings the nodes.
    pub(crate) fn start(
        view: PeerView,
        metadata: &MetaHandle,
        http: NodeClient,
        connect: Arc<Connect>,
        workers: &Workers,
    ) -> Self {
        let updates = Updates::new(view, metadata.clone(), http.clone(), workers.tasks());
        let view = updates.subscribe();
        workers.start(updates);
        Self {
            view,
            metadata: metadata.clone(),
            http,
            connect,
        }
    }

    /// Returns the leader of the cluster, if there is one.
    pub(crate) fn leader(&self, metadata: &MetaHandle) -> Option<Ordinal> {
        let status = metadata.status().borrow().clone();
        let info = status.members.get(&status.leader?)?;
        self.view().ordinal_at(&info.address)
    }

    /// Which nodes there are now, which are up, and which owns a key.
    pub(crate) fn view(&self) -> Arc<PeerView> {
        Arc::clone(&self.view.borrow())
    }
}
