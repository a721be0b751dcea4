//! The section `[peers]` of the configuration.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use proto::swarm::FAN_OUT_MAX;
use serde::Deserialize;

use super::{ConfigError, value};

/// Environment variable with the IP address of this Kubernetes node.
const NODE_ADDRESS_ENV: &str = "KUIK_NODE_ADDRESS";
/// Three children keep the trees shallow, and get the rate of a runtime from a link of 10 Gb/s.
const FAN_OUT: u8 = 3;

/// The checked settings of peer exchange.
#[derive(Debug, Clone)]
pub struct PeersConfig {
    /// Address of the peer port.
    pub listen: SocketAddr,
    /// The address at which other proxies reach that port.
    pub advertised: SocketAddr,
    /// containerd's content store; `None` if this proxy only receives.
    pub content_store: Option<PathBuf>,
    /// The number of proxies to which this one sends the same blob.
    pub fan_out: u8,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawPeers {
    /// The address at which other proxies fetch layers from this proxy. If it is `[::]`, they connect to the address in
    /// the environment variable `KUIK_NODE_ADDRESS`. Chart: `peers.port`.
    listen: SocketAddr,
    /// The directory of containerd's content store, from which the proxy sends layers. If unset, the proxy receives
    /// layers from other proxies, but sends none. Chart: `peers.contentStore`.
    content_store: Option<PathBuf>,
    /// The number of proxies to which each proxy sends a layer, from 1 to 16. Default: `3`. Chart: `peers.fanOut`.
    fan_out: Option<u8>,
}

impl RawPeers {
    pub(super) fn check(self, has_tls: bool) -> Result<PeersConfig, ConfigError> {
        if !has_tls {
            return Err(value("peers", "needs the section tls"));
        }
        let fan_out = self.fan_out.unwrap_or(FAN_OUT);
        if !(1..=FAN_OUT_MAX).contains(&fan_out) {
            return Err(value("peers.fan_out", format!("must be from 1 to {FAN_OUT_MAX}")));
        }
        let ip = match self.listen.ip() {
            ip if ip.is_unspecified() => node_address()?,
            ip => ip,
        };
        Ok(PeersConfig {
            listen: self.listen,
            advertised: SocketAddr::new(ip, self.listen.port()),
            content_store: self.content_store,
            fan_out,
        })
    }
}

fn node_address() -> Result<IpAddr, ConfigError> {
    let address = std::env::var(NODE_ADDRESS_ENV).ok().and_then(|text| text.parse().ok());
    let reason = || format!("names no address for other proxies, and {NODE_ADDRESS_ENV} has none either");
    address.ok_or_else(|| value("peers.listen", reason()))
}
