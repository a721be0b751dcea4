//! The TLS settings of configured servers.
//!
//! Two source hosts may use the same server with different CA or client certificates. Requests of each host then use
//! its own settings, on separate connections: a host that is `insecure` does not affect other hosts.

use std::collections::{BTreeMap, HashMap};

use oci::SourceHost;

use crate::address::origin::Origin;
use crate::config::{HostRule, find_host};
use crate::tls::LazyTls;

/// The servers of all configured hosts, and their mirrors.
#[derive(Debug, Default)]
pub(super) struct Servers {
    /// The settings for each server, except for hosts with different settings.
    common: HashMap<Origin, LazyTls>,
    /// Each host with a valid rule, and its own settings if they differ from the common settings of its server.
    hosts: BTreeMap<SourceHost, Option<(Origin, LazyTls)>>,
}

impl Servers {
    pub(super) fn of(rules: &BTreeMap<SourceHost, HostRule>) -> Self {
        let mut usable: Vec<_> = rules.iter().filter(|(_, rule)| rule.unusable.is_none()).collect();
        // A redirect from another host uses the settings of a host that checks certificates and has all its files, if
        // there is one.
        usable.sort_by_key(|(_, rule)| (rule.insecure, rule.problems().next().is_some()));
        let mut servers = Self::default();
        for (host, rule) in usable {
            let own = servers.add(rule.url.origin(), tls_of(rule));
            servers.hosts.insert(host.clone(), own);
        }
        // A mirror has the settings of its own host, whichever other hosts use its server.
        for mirror in rules
            .values()
            .flat_map(|rule| &rule.mirrors)
            .filter(|mirror| !mirror.is_of_prefix())
        {
            let tls = find_host(rules, &mirror.host).map(tls_of).unwrap_or_default();
            let own = servers.add(mirror.url.origin(), tls);
            let known = servers.hosts.entry(mirror.host.clone()).or_default();
            *known = known.take().or(own);
        }
        servers
    }

    /// Adds a host's settings. Returns them if they differ from the common settings of the server.
    fn add(&mut self, server: &Origin, tls: LazyTls) -> Option<(Origin, LazyTls)> {
        match self.common.get(server) {
            Some(known) if server.is_https() && !known.is_same(&tls) => Some((server.clone(), tls)),
            Some(_) => None,
            None => {
                self.common.insert(server.clone(), tls);
                None
            }
        }
    }

    pub(super) fn contain(&self, server: &Origin) -> bool {
        self.common.contains_key(server)
    }

    /// Returns true if requests for images of `host` need separate connections.
    pub(super) fn needs_own_connections(&self, host: &SourceHost) -> bool {
        self.own(host).is_some()
    }

    /// Returns the TLS settings for `server` in requests for images of `host`.
    pub(super) fn tls(&self, server: &Origin, host: Option<&SourceHost>) -> Option<&LazyTls> {
        let own = host
            .and_then(|host| self.own(host))
            .filter(|(origin, _)| origin == server);
        own.map(|(_, tls)| tls).or_else(|| self.common.get(server))
    }

    fn own(&self, host: &SourceHost) -> Option<&(Origin, LazyTls)> {
        find_host(&self.hosts, host)?.as_ref()
    }
}

fn tls_of(rule: &HostRule) -> LazyTls {
    LazyTls {
        insecure: rule.insecure,
        extra_roots: rule.extra_roots.clone(),
        identity: rule.identity.clone(),
        missing_identity: rule.missing_identity.clone(),
        missing_roots: rule.missing_roots.clone(),
        ..LazyTls::default()
    }
}
