//! Configurations, clients and responses that the tests share.

use std::time::Duration;

use oci::{ManifestReference, Repository};
use upstream::{HostRule, RegistryClient, RetryPolicy, Timeouts, UpstreamConfig};

pub(crate) use testkit::scripted::{INDEX, MANIFEST, ReceivedRequest, Reply, Server, hang, manifest, reply};
pub(crate) use testkit::{Authority, Leaf};

/// Returns a configuration in which `source.example` is at `url`.
pub(crate) fn config(url: &str) -> UpstreamConfig {
    let mut config = UpstreamConfig::default();
    config
        .hosts
        .insert("source.example".parse().unwrap(), HostRule::at(url.parse().unwrap()));
    config.timeouts = Timeouts {
        headers: Duration::from_secs(10),
        no_progress: Duration::from_secs(10),
        retry: RetryPolicy {
            pause_base: Duration::from_millis(1),
            ..RetryPolicy::default()
        },
    };
    config
}

/// Adds a configured host, like `--upstream`.
pub(crate) fn allow(config: &mut UpstreamConfig, server: &Server) {
    config.hosts.insert(
        server.address.to_string().parse().unwrap(),
        HostRule::at(server.url().parse().unwrap()),
    );
}

pub(crate) fn client(url: &str) -> RegistryClient {
    RegistryClient::of(config(url))
}

pub(crate) fn repository() -> Repository {
    Repository::new("source.example".parse().unwrap(), "team/app".parse().unwrap())
}

pub(crate) fn tag(tag: &str) -> ManifestReference {
    ManifestReference::Tag(tag.parse().unwrap())
}
