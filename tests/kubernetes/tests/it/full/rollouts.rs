//! Tests of upgrades and restarts of kuik while pods keep starting.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::{Cluster, Fixture, Installer, NAMESPACE, PROXY_NAMESPACE, RELEASE, Recording, Source, wait};

use crate::full::{
    CACHED, NO_VOLUMES, READY, VOLUMES, cached_image, disks, n_rounds, pods_of, proxy_daemon_set, traffic,
};

/// Values that change the template of every pod of kuik.
const CHANGED: [&str; 8] = [
    "--set",
    "registry.podAnnotations.changed=yes",
    "--set",
    "proxy.podAnnotations.changed=yes",
    "--set",
    "webhook.podAnnotations.changed=yes",
    "--set",
    "controllers.podAnnotations.changed=yes",
];

const STATUSES_PER_SECOND: u32 = 5;

/// Timeout for an upgrade in which one cache node after the other copies all blobs.
const REPLACED: Duration = Duration::from_secs(400);

#[test]
#[ignore = "long: 50 s, needs the test cluster"]
fn no_pull_fails_while_the_proxies_are_replaced() {
    let fixture = Fixture::own_with_kuik();
    let name = fixture.must(proxy_daemon_set(fixture.cluster()));
    let tally = fixture.must(traffic::during(&fixture, "rollout", || {
        let daemon_set = format!("daemonset/{name}");
        fixture
            .cluster()
            .kubectl(&["rollout", "restart", &daemon_set, "--namespace", PROXY_NAMESPACE])?;
        kubernetes_e2e::wait_ready(fixture.cluster(), READY)
    }));
    fixture.must(tally.check());
    fixture.must(tally.check_all_rewritten());
}

#[test]
#[ignore = "long: 180 s, needs the test cluster"]
fn no_pull_fails_during_an_upgrade_and_a_rollback() {
    let mut fixture = Fixture::own_with_values(&VOLUMES);
    let (nodes, others) = fixture.must(pods(fixture.cluster()));
    let tally = fixture.must(traffic::during(&fixture, "upgrade", || {
        let values = [VOLUMES.as_slice(), &CHANGED].concat();
        fixture.kuik().upgrade(fixture.cluster(), &values, READY)?;
        fixture.kuik().rollback(fixture.cluster(), READY)
    }));
    let (nodes_after, others_after) = fixture.must(pods(fixture.cluster()));
    assert!(is_replaced(&nodes, &nodes_after) && is_replaced(&others, &others_after));
    fixture.must(tally.check());
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 320 s, needs the test cluster"]
fn no_pull_fails_and_no_pod_restarts_while_cache_nodes_are_added_and_removed() {
    let mut fixture = Fixture::own_with_kuik();
    let (nodes, others) = fixture.must(pods(fixture.cluster()));
    let restarts = fixture.must(n_restarts(fixture.cluster()));
    let mut ways = [Resize::Helm, Resize::Scale, Resize::PlainYaml].into_iter().cycle();
    let images = ["resized-1", "resized-2", "resized-3"].map(|name| cached_image(&fixture, name));
    let before = fixture.must(disks::wait_whole(&fixture, 3, READY));
    let tally = fixture.must(traffic::during(&fixture, "resize", || {
        // From here on, only the cache has the image.
        fixture.infra().stop_sources()?;
        for round in 0..n_rounds() {
            let mut spread = Vec::new();
            for (n_nodes, way) in [5, 3, 1, 3].into_iter().zip(&mut ways) {
                let (started, statuses) = (wait::now(), record_statuses(&fixture)?);
                way.resize(&fixture, n_nodes)?;
                let after = disks::wait_whole(&fixture, n_nodes, READY)
                    .with_context(|| format!("round {round}, {n_nodes} nodes by {way:?}"))?;
                ensure!(after == before, "the quorum was lost: {before:?}, {after:?}");
                let (took, gap) = (started.elapsed(), longest_without_quorum(&statuses.finish()?)?);
                println!(
                    "round {round}: {n_nodes} nodes by {way:?} after {took:.0?}, no quorum for {:.1} s",
                    gap.as_secs_f64()
                );
                match n_nodes {
                    5 => spread = cache_new_images(&fixture, round)?,
                    1 => spread
                        .iter()
                        .try_for_each(|image| fixture.infra().pull("n1", &format!("localhost:7439/{image}")))?,
                    _ => {}
                }
            }
        }
        Ok(())
    }));
    println!("{tally}");
    fixture.must(disks::start_from_the_cache(&fixture, &images));
    let (nodes_after, others_after) = fixture.must(pods(fixture.cluster()));
    let is_first = |pods: &[String]| pods.first().cloned();
    assert_eq!((nodes_after.len(), is_first(&nodes_after)), (3, is_first(&nodes)));
    assert_eq!(others, others_after);
    assert_eq!(fixture.must(n_restarts(fixture.cluster())), restarts);
    fixture.must(tally.check());
    fixture.must(tally.check_all_rewritten());
    fixture.remove_kuik();
}

/// Records the status of the first cache node, which stays at every size.
fn record_statuses(fixture: &Fixture) -> Result<Recording> {
    let pods = pods_of(fixture.cluster(), "registry")?;
    let address = pods[0]["status"]["podIP"].as_str().context("a pod has an address")?;
    fixture
        .infra()
        .keep_requesting("n1", &format!("http://{address}:8080/status"), STATUSES_PER_SECOND)
}

/// Returns the longest time in which the node knew no leader with a quorum, or did not respond. It depends on the machine's
/// load. A node notices a silent leader after 1.4 s at the latest.
fn longest_without_quorum(responses: &str) -> Result<Duration> {
    let (mut longest, mut gap) = (None, Duration::ZERO);
    for response in responses.split_terminator("s\n") {
        // The last one may be incomplete.
        let Some((status, seconds)) = response.rsplit_once('\t') else {
            break;
        };
        let took = Duration::from_secs_f64(seconds.parse()?).max(Duration::from_secs(1) / STATUSES_PER_SECOND);
        let has_quorum = !status.is_empty() && !status.contains("no quorum") && !status.contains(r#""leader":null"#);
        gap = if has_quorum { Duration::ZERO } else { gap + took };
        longest = longest.max(Some(gap));
    }
    longest.context("no status was recorded")
}

/// Caches new images. With five cache nodes, each lacks some of their blobs.
fn cache_new_images(fixture: &Fixture, round: usize) -> Result<Vec<String>> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    infra.start_sources()?;
    let publish = |number| infra.publish(Source::Public, &format!("spread:{round}.{number}"));
    let images = [publish(1)?, publish(2)?];
    cluster.kubectl_kuik(&["warm", &images[0], &images[1]])?;
    for image in &images {
        cluster.wait_cached(image, CACHED)?;
    }
    infra.stop_sources()?;
    Ok(images.into())
}

/// A way to change the number of cache nodes.
#[derive(Clone, Copy, Debug)]
enum Resize {
    /// `helm upgrade`.
    Helm,
    /// `kubectl scale`.
    Scale,
    /// `helm template | kubectl apply`, as Argo CD does.
    PlainYaml,
}

impl Resize {
    fn resize(self, fixture: &Fixture, n_nodes: usize) -> Result<()> {
        let cluster = fixture.cluster();
        let value = format!("registry.replicas={n_nodes}");
        let values = ["--set", &value, "--set", "registry.persistence.enabled=true"];
        match self {
            Self::Helm => Installer::Helm3.install(cluster, fixture.image(), &values),
            Self::PlainYaml => Installer::PlainYaml.install(cluster, fixture.image(), &values),
            Self::Scale => {
                let replicas = format!("--replicas={n_nodes}");
                let set = format!("statefulset/{RELEASE}-kube-image-keeper-registry");
                cluster.kubectl(&["scale", &set, &replicas, "--namespace", NAMESPACE])?;
                Ok(())
            }
        }
    }
}

#[test]
#[ignore = "long: 230 s, needs the test cluster"]
fn cache_nodes_without_volumes_lose_nothing_in_an_upgrade_or_if_all_are_deleted_at_once() {
    let mut fixture = Fixture::own_with_values(&NO_VOLUMES);
    let images = ["kept-1", "kept-2", "kept-3"].map(|name| cached_image(&fixture, name));
    let before = fixture.must(disks::wait_whole(&fixture, 3, READY));
    let tally = fixture.must(traffic::during(&fixture, "no-volumes", || {
        for round in 0..n_rounds() {
            let (nodes, _) = pods(fixture.cluster())?;
            let changed = format!("registry.podAnnotations.round=r{round}");
            let values = [NO_VOLUMES.as_slice(), &CHANGED, &["--set", &changed]].concat();
            let started = wait::now();
            fixture.kuik().upgrade(fixture.cluster(), &values, REPLACED)?;
            let (nodes_after, _) = pods(fixture.cluster())?;
            ensure!(is_replaced(&nodes, &nodes_after), "a cache node was not replaced");
            ensure!(disks::wait_whole(&fixture, 3, READY)? == before, "the quorum was lost");
            println!("round {round}: replaced after {:.0?}", started.elapsed());
        }
        Ok(())
    }));
    fixture.must(tally.check());

    fixture.must(fixture.infra().stop_sources());
    fixture.must(delete_all_cache_nodes(fixture.cluster()));
    let after = fixture.must(disks::wait_whole(&fixture, 3, READY));
    assert_eq!(after, before, "the quorum was lost");
    fixture.must(disks::start_from_the_cache(&fixture, &images));
    fixture.remove_kuik();
}

/// Deletes the pods of all cache nodes at once, and waits until they are replaced.
fn delete_all_cache_nodes(cluster: &Cluster) -> Result<()> {
    let nodes = uids(cluster, "registry")?;
    let selector = "--selector=app.kubernetes.io/component=registry";
    cluster.kubectl(&["delete", "pods", "--namespace", NAMESPACE, selector, "--wait=false"])?;
    let is_done = || Ok(is_replaced(&nodes, &uids(cluster, "registry")?).then_some(()));
    let ((), took) = wait::until(REPLACED, "new pods of all cache nodes", is_done)?;
    println!("all deleted and replaced after {took:.0?}");
    Ok(())
}

#[test]
#[ignore = "long: 250 s, needs the test cluster"]
fn failed_upgrade_is_rolled_back_and_cache_nodes_without_volumes_lose_nothing() {
    let mut fixture = Fixture::own_with_values(&NO_VOLUMES);
    let image = cached_image(&fixture, "rolled-back");
    let before = fixture.must(disks::wait_whole(&fixture, 3, READY));
    let missing = ["--set", "registry.image.repository=kuik,registry.image.tag=missing"];
    let atomic = ["--atomic", "--timeout", "45s"];
    let values = [NO_VOLUMES.as_slice(), &missing, &atomic].concat();
    let failed = Installer::Helm3.install(fixture.cluster(), fixture.image(), &values);
    let error = format!("{:#}", failed.expect_err("a cache node needs a missing image"));
    assert!(error.contains("rolled back"), "{error}");
    assert_eq!(fixture.must(disks::wait_whole(&fixture, 3, READY)), before);
    fixture.must(disks::start_from_the_cache(&fixture, &[image]));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 130 s, needs the test cluster"]
fn single_cache_node_without_a_volume_is_updated_with_the_help_of_two_others() {
    let with = |n_nodes: &'static str| [NO_VOLUMES.as_slice(), &["--set", n_nodes]].concat();
    let (one, three) = (with("registry.replicas=1"), with("registry.replicas=3"));
    let mut fixture = Fixture::own_with_values(&one);
    let image = cached_image(&fixture, "only-copy");
    let upgrade = |values: &[&str]| fixture.kuik().upgrade(fixture.cluster(), values, REPLACED);
    let (first, _) = fixture.must(pods(fixture.cluster()));
    fixture.must(upgrade(&[one.as_slice(), &CHANGED].concat()));
    assert_eq!(
        fixture.must(pods(fixture.cluster())).0,
        first,
        "the only copies are lost"
    );
    for values in [three, one] {
        fixture.must(upgrade(&[values.as_slice(), &CHANGED].concat()));
    }
    let (last, _) = fixture.must(pods(fixture.cluster()));
    assert!(is_replaced(&first, &last), "the cache node was not updated");
    fixture.must(disks::wait_whole(&fixture, 1, READY));
    fixture.must(disks::start_from_the_cache(&fixture, &[image]));
    fixture.remove_kuik();
}

/// Returns the UIDs of the cache nodes' pods, and those of kuik's other pods.
fn pods(cluster: &Cluster) -> Result<(Vec<String>, Vec<String>)> {
    let mut others = Vec::new();
    for component in ["proxy", "webhook", "controllers"] {
        others.extend(uids(cluster, component)?);
    }
    Ok((uids(cluster, "registry")?, others))
}

/// Returns how often the containers of kuik's present pods have restarted.
fn n_restarts(cluster: &Cluster) -> Result<u64> {
    let mut n_restarts = 0;
    for component in ["registry", "proxy", "webhook", "controllers"] {
        for pod in pods_of(cluster, component)? {
            let containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
            n_restarts += containers
                .filter_map(|container| container["restartCount"].as_u64())
                .sum::<u64>();
        }
    }
    Ok(n_restarts)
}

fn uids(cluster: &Cluster, component: &str) -> Result<Vec<String>> {
    let pods = pods_of(cluster, component)?;
    let uids = pods.iter().map(|pod| pod["metadata"]["uid"].to_string());
    Ok(uids.collect())
}

fn is_replaced(before: &[String], after: &[String]) -> bool {
    !before.is_empty() && before.iter().all(|uid| !after.contains(uid))
}
