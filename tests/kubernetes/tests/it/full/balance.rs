//! A rollout with the default values uses all cache nodes.

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::{Fixture, Pod, Source};
use serde_json::Value;

use crate::full::RUNNING;

/// A layer takes ten seconds, so the pulls of all nodes overlap.
const SOURCE_MEGABITS: u32 = 16;

#[test]
#[ignore = "long: 90 s, needs the test cluster"]
fn pods_of_a_rollout_pull_from_all_cache_nodes() {
    let fixture = Fixture::own_with_kuik();
    fixture.must(roll_out(&fixture));
}

fn roll_out(fixture: &Fixture) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    // The images share the layer of their program. A cache node that is busy sending it would get no other readers.
    run_on_each_node(fixture, "base", &infra.publish(Source::Public, "balanced:1")?)?;
    let image = infra.publish_sized(Source::Public, "balanced:2", 20)?;
    let before = sent_bytes(fixture)?;
    infra.limit_sources(Some(SOURCE_MEGABITS))?;
    run_on_each_node(fixture, "balanced", &image)?;
    infra.limit_sources(None)?;
    println!("{}", cluster.kubectl_kuik(&["status"])?);
    // The owner of the layer sends both replicas, so the other two cache nodes have sent it to a pod.
    let after = sent_bytes(fixture)?;
    let senders = after
        .iter()
        .zip(&before)
        .filter(|(after, before)| *after - *before >= 20_000_000);
    ensure!(senders.count() == 3, "sent bytes before: {before:?}, after: {after:?}");
    Ok(())
}

/// Starts a pod on all nodes at once, and deletes the pods when they all run.
fn run_on_each_node(fixture: &Fixture, name: &str, image: &str) -> Result<()> {
    let cluster = fixture.cluster();
    let pod = |node: &String| Pod::new(&format!("{name}-{node}"), image).on(node);
    let pods: Vec<Pod> = cluster.nodes()?.iter().map(pod).collect();
    cluster.create(&pods.iter().map(Pod::manifest).collect::<Vec<_>>())?;
    pods.iter()
        .try_for_each(|pod| cluster.wait_running(pod, RUNNING).map(drop))?;
    pods.iter().try_for_each(|pod| cluster.delete(pod))
}

fn sent_bytes(fixture: &Fixture) -> Result<Vec<u64>> {
    let status: Value = serde_json::from_str(&fixture.cluster().kubectl_kuik(&["status", "--output=json"])?)?;
    let nodes = status["nodes"].as_array().context("no nodes")?.iter();
    nodes
        .map(|node| node["status"]["load"]["sent_bytes"].as_u64().context("no load"))
        .collect()
}
