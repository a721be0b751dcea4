//! Starts the lowest layer of a cluster member, on which all other parts depend.

use std::sync::Arc;
use std::time::Duration;

use daemon::shutdown::Shutdown;
use daemon::task::TaskSet;
use node_client::NodeClient;
use raft::MetaHandle;
use tonic::transport::Endpoint;
use upstream::RegistryClient;

use super::Disk;
use crate::access;
use crate::access::cloud_tokens::{self, CloudTokens};
use crate::access::hosts::HostsWithPort;
use crate::access::keys::KeyRing;
use crate::access::rules::Rules;
use crate::access::source_credentials::SourceCredentials;
use crate::access::stored_credentials::StoredCredentials;
use crate::config::Config;
use crate::images::gc::requests::GcRequests;
use crate::membership::decommission::Decommission;
use crate::membership::feature_level;
use crate::membership::layout::LayoutUpdates;
use crate::membership::lifecycle::Lifecycle;
use crate::membership::own_ordinal::OrdinalClaims;
use crate::membership::restart_order::RestartOrder;
use crate::membership::restart_permit::RestartPermit;
use crate::membership::state_machine::StateMachine;
use crate::node::StartError;
use crate::node::tls::{self, NodeTls, PeerConnect};
use crate::peers::{PeerView, Peers};
use crate::proposals::Proposals;
use crate::sources::Sources;
use crate::sources::mirrors::PublicContentOnly;
use crate::worker::Workers;

/// The lowest layer: the replicated state, the other cache nodes and the source registries.
pub(in crate::node) struct Base {
    pub(super) keys: Arc<KeyRing>,
    pub(super) rules: Rules,
    pub(super) tokens: Arc<CloudTokens>,
    pub(in crate::node) metadata: MetaHandle,
    pub(in crate::node) peers: Peers,
    pub(in crate::node) sources: Arc<Sources>,
    pub(super) proposals: Proposals,
    pub(super) hosts: Arc<HostsWithPort>,
    pub(in crate::node) state: StateMachine,
    pub(super) restart_order: Arc<RestartOrder>,
    pub(super) gc_requests: GcRequests,
    pub(super) rollback_time_left: feature_level::RollbackTimeLeft,
    pub(super) workers: Workers,
    pub(super) tasks: TaskSet,
}

impl Base {
    pub(in crate::node) fn start(
        config: &Config,
        tls: Option<&NodeTls>,
        metadata: MetaHandle,
        workers: &Workers,
        shutdown: &Shutdown,
    ) -> Result<Self, StartError> {
        let tasks = workers.tasks().clone();
        let view = PeerView::new(config.ordinal, config.copies, &config.peers)?;
        let view = match metadata.boot_count() {
            0 | 1 => view,
            _ => view.after_restart(),
        };
        let nodes = NodeClient::new(tls::node_transport(tls, &config.source_timeouts()));
        let connector = PeerConnect::new(tls.cloned());
        let connect = move |endpoint: &Endpoint| connector.to(endpoint);
        let peers = Peers::start(view, &metadata, nodes, Arc::new(connect), workers);
        workers.start(OrdinalClaims {
            metadata: metadata.clone(),
            ordinal: config.ordinal,
        });
        workers.start(LayoutUpdates {
            metadata: metadata.clone(),
            configured: config.peers.clone(),
            peers: peers.clone(),
        });
        let rollback_time_left = feature_level::start(metadata.clone(), config.data_dir.clone(), workers);
        let keys = Arc::new(KeyRing::start(config.access.keys_dir.clone(), &tasks));
        access::start_key_rotation(metadata.clone(), Arc::clone(&keys), workers);
        let proposals = Proposals::start(metadata.clone(), &tasks);
        let stored = StoredCredentials::new(metadata.clone(), Arc::clone(&keys), proposals.clone());
        let client = RegistryClient::of(config.upstream.clone());
        let hosts = Arc::new(HostsWithPort::new(metadata.clone(), proposals.clone(), client.clone()));
        client.start_reload(config.file.clone(), &tasks);
        let rules = Rules::start(
            config.file.clone(),
            &config.access,
            metadata.clone(),
            client.clone(),
            &tasks,
        );
        access::privacy::start(metadata.clone(), rules.clone(), workers);
        let tokens = cloud_tokens::start(rules.clone(), &config.upstream, client.clone(), workers);
        let client = client.with_granted(Arc::new(SourceCredentials {
            metadata: metadata.clone(),
            rules: rules.clone(),
            tokens: Arc::clone(&tokens),
            stored,
        }));
        let has_rule = {
            let rules = rules.clone();
            move |repository: &_| rules.cover(repository)
        };
        let mirrors = Arc::new(PublicContentOnly::new(metadata.clone(), has_rule));
        let sources = Arc::new(Sources::new(client, mirrors, &tasks));
        let state = StateMachine::new(shutdown.begun_token());
        Ok(Self {
            keys,
            rules,
            tokens,
            restart_order: Arc::new(RestartOrder::new(metadata.clone(), peers.clone(), state.clone())),
            state,
            metadata,
            peers,
            sources,
            proposals,
            hosts,
            gc_requests: GcRequests::default(),
            rollback_time_left,
            workers: workers.clone(),
            tasks,
        })
    }

    /// Returns the work between the stop signal and the shutdown, which may take `time_max`.
    pub(in crate::node) fn lifecycle(&self, disk: &Disk, config: &Config, time_max: Duration) -> Lifecycle {
        Lifecycle {
            state: self.state.clone(),
            permit: config.keeps_disk.map(|keeps_disk| RestartPermit {
                ordinal: config.ordinal,
                keeps_disk,
                metadata: self.metadata.clone(),
                peers: self.peers.clone(),
                order: Arc::clone(&self.restart_order),
                leave_max: time_max,
            }),
            decommission: Decommission {
                ordinal: config.ordinal,
                metadata: self.metadata.clone(),
                peers: self.peers.clone(),
                store: Arc::clone(&disk.store),
            },
            time_max,
        }
    }
}
