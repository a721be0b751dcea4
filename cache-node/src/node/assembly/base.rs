//! Starts the lowest layer of a cluster member, on which all other parts depend.

use std::sync::Arc;
use std::time::Duration;

use daemon::shutdown::{Phase, Shutdown};
use daemon::task::TaskSet;
use raft::MetaHandle;
use tonic::transport::Endpoint;
use upstream::{NodeClient, RegistryClient};

use super::Disk;
use crate::access;
use crate::access::hosts::HostsWithPort;
use crate::access::keys::KeyRing;
use crate::access::stored_credentials::StoredCredentials;
use crate::config::Config;
use crate::images::gc::collector::{self, CollectionRequests};
use crate::membership::decommission::Departure;
use crate::membership::restart_order::StopTurns;
use crate::membership::restart_permit::StopTurn;
use crate::membership::{feature_level, layout, own_ordinal};
use crate::node::StartError;
use crate::node::tls::{self, NodeTls};
use crate::peers::{PeerView, Peers};
use crate::proposals::Proposals;
use crate::sources::Sources;

/// The lowest layer: the replicated state, the other cache nodes and the source registries.
pub(in crate::node) struct Base {
    pub(super) keys: Arc<KeyRing>,
    pub(in crate::node) metadata: MetaHandle,
    pub(in crate::node) peers: Peers,
    pub(super) sources: Arc<Sources>,
    pub(super) proposals: Proposals,
    pub(super) hosts: Arc<HostsWithPort>,
    pub(in crate::node) stop_turns: Arc<StopTurns>,
    pub(super) collections: CollectionRequests,
    pub(super) tasks: TaskSet,
}

impl Base {
    pub(in crate::node) fn start(
        config: &Config,
        tls: Option<&NodeTls>,
        metadata: MetaHandle,
        shutdown: &Shutdown,
    ) -> Result<Self, StartError> {
        let tasks = shutdown.tasks(Phase::Work).clone();
        let view = PeerView::new(config.ordinal, config.copies, &config.peers)?;
        let view = match metadata.boot_count() {
            0 | 1 => view,
            _ => view.after_restart(),
        };
        let nodes = NodeClient::new(tls::node_transport(tls, &config.source_patience()));
        let tls = tls.cloned();
        let connect = move |endpoint: &Endpoint| match &tls {
            Some(tls) => tls.channel(endpoint),
            None => endpoint.connect_lazy(),
        };
        let peers = Peers::start(view, &metadata, nodes, Arc::new(connect), &tasks);
        own_ordinal::start(metadata.clone(), config.ordinal, &tasks);
        layout::start(metadata.clone(), config.peers.clone(), peers.clone(), &tasks);
        feature_level::start(metadata.clone(), &config.data_dir, &tasks);
        let collections = CollectionRequests::default();
        collector::start(metadata.clone(), config.retention, collections.clone(), &tasks);
        let keys = Arc::new(KeyRing::start(config.access.keys_dir.clone(), &tasks));
        access::start_key_rotation(metadata.clone(), Arc::clone(&keys), &tasks);
        let proposals = Proposals::start(metadata.clone(), &tasks);
        let stored_credentials = StoredCredentials::new(metadata.clone(), Arc::clone(&keys), proposals.clone());
        let client = RegistryClient::of(config.upstream.clone());
        let hosts = Arc::new(HostsWithPort::new(metadata.clone(), proposals.clone(), client.clone()));
        client.start_reload(config.file.clone(), &tasks);
        let client = client.with_granted(Arc::new(stored_credentials));
        let sources = Arc::new(Sources::new(client, &tasks));
        let stops = shutdown.begun_token().child_token();
        Ok(Self {
            keys,
            stop_turns: Arc::new(StopTurns::new(metadata.clone(), peers.clone(), stops)),
            metadata,
            peers,
            sources,
            proposals,
            hosts,
            collections,
            tasks,
        })
    }

    /// Returns the decommissioning, which runs before the node stops if the node will not return.
    pub(in crate::node) fn departure(&self, disk: &Disk, config: &Config, time_max: Duration) -> Departure {
        Departure {
            ordinal: config.ordinal,
            metadata: self.metadata.clone(),
            peers: self.peers.clone(),
            store: Arc::clone(&disk.store),
            time_max,
        }
    }

    /// Returns the wait for this node's turn, which runs before the node stops if the node will return. `keeps_disk`
    /// says whether it returns with its disk.
    pub(in crate::node) fn stop_turn(&self, config: &Config, keeps_disk: bool, leave_max: Duration) -> StopTurn {
        StopTurn {
            ordinal: config.ordinal,
            keeps_disk,
            metadata: self.metadata.clone(),
            peers: self.peers.clone(),
            turns: Arc::clone(&self.stop_turns),
            leave_max,
        }
    }

    /// Waits until this node knows which other cache nodes are up.
    pub(in crate::node) async fn settle(&self) {
        self.peers.view().settle().await;
    }
}
