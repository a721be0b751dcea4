//! Tests of cache nodes that lose their disks.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kubernetes_e2e::pods::{name_of, node_of};
use kubernetes_e2e::{Cluster, Fixture, NAMESPACE, Pod, wait};
use serde_json::Value;

use crate::full::nodes::status_of;
use crate::full::{READY, RUNNING, VOLUMES, cached_image, n_rounds, pods_of};

/// Timeout for a cache that has lost most of its disks: it waits five minutes for them.
pub(crate) const RECOVERED: Duration = Duration::from_secs(500);

#[test]
#[ignore = "long: 400 s, needs the test cluster"]
fn volumes_are_replaced_one_by_one_and_two_at_once() {
    let fixture = Fixture::own_with_kuik();
    let image = cached_image(&fixture, "replaced");
    fixture.must(fixture.infra().stop_sources());
    let before = fixture.must(wait_whole(&fixture, 3, READY));
    for round in 0..n_rounds() {
        for ordinal in [Some(1), Some(0), Some(2), None] {
            let is_leader = ordinal.is_none();
            let ordinal = ordinal.unwrap_or_else(|| fixture.must(leader(&fixture)));
            let started = wait::now();
            fixture.must(lose_volumes(&fixture, &[ordinal]));
            assert_eq!(
                fixture.must(wait_whole(&fixture, 3, READY)),
                before,
                "the quorum was lost"
            );
            let took = started.elapsed();
            println!("round {round}: volume {ordinal} replaced after {took:.0?}, leader: {is_leader}");
            fixture.must(fixture.infra().free_volumes());
        }
    }
    fixture.must(lose_volumes(&fixture, &[0, 2]));
    let (after, took) = fixture.must(wait::until(RECOVERED, "a new epoch", || {
        Ok(Some(wait_whole(&fixture, 3, RECOVERED)?).filter(|after| *after != before))
    }));
    println!("two volumes replaced after {took:.0?}");
    assert_eq!(after.cluster_id, before.cluster_id);
    fixture.must(start_from_the_cache(&fixture, &[image]));
}

/// Returns the ordinal of the leader.
fn leader(fixture: &Fixture) -> Result<u64> {
    for pod in pods_of(fixture.cluster(), "registry")? {
        let status = status_of(fixture, &pod)?;
        if status["role"] == "leader" {
            return status["ordinal"].as_u64().context("an ordinal");
        }
    }
    bail!("no leader")
}

/// Deletes the volume claims and the pods of cache nodes, as docs/runbooks/lost-disk.md says. Several get no time to stop in
/// turn.
fn lose_volumes(fixture: &Fixture, ordinals: &[u64]) -> Result<()> {
    let cluster = fixture.cluster();
    let pods = pods_of(cluster, "registry")?;
    let mut delete = vec!["delete", "pod", "--namespace", NAMESPACE];
    delete.extend((ordinals.len() > 1).then_some("--grace-period=1"));
    for ordinal in ordinals {
        let suffix = format!("-{ordinal}");
        let pod = pods
            .iter()
            .filter_map(|pod| name_of(pod).ok())
            .find(|name| name.ends_with(&suffix));
        let pod = pod.expect("the cache node has a pod");
        let claim = format!("kuik-data-{pod}");
        cluster.kubectl(&["delete", "pvc", "--namespace", NAMESPACE, &claim, "--wait=false"])?;
        delete.push(pod);
    }
    cluster.kubectl(&delete).map(drop)
}

#[test]
#[ignore = "long: 230 s, needs the test cluster"]
fn volume_on_a_lost_machine_is_replaced_with_the_command_of_kuik_status() {
    let fixture = Fixture::own_with_values(&VOLUMES);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    fixture.must(wait_redundant(cluster, "true"));
    let pods = fixture.must(pods_of(cluster, "registry"));
    // The tests query the cache through the first machine.
    let lost = pods
        .iter()
        .find(|pod| node_of(pod).is_ok_and(|machine| machine != "n1"));
    let lost = lost.expect("the cache nodes are on several machines");
    let (pod, machine) = (fixture.must(name_of(lost)), fixture.must(node_of(lost)));
    fixture.must(infra.cut_node(machine));
    fixture.must(cluster.kubectl(&["delete", "node", machine]));
    fixture.must(wait_redundant(cluster, "false"));

    let (volume, took) = fixture.must(wait::until(READY, "the lost volume in kuik status", || {
        let status: Value = serde_json::from_str(&cluster.kubectl_kuik(&["status", "--output", "json"])?)?;
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        let node = nodes.find(|node| node["name"] == pod).context("the cache node")?;
        Ok(node.get("lost_volume").cloned())
    }));
    println!("known {:.1} s after the machine had left", took.as_secs_f64());
    assert_eq!(volume["machine"], machine);
    let command = volume["replacement"].as_str().expect("a command");
    let arguments: Vec<&str> = command.split(' ').skip(1).collect();
    fixture.must(cluster.kubectl(&arguments));
    // Two machines are left for three cache nodes.
    fixture.must(wait_shared_machine(cluster));
    fixture.must(infra.start_node(machine));
    fixture.must(wait_whole(&fixture, 3, READY));
}

/// Waits until the condition on the pods of all cache nodes has this status.
pub(super) fn wait_redundant(cluster: &Cluster, status: &str) -> Result<()> {
    wait_cache_nodes(cluster, &format!("--for=condition=kuik.enix.io/Redundant={status}"))
}

/// Waits until the cache can lose a cache node, but not a machine.
pub(super) fn wait_shared_machine(cluster: &Cluster) -> Result<()> {
    let shared = r#"--for=jsonpath={.status.conditions[?(@.type=="kuik.enix.io/Redundant")].reason}=SharedMachine"#;
    wait_cache_nodes(cluster, shared)
}

fn wait_cache_nodes(cluster: &Cluster, condition: &str) -> Result<()> {
    let selector = "--selector=app.kubernetes.io/component=registry";
    let wait = [
        "wait",
        "pods",
        selector,
        "--namespace",
        NAMESPACE,
        condition,
        "--timeout=100s",
    ];
    cluster.kubectl(&wait).map(drop)
}

/// A cluster of cache nodes. Its epoch changes when it loses its quorum for good and continues.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Epoch {
    pub(crate) cluster_id: String,
    epoch: u64,
}

/// Waits until all cache nodes, of which there are one, three or five, are ready, vote, and have all copies. Returns
/// their cluster.
pub(crate) fn wait_whole(fixture: &Fixture, n_nodes: usize, deadline: Duration) -> Result<Epoch> {
    kubernetes_e2e::wait_ready(fixture.cluster(), deadline)?;
    let check = || {
        let mut clusters = BTreeSet::new();
        let pods = pods_of(fixture.cluster(), "registry")?;
        ensure!(pods.len() == n_nodes, "{} pods", pods.len());
        for pod in pods {
            let status = status_of(fixture, &pod)?;
            let votes = status["voters"].as_array().map_or(0, Vec::len);
            ensure!(votes == n_nodes && status["copies"]["missing"] == 0, "{status}");
            ensure!(status["failure_tolerance"] == n_nodes / 2, "{status}");
            clusters.insert(Epoch {
                cluster_id: status["cluster_id"].as_str().context("an id")?.to_owned(),
                epoch: status["epoch"].as_u64().context("an epoch")?,
            });
        }
        ensure!(clusters.len() == 1, "not one cluster: {clusters:?}");
        Ok(clusters.pop_first())
    };
    wait::until(READY, "all votes and copies", check).map(|(cluster, _)| cluster)
}

/// Starts pods from images that their node does not have, while the source registries are down.
pub(crate) fn start_from_the_cache(fixture: &Fixture, images: &[String]) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let node = cluster.nodes()?.pop().expect("the cluster has nodes");
    infra.stop_sources()?;
    for image in images {
        infra.remove_image(&node, image)?;
        let pod = Pod::new("from-cache", image).on(&node);
        let took = cluster.start(&pod, RUNNING).with_context(|| format!("start {image}"))?;
        println!("{image} started {:.1} s after it was created", took.as_secs_f64());
        cluster.delete(&pod)?;
    }
    infra.start_sources()
}
