//! The configuration of Raft.

use daemon::patience::lengthened;
use meta::Addresses;

use crate::config::Config;

/// Returns the settings of this node.
pub(crate) fn settings(config: &Config) -> raft::Config {
    let peer = |peer: &crate::peers::PeerAddress| raft::Peer {
        ordinal: peer.ordinal,
        address: peer.grpc_address().to_owned(),
    };
    let own = config.own_address();
    let addresses = Addresses {
        registry: own.registry.clone(),
        grpc: own.grpc_address().to_owned(),
        admin: own.admin.clone().unwrap_or_default(),
    };
    let mut settings = raft::Config::new(config.ordinal, config.peers.iter().map(peer).collect(), addresses);
    settings.search = config.searched.iter().map(peer).collect();
    settings.timing = raft::Timing {
        heartbeat: lengthened(settings.timing.heartbeat),
        election_min: lengthened(settings.timing.election_min),
        election_max: lengthened(settings.timing.election_max),
        quorum_loss_probe: lengthened(settings.timing.quorum_loss_probe),
    };
    settings.allow_genesis = config.allow_genesis;
    settings.retention = config.log_retention.clone();
    settings.feature_level = config.feature_level;
    settings
}
