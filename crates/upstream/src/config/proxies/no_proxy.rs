//! `NO_PROXY`: the hosts that are reached without a proxy.
//!
//! Follows all rules of Go's `golang.org/x/net/http/httpproxy`, oddities included: every container runtime uses it, so
//! this client connects directly to the same hosts as a direct pull. Names beyond ASCII must be written as `xn--`.

use std::net::IpAddr;

use crate::address::origin::Origin;
use crate::address::parse_literal;

/// The hosts and networks that `NO_PROXY` lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NoProxy(Vec<Entry>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Entry {
    Everything,
    Network {
        address: IpAddr,
        bits: u32,
    },
    Address {
        address: IpAddr,
        port: Port,
    },
    /// The names that end in `.domain`, and `domain` itself if it was written without a leading dot.
    Domain {
        domain: String,
        itself: bool,
        port: Port,
    },
}

/// A port as written; empty for every port.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Port(String);

impl NoProxy {
    /// Parses the variable. Invalid entries match nothing.
    pub(super) fn parse(text: &str) -> Self {
        Self(text.split(',').filter_map(Entry::parse).collect())
    }

    /// Returns true if an entry contains a space, and so matches nothing: perhaps it was meant as several entries.
    pub(super) fn has_spaces(&self) -> bool {
        let has_space =
            |entry: &Entry| matches!(entry, Entry::Domain { domain, .. } if domain.contains(char::is_whitespace));
        self.0.iter().any(has_space)
    }

    /// Returns true if connections to `origin` are direct. Those to the local host always are.
    pub(super) fn covers(&self, origin: &Origin) -> bool {
        let address = parse_literal(origin.host()).map(|address| address.to_canonical());
        let is_local = origin.host() == "localhost" || address.is_some_and(|address| address.is_loopback());
        is_local || self.0.iter().any(|entry| entry.covers(origin, address))
    }
}

impl Entry {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        if text == "*" {
            return Some(Self::Everything);
        }
        if let Some(network) = parse_network(&text) {
            return Some(network);
        }
        let (host, port) = split_port(&text).unwrap_or((&text, ""));
        let port = Port(port.to_owned());
        if let Ok(address) = host.parse::<IpAddr>() {
            let address = address.to_canonical();
            return Some(Self::Address { address, port });
        }
        let host = match host.strip_prefix('*') {
            Some(below) if below.starts_with('.') => below,
            _ => host,
        };
        let domain = host.strip_prefix('.').unwrap_or(host);
        (!domain.is_empty()).then(|| Self::Domain {
            domain: domain.to_owned(),
            itself: domain == host,
            port,
        })
    }

    fn covers(&self, origin: &Origin, address: Option<IpAddr>) -> bool {
        match (self, address) {
            (Self::Everything, _) => true,
            (Self::Network { address: network, bits }, Some(address)) => is_within(address, *network, *bits),
            (Self::Address { address: listed, port }, Some(address)) => *listed == address && port.covers(origin),
            (Self::Domain { domain, itself, port }, None) => {
                let before = origin.host().strip_suffix(domain.as_str());
                let is_below = before.is_some_and(|before| before.ends_with('.') || (*itself && before.is_empty()));
                is_below && port.covers(origin)
            }
            (Self::Network { .. } | Self::Address { .. }, None) | (Self::Domain { .. }, Some(_)) => false,
        }
    }
}

impl Port {
    fn covers(&self, origin: &Origin) -> bool {
        self.0.is_empty() || self.0 == origin.port().to_string()
    }
}

/// Parses `10.0.0.0/8`, or an IPv4 network mapped to IPv6.
fn parse_network(text: &str) -> Option<Entry> {
    let (address, bits) = text.split_once('/')?;
    let written: IpAddr = address.parse().ok()?;
    let bits: u32 = bits.parse().ok().filter(|_| !bits.starts_with('+'))?;
    let is_mapped = written.is_ipv6() && written.to_canonical().is_ipv4();
    let (address, bits) = if is_mapped && bits >= 96 {
        (written.to_canonical(), bits - 96)
    } else {
        (written, bits)
    };
    let length = if address.is_ipv4() { 32 } else { 128 };
    (bits <= length).then_some(Entry::Network { address, bits })
}

/// Splits host and port like Go's `net.SplitHostPort`: brackets are allowed only with a port, and required for IPv6
/// addresses.
fn split_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(host) => host.strip_suffix(']')?,
        None => Some(host).filter(|host| !host.contains(':'))?,
    };
    let has_bracket = |text: &str| text.contains(['[', ']']);
    (!has_bracket(host) && !has_bracket(port)).then_some((host, port))
}

fn is_within(address: IpAddr, network: IpAddr, bits: u32) -> bool {
    match (address, network) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= bits,
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= bits,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
