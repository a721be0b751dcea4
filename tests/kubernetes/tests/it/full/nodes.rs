//! Tests of nodes that fail, recover and join.

use anyhow::{Context, Result};
use kubernetes_e2e::pods::{image_of, name_of, node_of};
use kubernetes_e2e::{Deployment, Fixture, Kuik, NAMESPACE, PROXY_NAMESPACE, Pod, Source, wait};
use serde_json::Value;

use crate::full::traffic::failed_events;
use crate::full::{CACHED, READY, RUNNING, cached_image, pods_of, proxy_daemon_set};

#[test]
#[ignore = "long: 20 s, needs the test cluster"]
fn pods_start_on_other_nodes_while_one_is_partitioned() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = cached_image(&fixture, "partition");
    let nodes = fixture.must(cluster.nodes());
    fixture.must(infra.stop_sources());
    fixture.must(infra.partition_node(&nodes[2]));
    let pod = Pod::new("partition-other", &image).on(&nodes[1]);
    let took = fixture.must(cluster.start(&pod, RUNNING));
    println!("started {:.1} s after a node was partitioned", took.as_secs_f64());
    fixture.must(infra.heal_node(&nodes[2]));
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));
    let pod = Pod::new("partition-same", &image).on(&nodes[2]);
    fixture.must(cluster.start(&pod, RUNNING));
    fixture.must(infra.start_sources());
    fixture.must(cluster.kubectl(&["delete", "pods", "--all"]));
}

#[test]
#[ignore = "long: 30 s, needs the test cluster"]
fn pods_start_on_other_nodes_while_one_has_no_power_and_later_on_it_too() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = cached_image(&fixture, "power");
    let nodes = fixture.must(cluster.nodes());
    fixture.must(infra.stop_sources());
    fixture.must(infra.cut_node(&nodes[2]));
    let pod = Pod::new("power-other", &image).on(&nodes[1]);
    let took = fixture.must(cluster.start(&pod, RUNNING));
    println!("started {:.1} s after a node lost power", took.as_secs_f64());
    fixture.must(infra.start_node(&nodes[2]));
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));
    let pod = Pod::new("power-same", &image).on(&nodes[2]);
    fixture.must(cluster.start(&pod, RUNNING));
    fixture.must(infra.start_sources());
    fixture.must(cluster.kubectl(&["delete", "pods", "--all"]));
}

#[test]
#[ignore = "long: 40 s, needs the test cluster"]
fn pods_start_if_the_leader_is_killed_during_their_pull() {
    // The image takes sixteen seconds to arrive.
    const MEGABYTES: u32 = 100;
    const MEGABITS_A_SECOND: u32 = 50;
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = fixture.must(infra.publish_sized(Source::Public, "leader:1", MEGABYTES));
    fixture.must(infra.limit_sources(Some(MEGABITS_A_SECOND)));
    fixture.must(cluster.apply(&Deployment::new("leader", &image, 3).manifest()));
    let (leader, _) = fixture.must(wait::until(RUNNING, "the leader to have part of the image", || {
        leader_during_a_fill(&fixture)
    }));
    let kill = ["delete", "pod", &leader, "--force", "--grace-period=0"];
    fixture.must(cluster.kubectl(&[kill.as_slice(), &["--namespace", NAMESPACE]].concat()));
    let took = fixture.must(
        cluster.wait_for(&["deployment", "leader"], "available", RUNNING, |found| {
            found["status"]["readyReplicas"] == 3
        }),
    );
    println!("three pods of {MEGABYTES} MB ran {:.1} s later", took.as_secs_f64());
    fixture.must(infra.limit_sources(None));
    let failed = fixture.must(failed_events(cluster, "leader"));
    assert!(failed.is_empty(), "{failed:#?}");
    fixture.must(cluster.kubectl(&["delete", "deployment", "leader"]));
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));
}

/// Returns the pod of the leader, if it is fetching a blob and at least half of it is missing.
fn leader_during_a_fill(fixture: &Fixture) -> Result<Option<String>> {
    for pod in pods_of(fixture.cluster(), "registry")? {
        let status = status_of(fixture, &pod)?;
        let fills = status["fills"].as_array().into_iter().flatten();
        let mut bytes = fills.map(|fill| (fill["bytes_done"].as_u64(), fill["bytes_total"].as_u64()));
        let is_filling = bytes.any(|bytes| matches!(bytes, (Some(done @ 1..), Some(total)) if done * 2 < total));
        if status["role"] == "leader" && is_filling {
            return Ok(Some(name_of(&pod)?.to_owned()));
        }
    }
    Ok(None)
}

/// Returns the `/status` of a cache node.
pub(crate) fn status_of(fixture: &Fixture, pod: &Value) -> Result<Value> {
    let address = pod["status"]["podIP"].as_str().context("a pod has an address")?;
    let url = format!("http://{address}:8080/status");
    let text = fixture
        .infra()
        .exec("n1", &["curl", "--silent", "--max-time", "5", &url])?;
    serde_json::from_str(&text).with_context(|| format!("parse {text}"))
}

#[test]
#[ignore = "long: 110 s, needs the test cluster"]
fn new_node_joins_and_runs_pods_while_all_registries_are_down() {
    let registries = "insecureRegistries={http://source.kuik.test,http://private.kuik.test,http://system.kuik.test}";
    let values = ["--set", "ownImage.nodePort=30439", "--set", registries];
    let fixture = Fixture::own_with_values(&values);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = cached_image(&fixture, "all-down");
    fixture.must(cluster.wait_cached(fixture.image(), CACHED));
    fixture.must(infra.stop_sources());
    fixture.must(infra.stop_source("system"));
    let node = fixture.must(infra.add_node());
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));
    let pod = Pod::new("all-down-first", &image).on(&node);
    let took = fixture.must(cluster.start(&pod, RUNNING));
    println!(
        "running {:.1} s after the proxy of a new node was ready",
        took.as_secs_f64()
    );
    let proxies = fixture.must(pods_of(cluster, "proxy"));
    let proxy = proxies.iter().find(|proxy| node_of(proxy).is_ok_and(|on| on == node));
    let (name, _tag) = fixture.image().rsplit_once(':').expect("an image has a tag");
    let pulled = fixture.must(image_of(proxy.expect("the node has a proxy")));
    assert!(pulled.starts_with(&format!("localhost:30439/{name}@")), "{pulled}");
}

#[test]
#[ignore = "long: 70 s, needs the test cluster"]
fn pods_run_from_their_original_images_after_the_proxies_are_deleted() {
    let mut fixture = Fixture::own_with_kuik();
    let image = fixture.must(fixture.infra().publish(Source::Public, "no-proxies:1"));
    let name = fixture.must(proxy_daemon_set(fixture.cluster()));
    fixture.forget_kuik();
    fixture.must(fixture.cluster().kubectl(&[
        "delete",
        "daemonset",
        &name,
        "--namespace",
        PROXY_NAMESPACE,
        "--wait=false",
    ]));
    for node in fixture.must(fixture.cluster().nodes()) {
        let pod = Pod::new(&format!("no-proxies-{node}"), &image).on(&node);
        fixture.must(fixture.cluster().start(&pod, RUNNING));
        let found = fixture.must(fixture.cluster().pod(&pod));
        assert_eq!(fixture.must(image_of(&found)), image);
    }
    fixture.must(fixture.cluster().kubectl(&["delete", "pods", "--all"]));
    fixture.must(Kuik::install(fixture.cluster(), fixture.image(), &[]));
}
