//! The first line of `kuik status`. Pure.

use super::{ClusterStatus, MemberState, Proxies};
use crate::text::count;

/// Says whether the cache works, and how many cache nodes it can lose. If it `is_bypassed`, new pods do not use it.
pub(crate) fn cache(status: &ClusterStatus, is_bypassed: bool) -> String {
    let n_up = status.nodes.iter().filter(|node| node.status.is_some()).count();
    let n_nodes = status.nodes.len();
    let up = match n_up {
        1 if n_nodes == 1 => "the only cache node is up".to_owned(),
        1 => format!("1 of {n_nodes} cache nodes is up"),
        _ => format!("{n_up} of {n_nodes} cache nodes are up"),
    };
    if status.proxies.as_ref().is_some_and(Proxies::are_down) {
        return "DOWN; no proxy is ready, so no pull reaches the cache".to_owned();
    }
    if !status.quorum {
        return format!("NO QUORUM; {up}; no new image is recorded");
    }
    let spare = match status.failure_tolerance {
        Some(0) if n_nodes > 1 => ", but none may fail".to_owned(),
        Some(n_spare @ 1..) => format!(", and {n_spare} may fail"),
        _ => String::new(),
    };
    let are_nodes_ok = status.nodes.iter().all(|node| node.state == MemberState::Ok);
    let state = match status.failure_tolerance {
        _ if is_bypassed => "BYPASSED",
        _ if are_nodes_ok && matches!(status.proxies, Some(Proxies::Unknown { .. })) => "proxies unknown",
        _ if status.is_degraded() => "degraded",
        Some(0) if n_nodes > 1 => "at risk",
        _ => "healthy",
    };
    match status.warnings.len() as u64 {
        0 => format!("{state}; {up}{spare}"),
        n_warnings => format!("{state} ({}); {up}{spare}", count(n_warnings, "warning")),
    }
}
