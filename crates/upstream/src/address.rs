//! Prevents server-side request forgery: blocks addresses to which an image name, a registry or a redirect must not
//! lead.
//!
//! Loopback, link-local, unspecified, multicast and cloud metadata addresses are forbidden, and so is the cluster's API
//! server. Private networks are allowed, because most companies' registries are there. The connector checks after DNS
//! resolution, on every hop.

pub(crate) mod origin;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Metadata services outside the link-local range: Alibaba, Azure's wire server, Oracle.
const METADATA_V4: [Ipv4Addr; 3] = [
    Ipv4Addr::new(100, 100, 100, 200),
    Ipv4Addr::new(168, 63, 129, 16),
    Ipv4Addr::new(192, 0, 0, 192),
];
/// The link-local metadata address that all large clouds use, and AWS' container credentials.
const METADATA_LINK_LOCAL: [Ipv4Addr; 3] = [
    Ipv4Addr::new(169, 254, 169, 254),
    Ipv4Addr::new(169, 254, 170, 2),
    Ipv4Addr::new(169, 254, 170, 23),
];
/// DNS names of metadata services, checked where a proxy resolves names for us.
const METADATA_NAMES: [&str; 3] = ["metadata.google.internal", "metadata", "instance-data"];

/// The kind of a forbidden address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForbiddenKind {
    /// The local host.
    Loopback,
    /// `169.254.0.0/16` and `fe80::/10`.
    LinkLocal,
    /// `0.0.0.0/8`, `::` and the broadcast address.
    Unspecified,
    /// A multicast group.
    Multicast,
    /// A cloud's metadata service.
    Metadata,
    /// The Kubernetes API server, at the address that pods use.
    ApiServer,
}

/// The forbidden addresses for one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AddressRules {
    /// The address of the API server, if the connection goes to its port.
    pub(crate) api_server: Option<IpAddr>,
}

/// A host has an address that only explicitly configured hosts may have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{host} is at a {kind} address ({address}), which is allowed only for hosts configured under `hosts`")]
pub struct ForbiddenAddress {
    /// The host with this address.
    pub host: String,
    /// The address or the name.
    pub address: String,
    /// Why it is forbidden.
    pub kind: ForbiddenKind,
}

/// Returns why an address is forbidden on every port, `None` if it is allowed.
fn forbidden(address: IpAddr) -> Option<ForbiddenKind> {
    match address {
        IpAddr::V4(v4) => forbidden_v4(v4),
        IpAddr::V6(v6) => match embedded_v4(v6) {
            Some(v4) => forbidden_v4(v4),
            None => forbidden_v6(v6),
        },
    }
}

impl AddressRules {
    /// Returns why an address is forbidden for this connection, `None` if it is allowed.
    fn forbidden(self, address: IpAddr) -> Option<ForbiddenKind> {
        let is_api_server = self.api_server == Some(address.to_canonical());
        forbidden(address).or(is_api_server.then_some(ForbiddenKind::ApiServer))
    }

    /// Returns the allowed addresses of a host. Fails only if all its addresses are forbidden.
    pub(crate) fn allowed(self, host: &str, addresses: &[IpAddr]) -> Result<Vec<IpAddr>, ForbiddenAddress> {
        let is_allowed = |address: &IpAddr| self.forbidden(*address).is_none();
        let allowed: Vec<_> = addresses.iter().copied().filter(is_allowed).collect();
        match addresses
            .first()
            .and_then(|first| Some((first, self.forbidden(*first)?)))
        {
            Some((address, kind)) if allowed.is_empty() => Err(ForbiddenAddress {
                host: host.to_owned(),
                address: address.to_string(),
                kind,
            }),
            _ => Ok(allowed),
        }
    }

    /// Checks a host without DNS: address literals, and names of the local host or a metadata service.
    pub(crate) fn check_unresolved(self, host: &str) -> Result<(), ForbiddenAddress> {
        let lower = host.trim_end_matches('.').to_ascii_lowercase();
        let kind = match parse_literal(&lower) {
            Some(address) => self.forbidden(address),
            None if is_localhost(&lower) => Some(ForbiddenKind::Loopback),
            None if METADATA_NAMES.contains(&&*lower) => Some(ForbiddenKind::Metadata),
            None => None,
        };
        match kind {
            Some(kind) => Err(ForbiddenAddress {
                host: host.to_owned(),
                address: lower,
                kind,
            }),
            None => Ok(()),
        }
    }
}

/// Returns true for `localhost` and its subdomains.
pub(crate) fn is_localhost(host: &str) -> bool {
    host == "localhost" || host.ends_with(".localhost")
}

/// Parses an address literal, with or without brackets.
pub(crate) fn parse_literal(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

fn forbidden_v4(address: Ipv4Addr) -> Option<ForbiddenKind> {
    if METADATA_V4.contains(&address) || METADATA_LINK_LOCAL.contains(&address) {
        Some(ForbiddenKind::Metadata)
    } else if address.is_loopback() {
        Some(ForbiddenKind::Loopback)
    } else if address.is_link_local() {
        Some(ForbiddenKind::LinkLocal)
    } else if address.octets()[0] == 0 || address.is_broadcast() {
        Some(ForbiddenKind::Unspecified)
    } else if address.is_multicast() {
        Some(ForbiddenKind::Multicast)
    } else {
        None
    }
}

fn forbidden_v6(address: Ipv6Addr) -> Option<ForbiddenKind> {
    let segments = address.segments();
    let aws = segments[..2] == [0xfd00, 0x0ec2];
    let google = address == Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254);
    if aws || google {
        Some(ForbiddenKind::Metadata)
    } else if address.is_loopback() {
        Some(ForbiddenKind::Loopback)
    } else if address.is_unicast_link_local() {
        Some(ForbiddenKind::LinkLocal)
    } else if address.is_unspecified() {
        Some(ForbiddenKind::Unspecified)
    } else if address.is_multicast() {
        Some(ForbiddenKind::Multicast)
    } else {
        None
    }
}

/// Returns the IPv4 address inside a mapped, compatible, 6to4 or NAT64 address, because packets go there.
fn embedded_v4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let s = address.segments();
    let v4 = |high: u16, low: u16| Ipv4Addr::from((u32::from(high) << 16) | u32::from(low));
    match s {
        [0, 0, 0, 0, 0, 0xffff, high, low] | [0x64, 0xff9b, 0, 0, 0, 0, high, low] => Some(v4(high, low)),
        [0, 0, 0, 0, 0, 0, high, low] if high != 0 => Some(v4(high, low)),
        [0x2002, high, low, ..] => Some(v4(high, low)),
        _ => None,
    }
}

impl fmt::Display for ForbiddenKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loopback => "loopback",
            Self::LinkLocal => "link-local",
            Self::Unspecified => "unspecified",
            Self::Multicast => "multicast",
            Self::Metadata => "cloud metadata",
            Self::ApiServer => "Kubernetes API server's",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_link_local_and_metadata_addresses_are_forbidden() {
        let table = [
            ("127.0.0.1", ForbiddenKind::Loopback),
            ("127.8.9.1", ForbiddenKind::Loopback),
            ("::1", ForbiddenKind::Loopback),
            ("::ffff:127.0.0.1", ForbiddenKind::Loopback),
            ("64:ff9b::7f00:1", ForbiddenKind::Loopback),
            ("2002:7f00:1::", ForbiddenKind::Loopback),
            ("169.254.1.1", ForbiddenKind::LinkLocal),
            ("fe80::1", ForbiddenKind::LinkLocal),
            ("169.254.169.254", ForbiddenKind::Metadata),
            ("::ffff:169.254.169.254", ForbiddenKind::Metadata),
            ("fd00:ec2::254", ForbiddenKind::Metadata),
            ("100.100.100.200", ForbiddenKind::Metadata),
            ("0.0.0.0", ForbiddenKind::Unspecified),
            ("0.1.2.3", ForbiddenKind::Unspecified),
            ("255.255.255.255", ForbiddenKind::Unspecified),
            ("::", ForbiddenKind::Unspecified),
            ("224.0.0.1", ForbiddenKind::Multicast),
            ("ff02::1", ForbiddenKind::Multicast),
        ];
        for (address, kind) in table {
            assert_eq!(forbidden(address.parse().unwrap()), Some(kind), "{address}");
        }
    }

    #[test]
    fn private_and_public_addresses_are_allowed() {
        for address in [
            "10.0.0.1",
            "172.16.3.4",
            "192.168.1.1",
            "100.64.0.1",
            "8.8.8.8",
            "fd12::1",
            "2606:4700::1",
        ] {
            assert_eq!(forbidden(address.parse().unwrap()), None, "{address}");
        }
    }

    #[test]
    fn forbidden_addresses_are_skipped_and_fail_if_no_other_is_left() {
        let addresses = |list: &[&str]| -> Vec<IpAddr> { list.iter().map(|text| text.parse().unwrap()).collect() };
        let rules = AddressRules {
            api_server: Some("10.96.0.1".parse().unwrap()),
        };
        let mixed = addresses(&["127.0.0.1", "10.0.0.1", "fe80::1"]);
        assert_eq!(rules.allowed("h", &mixed).unwrap(), addresses(&["10.0.0.1"]));
        let error = rules
            .allowed("rebind.example", &addresses(&["169.254.169.254"]))
            .unwrap_err();
        assert_eq!((&*error.host, &*error.address), ("rebind.example", "169.254.169.254"));
        assert_eq!(rules.allowed("h", &[]).unwrap(), addresses(&[]));
        for api_server in ["10.96.0.1", "::ffff:10.96.0.1"] {
            let error = rules.allowed("h", &addresses(&[api_server])).unwrap_err();
            assert_eq!(error.kind, ForbiddenKind::ApiServer);
            assert!(rules.check_unresolved(api_server).is_err());
        }
    }

    #[test]
    fn names_of_the_local_host_are_forbidden_without_a_dns_lookup() {
        for host in [
            "localhost",
            "a.localhost",
            "LOCALHOST.",
            "[::1]",
            "metadata.google.internal",
        ] {
            assert!(AddressRules::default().check_unresolved(host).is_err(), "{host}");
        }
        for host in ["quay.io", "localhost.example.com", "[2606:4700::1]"] {
            assert!(AddressRules::default().check_unresolved(host).is_ok(), "{host}");
        }
    }
}
