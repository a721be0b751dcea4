//! Resolves the host in a request path to a registry. Clients request `reg.io:5000/a` as `reg.io-5000/a`, but another
//! registry may be called `reg.io-5000`. The path belongs to the registry whose images were cached first, and the cache
//! serves no images of the other registry. A name that is unlikely to be a real host name ([`only_host_and_port`]) is
//! read as host and port, unless images of a registry with that name are cached.
//!
//! A host with a port is recorded when its source has provided an image. A pod's spec is not enough: anyone can name
//! any host, and records are never removed.

use std::collections::BTreeSet;

use meta::{Command, Family, KnowHosts, Read, ReadError, view};
use oci::{SourceHost, only_host_and_port};
use proto::access::LEARNED_HOSTS_MAX;
use raft::MetaHandle;
use tokio::time::{Instant, timeout_at};
use upstream::RegistryClient;

use crate::proposals::Proposals;

/// The registry to which cache nodes and proxies resolve the path of a host's images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathMeaning {
    /// The host itself.
    OwnHost,
    /// The host itself, once it is recorded.
    NotRecorded,
    /// The other registry with the same path.
    OtherHost,
    /// A host without a port, because the maximum number of hosts with a port is recorded.
    TooManyHosts,
}

/// Maximum number of hosts reported to proxies because their names look like a host with a port. Few clusters have any.
const HOSTS_LIKE_PORT_MAX: usize = 256;

/// The hosts with a port that every cache node and proxy knows.
pub(crate) struct HostsWithPort {
    metadata: MetaHandle,
    proposals: Proposals,
    client: RegistryClient,
}

impl HostsWithPort {
    /// Creates the hosts from the records in `metadata` and the configuration of `client`, which all nodes share.
    pub(crate) fn new(metadata: MetaHandle, proposals: Proposals, client: RegistryClient) -> Self {
        Self {
            metadata,
            proposals,
            client,
        }
    }

    /// Returns what the path of a host's images resolves to now. Proposes to record the host if only its record is
    /// missing.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) fn learn(&self, host: &SourceHost) -> Result<PathMeaning, ReadError> {
        let meaning = self.path_meaning(host)?;
        if meaning == PathMeaning::NotRecorded {
            let hosts = vec![host.clone()];
            self.proposals.propose(Command::KnowHosts(KnowHosts { hosts }));
        }
        Ok(meaning)
    }

    /// Does the same as [`HostsWithPort::learn`], and waits until this node has applied the record, at most until `deadline`.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) async fn learn_by(&self, host: &SourceHost, deadline: Instant) -> Result<PathMeaning, ReadError> {
        let mut applied = self.metadata.applied();
        let mut meaning = self.learn(host)?;
        while meaning == PathMeaning::NotRecorded && matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(())))
        {
            meaning = self.path_meaning(host)?;
        }
        Ok(meaning)
    }

    fn path_meaning(&self, host: &SourceHost) -> Result<PathMeaning, ReadError> {
        path_meaning(&self.metadata.local(), &self.client.configured_hosts(), host)
    }
}

/// Whether a path may refer to this host: it is configured, recorded with its port, or has cached images.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub(crate) fn is_known(
    state: &impl Read,
    configured: &BTreeSet<SourceHost>,
    host: &SourceHost,
) -> Result<bool, ReadError> {
    Ok(configured.contains(host)
        || match host.port() {
            Some(_) => view::is_known_host(state, host)?,
            None => view::has_repositories(state, host)?,
        })
}

/// Returns the known hosts without a port whose names look like `host-port`. Proxies need this list, because they would
/// otherwise read such a path as a host with a port.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub(crate) fn hosts_like_port(
    state: &impl Read,
    configured: &BTreeSet<SourceHost>,
) -> Result<BTreeSet<SourceHost>, ReadError> {
    let looks_like_port = |host: &SourceHost| only_host_and_port(host.as_str()).is_some();
    let configured = configured.iter().filter(|host| looks_like_port(host));
    let mut hosts: BTreeSet<SourceHost> = configured.cloned().collect();
    let mut after: Option<Vec<u8>> = None;
    while hosts.len() < HOSTS_LIKE_PORT_MAX
        && let Some((mut key, _)) = state.scan(Family::RepositoryNames, b"", after.as_deref(), 1)?.pop()
    {
        key.truncate(key.iter().position(|byte| *byte == b'/').unwrap_or(key.len()));
        let host = std::str::from_utf8(&key).ok().and_then(|host| host.parse().ok());
        hosts.extend(host.filter(looks_like_port));
        // Skips the other repositories of this host.
        key.extend(b"/\xff");
        after = Some(key);
    }
    Ok(hosts)
}

fn path_meaning(
    state: &impl Read,
    configured: &BTreeSet<SourceHost>,
    host: &SourceHost,
) -> Result<PathMeaning, ReadError> {
    let is_known = |host: &SourceHost| is_known(state, configured, host);
    let namesake = namesake(host);
    if host.port().is_none() {
        return Ok(match namesake {
            Some(with_port) if is_known(&with_port)? => PathMeaning::OtherHost,
            Some(_) if only_host_and_port(host.as_str()).is_some() && !is_known(host)? => PathMeaning::OtherHost,
            _ => PathMeaning::OwnHost,
        });
    }
    if is_known(host)? {
        return Ok(PathMeaning::OwnHost);
    }
    Ok(match namesake {
        Some(without_port) if view::has_repositories(state, &without_port)? => PathMeaning::OtherHost,
        _ if view::known_hosts(state)?.len() >= LEARNED_HOSTS_MAX => PathMeaning::TooManyHosts,
        _ => PathMeaning::NotRecorded,
    })
}

/// Returns the other host with the same path: `reg.io-5000` for `reg.io:5000`, and the other way around.
fn namesake(host: &SourceHost) -> Option<SourceHost> {
    let (from, to) = match host.port() {
        Some(_) => (':', '-'),
        None => ('-', ':'),
    };
    let (name, port) = host.as_str().rsplit_once(from)?;
    format!("{name}{to}{port}").parse().ok()
}

#[cfg(test)]
mod tests {
    use meta::{Family, MemoryState, Mutation};

    use super::*;

    fn hosts(hosts: &[&str]) -> BTreeSet<SourceHost> {
        hosts.iter().map(|host| host.parse().unwrap()).collect()
    }

    /// Returns a state with records of these hosts and repositories.
    fn state(known: impl IntoIterator<Item = String>, repositories: &[&str]) -> MemoryState {
        let record = |family, key: String| Mutation {
            family,
            key: key.into_bytes(),
            value: Some(Vec::new()),
        };
        let mut state = MemoryState::new();
        let names = repositories.iter().map(|name| (*name).to_owned());
        state.apply_mutations(known.into_iter().map(|host| record(Family::KnownHosts, host)));
        state.apply_mutations(names.map(|name| record(Family::RepositoryNames, name)));
        state
    }

    fn read(state: &MemoryState, host: &str) -> PathMeaning {
        path_meaning(state, &hosts(&["here.corp:5000"]), &host.parse().unwrap()).unwrap()
    }

    #[test]
    fn path_belongs_to_the_host_that_was_cached_first() {
        let state = state(["reg.corp:5000".to_owned()], &["old.corp-5000/team/app"]);
        let table = [
            ("quay.io", PathMeaning::OwnHost),
            ("reg.corp", PathMeaning::OwnHost),
            ("reg.corp:5000", PathMeaning::OwnHost),
            ("reg.corp-5000", PathMeaning::OtherHost),
            ("here.corp:5000", PathMeaning::OwnHost),
            ("here.corp-5000", PathMeaning::OtherHost),
            ("old.corp-5000", PathMeaning::OwnHost),
            ("old.corp:5000", PathMeaning::OtherHost),
            ("old.corp:5001", PathMeaning::NotRecorded),
            ("new.corp:5000", PathMeaning::NotRecorded),
            ("new.corp-5000", PathMeaning::OtherHost),
            ("registry.dc-1", PathMeaning::OwnHost),
            ("registry.dc:1", PathMeaning::NotRecorded),
            ("no-port.corp", PathMeaning::OwnHost),
        ];
        for (host, expected) in table {
            assert_eq!(read(&state, host), expected, "{host}");
        }
    }

    #[test]
    fn hosts_whose_names_look_like_a_port_are_listed() {
        let repositories = [
            "docker.io/a/b",
            "old.corp-5000/a",
            "old.corp-5000/z/z",
            "old.corp/a",
            "registry.dc-1/a",
            "z.io/a",
        ];
        let state = state([], &repositories);
        let configured = hosts(&["here.corp-5000", "here.corp:5000", "quay.io"]);
        assert_eq!(
            hosts_like_port(&state, &configured).unwrap(),
            hosts(&["here.corp-5000", "old.corp-5000"])
        );
    }

    #[test]
    fn recorded_hosts_still_work_at_the_limit() {
        let state = state((0..LEARNED_HOSTS_MAX).map(|n| format!("h{n}.corp:5000")), &[]);
        assert_eq!(read(&state, "h7.corp:5000"), PathMeaning::OwnHost);
        assert_eq!(read(&state, "new.corp:5000"), PathMeaning::TooManyHosts);
        assert_eq!(read(&state, "quay.io"), PathMeaning::OwnHost);
    }
}
