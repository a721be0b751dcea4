//! The long tests on Kubernetes.

mod admission;
mod archives;
mod backup;
mod balance;
mod certificates;
mod chart;
mod clouds;
mod control_plane;
mod dashboard;
mod disks;
mod drains;
mod drill;
mod failed_installs;
mod fallback;
mod figures;
mod freshness;
mod installs;
mod issuer;
mod last_release;
mod leak;
mod mirror_mode;
mod mirrors;
mod new_nodes;
mod newest;
mod nodes;
pub(crate) mod object_store;
mod only_copies;
mod outlook;
mod page;
mod pod_events;
mod prefetch;
mod private;
mod publishing;
mod recalls;
mod releases;
mod rollouts;
mod runtimes;
mod space;
mod tag_rules;
mod traffic;

use std::time::Duration;

use anyhow::{Context, Result};
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Cluster, Fixture, NAMESPACE, PROXY_NAMESPACE, Pod, Source};
use serde_json::Value;

/// Timeout for a pod that pulls through the cache, on a busy machine.
const RUNNING: Duration = Duration::from_secs(60);

/// Timeout for a pod's image to be completely cached.
const CACHED: Duration = Duration::from_secs(60);

/// Timeout for all of kuik's pods to be ready again after a change or a failure.
const READY: Duration = Duration::from_secs(180);

/// Values for cache nodes that lose their data when their pod is deleted.
const NO_VOLUMES: [&str; 2] = ["--set", "registry.persistence.enabled=false"];

/// Values for cache nodes with a volume each.
const VOLUMES: [&str; 2] = ["--set", "registry.persistence.enabled=true"];

/// Returns the number of rounds of a story that repeats; one by default.
fn n_rounds() -> usize {
    std::env::var("KUIK_E2E_ROUNDS").map_or(1, |text| text.parse().expect("a number of rounds"))
}

/// Installs the programs of a stage that only a few tests need.
fn set_up(stage: &str) {
    let setup = std::process::Command::new("../../tools/setup").arg(stage).status();
    assert!(setup.is_ok_and(|status| status.success()), "tools/setup {stage}");
}

/// Returns the pods of a component of kuik.
fn pods_of(cluster: &Cluster, component: &str) -> Result<Vec<Value>> {
    let namespace = if component == "proxy" {
        PROXY_NAMESPACE
    } else {
        NAMESPACE
    };
    let selector = format!("app.kubernetes.io/component={component}");
    cluster.list(&["pods", "--namespace", namespace, "--selector", &selector])
}

/// Returns the name of the proxies' DaemonSet.
fn proxy_daemon_set(cluster: &Cluster) -> Result<String> {
    let found = cluster.list(&["daemonsets", "--namespace", PROXY_NAMESPACE])?;
    Ok(name_of(found.first().context("a DaemonSet")?)?.to_owned())
}

/// Publishes an image, waits until it is completely cached, and returns its name.
fn cached_image(fixture: &Fixture, name: &str) -> String {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = fixture.must(infra.publish_sized(Source::Public, &format!("{name}:1"), 10));
    let nodes = fixture.must(cluster.nodes());
    fixture.must(cluster.start(&Pod::new(name, &image).on(&nodes[0]), RUNNING));
    fixture.must(cluster.wait_cached(&image, CACHED));
    image
}
