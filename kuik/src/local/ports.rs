//! Chooses the addresses of a cluster. It reuses the addresses of the last run that are still free, and picks the rest.
//!
//! The plan listens on every chosen port until all are chosen, so no two processes get the same port. Another process
//! may still take a port before the child binds it; the child then reports an error and is restarted.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;

use crate::local::cluster::NodeListen;
use crate::local::cluster::{Cluster, NodeAddresses, ProxyAddresses};
use crate::local::port_owner::PortOwner;

/// Why no addresses could be chosen.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PortError {
    #[error("{address} is in use{owner}: stop that process, or choose another address with --listen")]
    InUse { address: SocketAddr, owner: PortOwner },
    #[error("{address} is in use{owner}, but {node} is a member of its cluster at that address: stop that process")]
    NodeInUse {
        address: SocketAddr,
        node: String,
        owner: PortOwner,
    },
    #[error(
        "{address} is not a loopback address: the proxy serves plain HTTP on loopback addresses only; for other machines, see docs/guides/office.md"
    )]
    NotLoopback { address: SocketAddr },
    #[error("cannot listen on {address}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("too few free ports from {} to {}: choose a larger range with --ports", ports.start(), ports.end())]
    NoneFree {
        ports: RangeInclusive<u16>,
        source: io::Error,
    },
}

/// Reserves ports by listening on them until it is dropped.
struct Plan {
    /// New ports are chosen from this range.
    ports: RangeInclusive<u16>,
    listeners: Vec<TcpListener>,
    /// Addresses that are never chosen, even if free: they belong to nodes that are not planned or not running yet.
    promised: BTreeSet<SocketAddr>,
}

/// Chooses addresses for a proxy at `listen` and `n_nodes` nodes; reuses those of `before` that are free, and
/// takes new ones from `ports`.
///
/// # Errors
/// [`PortError::InUse`] and [`PortError::NotLoopback`] for `listen`, which is never replaced.
pub(crate) fn plan(
    listen: SocketAddr,
    ports: RangeInclusive<u16>,
    n_nodes: u32,
    before: Option<&Cluster>,
) -> Result<Cluster, PortError> {
    let mut plan = Plan::beside(before, ports);
    let old_proxy = before.map(|cluster| &cluster.proxy);
    let proxy = ProxyAddresses {
        listen: plan.proxy_listen(listen, old_proxy)?,
        admin: plan.reuse_or_choose(old_proxy.map(|proxy| proxy.admin))?,
    };
    let mut nodes = Vec::new();
    for ordinal in 0..n_nodes {
        let old = before.and_then(|cluster| cluster.addresses_of(ordinal));
        let listen = plan.node_listen(old.map(|node| node.listen))?;
        nodes.push(NodeAddresses { ordinal, listen });
    }
    let cluster_id = before.and_then(|cluster| cluster.cluster_id.clone());
    let mut cluster = Cluster::new(proxy, nodes, cluster_id);
    let removed = before.iter().flat_map(|cluster| &cluster.removed).copied();
    cluster.removed = removed.filter(|node| node.ordinal >= n_nodes).collect();
    Ok(cluster)
}

/// Refuses a new gRPC address for a node that `has_joined` the cluster. Its peers would never find it there.
///
/// # Errors
/// [`PortError::NodeInUse`].
pub(crate) fn check_moved(
    before: &Cluster,
    after: &Cluster,
    has_joined: impl Fn(&NodeAddresses) -> bool,
) -> Result<(), PortError> {
    let mut nodes = before.nodes.iter().zip(&after.nodes);
    let moved = nodes.find(|(old, new)| old.listen.grpc != new.listen.grpc && has_joined(old));
    moved.map_or(Ok(()), |(node, _)| {
        let address = node.listen.grpc;
        Err(PortError::NodeInUse {
            address,
            node: node.name(),
            owner: PortOwner::of(address.port()).or_its_parent(),
        })
    })
}

/// Whether processes of an earlier run still listen on an address of the cluster.
pub(crate) fn has_orphans(cluster: &Cluster) -> bool {
    let mut taken = addresses(cluster).filter(|address| !is_free(*address));
    taken.any(|address| PortOwner::of(address.port()).is_child())
}

/// Whether a process of `cluster` will listen on this port.
pub(crate) fn is_planned(cluster: &Cluster, address: SocketAddr) -> bool {
    addresses(cluster).any(|planned| planned.port() == address.port())
}

fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// Chooses a free loopback address that is not one of `cluster`, for a process that has another address at each run.
pub(crate) fn choose_beside(cluster: &Cluster, ports: RangeInclusive<u16>) -> Result<SocketAddr, PortError> {
    Plan::beside(Some(cluster), ports).choose()
}

fn addresses(cluster: &Cluster) -> impl Iterator<Item = SocketAddr> {
    let nodes = cluster.nodes.iter().chain(&cluster.removed).map(|node| node.listen);
    let nodes = nodes.flat_map(|listen| [listen.client, listen.registry, listen.grpc, listen.admin]);
    nodes
        .chain([cluster.proxy.admin])
        .chain(cluster.proxy.listen.iter().copied())
}

impl Plan {
    fn beside(cluster: Option<&Cluster>, ports: RangeInclusive<u16>) -> Self {
        Self {
            ports,
            listeners: Vec::new(),
            promised: cluster.into_iter().flat_map(addresses).collect(),
        }
    }

    fn node_listen(&mut self, old: Option<NodeListen>) -> Result<NodeListen, PortError> {
        Ok(NodeListen {
            client: self.reuse_or_choose(old.map(|listen| listen.client))?,
            registry: self.reuse_or_choose(old.map(|listen| listen.registry))?,
            grpc: self.reuse_or_choose(old.map(|listen| listen.grpc))?,
            admin: self.reuse_or_choose(old.map(|listen| listen.admin))?,
        })
    }

    /// Returns the `requested` address and the same port on the other loopback address, IPv4 or IPv6, because
    /// `localhost` may mean either.
    fn proxy_listen(
        &mut self,
        requested: SocketAddr,
        old: Option<&ProxyAddresses>,
    ) -> Result<Vec<SocketAddr>, PortError> {
        if !requested.ip().is_loopback() {
            return Err(PortError::NotLoopback { address: requested });
        }
        let first = match requested.port() {
            0 => self.reuse_or_choose(old.and_then(|proxy| proxy.listen.first().copied()))?,
            _ => self.reserve_requested(requested)?,
        };
        let second = SocketAddr::new(other_loopback(requested.ip()), first.port());
        match self.reserve(second) {
            Ok(()) => Ok(vec![first, second]),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && requested.port() != 0 => Err(in_use(second)),
            // This machine has no IPv6, or another process uses the chosen port there: one address is enough.
            Err(_) => Ok(vec![first]),
        }
    }

    fn reserve_requested(&mut self, requested: SocketAddr) -> Result<SocketAddr, PortError> {
        match self.reserve(requested) {
            Ok(()) => Ok(requested),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(in_use(requested)),
            Err(source) => Err(PortError::Listen {
                address: requested,
                source,
            }),
        }
    }

    fn reuse_or_choose(&mut self, old: Option<SocketAddr>) -> Result<SocketAddr, PortError> {
        match old {
            Some(address) if self.reserve(address).is_ok() => Ok(address),
            Some(_) | None => self.choose(),
        }
    }

    fn choose(&mut self) -> Result<SocketAddr, PortError> {
        let mut failed = io::ErrorKind::AddrInUse.into();
        // Starts at a random port, so that two clusters rarely choose the same ones.
        let start = fastrand::u16(self.ports.clone());
        for port in (start..=*self.ports.end()).chain(*self.ports.start()..start) {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            if self.promised.contains(&address) {
                continue;
            }
            match self.reserve(address) {
                Ok(()) => return Ok(address),
                Err(error) => failed = error,
            }
        }
        Err(PortError::NoneFree {
            ports: self.ports.clone(),
            source: failed,
        })
    }

    fn reserve(&mut self, address: SocketAddr) -> io::Result<()> {
        self.listeners.push(TcpListener::bind(address)?);
        Ok(())
    }
}

fn other_loopback(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv4Addr::LOCALHOST.into(),
    }
}

fn in_use(address: SocketAddr) -> PortError {
    let owner = PortOwner::of(address.port()).or_its_parent();
    PortError::InUse { address, owner }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeSet;

    use testkit::PortRange;

    use super::*;

    const ANY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    #[test]
    fn every_listener_has_its_own_port() {
        let range = PortRange::reserve();
        let cluster = plan(ANY, range.ports(), 5, None).unwrap();
        let distinct: BTreeSet<_> = addresses(&cluster).collect();
        assert_eq!(distinct.len(), 5 * 4 + 1 + cluster.proxy.listen.len());
        assert!(!distinct.contains(&choose_beside(&cluster, range.ports()).unwrap()));
        assert!(distinct.iter().all(|address| address.ip().is_loopback()));
        assert!(distinct.iter().all(|address| range.ports().contains(&address.port())));
    }

    #[test]
    fn range_is_used_up_before_it_is_too_small() {
        let range = PortRange::reserve();
        let first = *range.ports().start();
        plan(ANY, first..=first + 5, 1, None).unwrap();
        let error = plan(ANY, first..=first + 4, 1, None).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("too few free ports from {first} to ")),
            "{error}"
        );
    }

    #[test]
    fn free_ports_are_reused_and_ports_in_use_are_replaced() {
        let range = PortRange::reserve();
        let before = plan(ANY, range.ports(), 3, None).unwrap();
        assert_eq!(plan(ANY, range.ports(), 3, Some(&before)).unwrap(), before);
        let taken = before.nodes[1].listen.client;
        let _other = TcpListener::bind(taken).unwrap();
        assert!(!has_orphans(&before), "this process is not a child of kuik up");
        let after = plan(ANY, range.ports(), 3, Some(&before)).unwrap();
        assert_ne!(after.nodes[1].listen.client, taken);
        assert_eq!(after.nodes[0], before.nodes[0]);
        assert_eq!(after.nodes[1].listen.registry, before.nodes[1].listen.registry);
    }

    #[test]
    fn nodes_are_added_beside_the_existing_ones() {
        let range = PortRange::reserve();
        let before = plan(ANY, range.ports(), 1, None).unwrap();
        let after = plan(ANY, range.ports(), 3, Some(&before)).unwrap();
        assert_eq!((after.nodes.len(), after.nodes[0]), (3, before.nodes[0]));
        check_moved(&before, &after, |_| true).unwrap();
    }

    #[test]
    fn removed_node_returns_to_its_addresses() {
        let range = PortRange::reserve();
        let before = plan(ANY, range.ports(), 3, None).unwrap();
        let mut smaller = before.clone();
        smaller.remove_surplus(1);
        assert_eq!(plan(ANY, range.ports(), 1, Some(&smaller)).unwrap(), smaller);
        assert_eq!(plan(ANY, range.ports(), 3, Some(&smaller)).unwrap(), before);
    }

    #[test]
    fn node_that_has_joined_keeps_its_grpc_port() {
        let range = PortRange::reserve();
        let before = plan(ANY, range.ports(), 3, None).unwrap();
        let taken = before.nodes[1].listen.grpc;
        let _other = TcpListener::bind(taken).unwrap();
        let after = plan(ANY, range.ports(), 3, Some(&before)).unwrap();
        check_moved(&before, &after, |_| false).unwrap();
        let error = check_moved(&before, &after, |_| true).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{taken} is in use by ")), "{error}");
        assert!(error.contains("node-1 is a member"), "{error}");
    }

    #[test]
    fn error_for_an_address_in_use_names_the_process() {
        let range = PortRange::reserve();
        let other = TcpListener::bind(ANY).unwrap();
        let address = other.local_addr().unwrap();
        let error = plan(address, range.ports(), 1, None).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{address} is in use by ")), "{error}");
        assert!(error.contains(&format!("(process {})", std::process::id())), "{error}");
    }

    #[test]
    fn non_loopback_address_is_refused() {
        let error = plan("0.0.0.0:0".parse().unwrap(), 1..=1, 1, None).unwrap_err();
        assert_matches!(error, PortError::NotLoopback { .. });
    }
}
