//! The addresses of a cache node, as the configuration lists them.

use serde::Deserialize;

/// The addresses of one cache node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerAddress {
    /// The number of that cache node, counted from 0.
    pub ordinal: u32,
    /// The URL of the gRPC port of that cache node.
    pub grpc: String,
    /// The URL of the registry port of that cache node.
    pub registry: String,
    /// The URL of the admin port of that cache node.
    #[serde(default)]
    pub admin: Option<String>,
}

/// The addresses of any cache node, with [`AddressPattern::ORDINAL`] in place of its ordinal.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddressPattern {
    /// The URL of the gRPC port.
    grpc: String,
    /// The URL of the registry port.
    registry: String,
    /// The URL of the admin port.
    admin: Option<String>,
}

impl AddressPattern {
    const ORDINAL: &str = "{ordinal}";

    /// Returns the addresses of the node with this ordinal.
    pub(crate) fn of(&self, ordinal: u32) -> PeerAddress {
        let address = |pattern: &String| pattern.replace(Self::ORDINAL, &ordinal.to_string());
        PeerAddress {
            ordinal,
            grpc: address(&self.grpc),
            registry: address(&self.registry),
            admin: self.admin.as_ref().map(address),
        }
    }
}

impl PeerAddress {
    /// Returns `host:port` of the gRPC port. Raft adds the scheme itself.
    pub fn grpc_address(&self) -> &str {
        let rest = self.grpc.split_once("://").map_or(self.grpc.as_str(), |(_, rest)| rest);
        rest.trim_end_matches('/')
    }
}
