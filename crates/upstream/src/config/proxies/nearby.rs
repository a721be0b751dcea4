//! The hosts that the client of an object store reaches directly, whatever `NO_PROXY` says.
//!
//! Through an HTTP proxy, a request would reach the metadata service of the proxy's machine, and the proxy would see
//! the pod's token. A proxy also cannot resolve the Services of the cluster.

use crate::address::origin::Origin;
use crate::address::{AddressRules, ForbiddenKind, parse_literal};

/// Link-local addresses and metadata services, and on Kubernetes also Services.
#[derive(Clone, Copy, Debug)]
pub(super) struct Nearby {
    pub(super) is_in_cluster: bool,
}

impl Nearby {
    pub(super) fn covers(self, origin: &Origin) -> bool {
        let special = AddressRules::default().check_unresolved(origin.host());
        special.is_err_and(|special| matches!(special.kind, ForbiddenKind::LinkLocal | ForbiddenKind::Metadata))
            || (self.is_in_cluster && is_service(origin))
    }
}

fn is_service(origin: &Origin) -> bool {
    let labels: Vec<&str> = origin.host().split('.').collect();
    match &labels[..] {
        [name] => parse_literal(name).is_none(),
        // `NAME.NAMESPACE` looks like a domain of the internet, where object stores use TLS.
        [_, _] => !origin.is_https(),
        _ => labels.iter().skip(2).any(|label| *label == "svc"),
    }
}
