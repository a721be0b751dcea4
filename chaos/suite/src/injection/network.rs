//! The packets that each kind of partition blocks.

use e2e::Host;

use crate::fault::{Fault, Kind};
use crate::network::Blocked;
use crate::site::Site;

/// The loss that still lets TCP connections make progress.
const LOSS_PERCENT: u8 = 20;

pub(super) fn blocked_by<'site>(fault: &Fault, site: &'site Site) -> Vec<Blocked<'site>> {
    let Some(node) = fault.nodes.first() else {
        return vec![everything_to(&site.source.host, 100)];
    };
    let host = &site.nodes[*node].host;
    let other_nodes = site.nodes.iter().map(|node| &node.host);
    let other_nodes = other_nodes.filter(|other| !is_same(other, host));
    match fault.kind {
        Kind::Isolate => {
            let others = site.hosts().filter(|other| !is_same(other, host));
            others.flat_map(|other| Blocked::between(host, other)).collect()
        }
        Kind::Separate => other_nodes.flat_map(|other| Blocked::between(host, other)).collect(),
        Kind::OneWay => other_nodes.map(|other| Blocked::one_way(other, host)).collect(),
        _ => vec![everything_to(host, LOSS_PERCENT)],
    }
}

fn everything_to(at: &Host, percent: u8) -> Blocked<'_> {
    Blocked {
        at,
        from: None,
        percent,
    }
}

fn is_same(a: &Host, b: &Host) -> bool {
    a.address == b.address
}
