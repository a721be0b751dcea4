//! This node's certificate, for its HTTP, gRPC and Raft connections.

use std::sync::Arc;

use daemon::patience::lengthened;
use daemon::task::TaskSet;
use daemon::tls::{Protocol, Tls, TlsError};
use node_client::NodeTransport;
use raft::{BadAddress, Connect, endpoint};
use rustls::ServerConfig;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint};
use upstream::liveness::DOWN_AFTER;
use upstream::{Connector, Timeouts};

use super::grpc;
use crate::config::TlsFiles;

/// The certificates of this node, and its gRPC connector.
#[derive(Clone)]
pub(crate) struct NodeTls {
    tls: Tls,
    grpc: Connector,
}

impl NodeTls {
    pub(crate) fn load(files: TlsFiles) -> Result<Self, TlsError> {
        let TlsFiles { ca, cert, key } = files;
        let tls = Tls::load(daemon::tls::TlsFiles { ca, cert, key })?;
        // The channels have a shorter timeout of their own.
        let grpc = Connector::to_one_component(tls.client_config(Protocol::Http2), lengthened(DOWN_AFTER));
        Ok(Self { tls, grpc })
    }

    pub(crate) fn start_reload(&self, tasks: &TaskSet) {
        self.tls.start_reload(tasks);
    }

    pub(crate) fn registry_server(&self) -> Arc<ServerConfig> {
        self.tls.server_config(Protocol::Http1)
    }

    pub(crate) fn grpc_server(&self) -> Arc<ServerConfig> {
        self.tls.server_config(Protocol::Http2)
    }

    pub(crate) fn into_grpc_connector(self) -> Connector {
        self.grpc
    }

    /// Returns a TLS channel to `endpoint`, whose URL must have the scheme `http`.
    pub(crate) fn channel(&self, endpoint: &Endpoint) -> Channel {
        grpc::tls_channel(endpoint, &self.grpc)
    }
}

/// Returns the transport to the registry ports of other cache nodes. `timeouts` has the timeouts that those nodes use
/// for source registries.
pub(crate) fn node_transport(tls: Option<&NodeTls>, timeouts: &Timeouts) -> NodeTransport {
    NodeTransport {
        tls: tls.map(|tls| tls.tls.client_config(Protocol::Http1)),

        ..NodeTransport::behind(timeouts, 1)
    }
}

/// Opens gRPC connections to other cache nodes.
pub(crate) struct PeerConnect {
    tls: Option<NodeTls>,
    /// Runs the connections. A pull may be the first to use one, but heartbeats must not share the threads of pulls.
    runtime: Option<Handle>,
}

impl PeerConnect {
    /// Loads the certificates of a node, for a command that connects as that node.
    pub(crate) fn load(files: Option<TlsFiles>) -> Result<Self, TlsError> {
        Ok(Self::new(files.map(NodeTls::load).transpose()?))
    }

    pub(crate) fn new(tls: Option<NodeTls>) -> Self {
        let runtime = Handle::try_current().ok();
        Self { tls, runtime }
    }

    /// Returns a channel to `endpoint`, whose URL must have the scheme `http`.
    pub(crate) fn to(&self, endpoint: &Endpoint) -> Channel {
        let _runtime = self.runtime.as_ref().map(Handle::enter);
        match &self.tls {
            Some(tls) => tls.channel(endpoint),
            None => endpoint.connect_lazy(),
        }
    }
}

impl Connect for PeerConnect {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        Ok(self.to(&endpoint("http", address)?))
    }
}
