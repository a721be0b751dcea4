//! The other cache nodes: their addresses, which of them are up, which owns a key, and the clients to them.

mod address;
mod grpc_client;
mod health;
mod http_client;
mod node_list;
mod ownership;
mod updates;
mod view;

use std::sync::Arc;

use daemon::task::TaskSet;
use node_client::NodeClient;
use raft::MetaHandle;
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

pub(crate) use address::{AddressPattern, PeerAddress};
pub(crate) use node_list::{node_list, nodes_with_blobs};
pub(crate) use ownership::Owner;
use updates::Updates;
#[cfg(test)]
pub(crate) use view::tests::view as test_view;
pub(crate) use view::{Ordinal, Peer, PeerUrlError, PeerView};

/// Opens gRPC connections to other nodes.
pub(crate) type Connect = dyn Fn(&Endpoint) -> Channel + Send + Sync;

/// The other cache nodes. Clones share their state and connections.
#[derive(Clone)]
pub(crate) struct Peers {
    view: watch::Receiver<Arc<PeerView>>,
    http: NodeClient,
    connect: Arc<Connect>,
}

impl Peers {
    /// Starts with the configured nodes in `view` and the nodes in the replicated state. Follows their changes and
    /// pings the nodes in `tasks`.
    pub(crate) fn start(
        view: PeerView,
        metadata: &MetaHandle,
        http: NodeClient,
        connect: Arc<Connect>,
        tasks: &TaskSet,
    ) -> Self {
        let mut updates = Updates::new(view, http.clone(), tasks);
        updates.read(metadata);
        let view = updates.subscribe();
        updates.start(metadata.clone());
        Self { view, http, connect }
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
