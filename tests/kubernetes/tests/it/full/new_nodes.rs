//! Nodes join while pods are pending: the race with the proxy, and the startup taint that ends it.

use std::fmt;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Fixture, PROXY_NAMESPACE, Pod, Source, wait};
use serde_json::{Value, json};

use crate::full::mirror_mode::PREPEND;
use crate::full::{CACHED, READY, RUNNING, cached_image, proxy_daemon_set};

const KEY: &str = "startup-taint.cluster-autoscaler.kubernetes.io/kuik";
const NEW_NODE: &str = "n4";
const N_JOINS: usize = 10;
/// With this bandwidth, kuik's own image takes about half a minute.
const SLOW_MEGABITS: u32 = 16;

/// What happened to the pods that were pending when a node joined.
struct Join {
    n_failed_pulls: u64,
    n_bypassing: usize,
    /// For each pod, the seconds from the creation of the node to the start of the container.
    seconds: Vec<i64>,
}

impl fmt::Display for Join {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (failed, bypassing, seconds) = (self.n_failed_pulls, self.n_bypassing, &self.seconds);
        write!(
            f,
            "{failed} failed pulls, {bypassing} pods bypass the cache, running after {seconds:?} s"
        )
    }
}

/// `story` makes the names of the images unique: nodes and CachedImages still know those of earlier tests.
fn install(story: &str, mode: &str, values: &str) -> (Fixture, [String; 2]) {
    let fixture = Fixture::own_with_values(&["--set", &format!("mode={mode},{PREPEND},{values}")]);
    let images = ["first", "second"].map(|name| cached_image(&fixture, &format!("{name}-{story}-{mode}")));
    (fixture, images)
}

fn end(mut fixture: Fixture) {
    fixture.must(fixture.cluster().kubectl(&["delete", "pods", "--all"]));
    fixture.remove_kuik();
}

fn time(value: &Value) -> Result<Timestamp> {
    Ok(value.as_str().context("a time")?.parse()?)
}

fn events_of(fixture: &Fixture, object: &Value) -> Result<Vec<Value>> {
    let uid = object["metadata"]["uid"].as_str().context("a UID")?;
    fixture
        .cluster()
        .list(&["events", &format!("--field-selector=involvedObject.uid={uid}")])
}

/// Lets a node join while one pod for each image is pending, and waits until the pods run.
fn join(fixture: &Fixture, images: &[String], taint: &str) -> Result<Join> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let pods = images
        .iter()
        .zip(0..)
        .map(|(image, at)| Pod::new(&format!("pending-{at}"), image).on(NEW_NODE));
    let pods = Vec::from_iter(pods);
    cluster.create(&Vec::from_iter(pods.iter().map(Pod::manifest)))?;
    let n_requests = infra.source_requests()?.len();
    infra.add_node_with_taint(taint)?;
    let created_at = time(&cluster.get(&["node", NEW_NODE])?["metadata"]["creationTimestamp"])?;
    let (mut n_failed_pulls, mut seconds) = (0, Vec::new());
    for pod in &pods {
        cluster.wait_running(pod, READY)?;
        let pod = cluster.pod(pod)?;
        let started_at = time(&pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"])?;
        seconds.push(started_at.duration_since(created_at).as_secs());
        let events = events_of(fixture, &pod)?;
        let failures = events
            .iter()
            .filter(|event| event["message"].to_string().contains("Failed to pull"));
        n_failed_pulls += failures.filter_map(|event| event["count"].as_u64()).sum::<u64>();
    }
    // The cache has all layers, so only a runtime requests one.
    let requests = infra.source_requests()?.split_off(n_requests);
    let is_direct = |image: &&String| {
        let name = image.rsplit(['/', ':']).nth(1).unwrap_or_default();
        requests
            .iter()
            .any(|request| request.starts_with(&format!("GET /v2/{name}/blobs/")))
    };
    Ok(Join {
        n_failed_pulls,
        n_bypassing: images.iter().filter(is_direct).count(),
        seconds,
    })
}

/// Returns the reason and the message of the event about the removal of the new node's taint.
fn removal(fixture: &Fixture) -> Result<String> {
    let node = fixture.cluster().get(&["node", NEW_NODE])?;
    let found = || {
        let mut events = events_of(fixture, &node)?.into_iter();
        let event = events.find(|event| event["reason"].to_string().contains("Startup"));
        Ok(event.map(|event| format!("{} {}", event["reason"], event["message"])))
    };
    Ok(wait::until(RUNNING, "the event about the taint", found)?.0)
}

fn race(mode: &str) {
    let (fixture, images) = install("race", mode, "startupTaint.enabled=true");
    let (infra, taint) = (fixture.infra(), format!("{KEY}:NoSchedule"));
    for (own_image, megabits) in [("quickly", None), ("slowly", Some(SLOW_MEGABITS))] {
        for (with, taint) in [("without", ""), ("with", &taint)] {
            fixture.must(infra.limit_sources(megabits));
            let join = fixture.must(join(&fixture, &images, taint));
            println!("{mode}, kuik's image comes {own_image}, {with} the taint: {join}");
            assert!(taint.is_empty() || (join.n_failed_pulls, join.n_bypassing) == (0, 0));
            fixture.must(infra.remove_node());
        }
    }
    fixture.must(infra.limit_sources(None));
    end(fixture);
}

#[test]
#[ignore = "long: 240 s, needs the test cluster"]
fn rewritten_pods_race_with_the_proxy_of_a_new_node() {
    race("rewrite");
}

#[test]
#[ignore = "long: 240 s, needs the test cluster"]
fn mirrored_pods_race_with_the_proxy_of_a_new_node() {
    race("mirror");
}

fn join_during_an_outage(mode: &str) {
    let (fixture, images) = install("outage", mode, "startupTaint.enabled=true");
    fixture.must(fixture.infra().stop_sources());
    for round in 0..N_JOINS {
        let join = fixture.must(join(&fixture, &images, &format!("{KEY}:NoSchedule")));
        let removal = fixture.must(removal(&fixture));
        println!("{mode}, round {round}: {join}; {removal}");
        // A pull that bypassed the cache would fail too.
        assert_eq!(join.n_failed_pulls, 0);
        assert!(removal.contains("StartupComplete"), "{removal}");
        fixture.must(fixture.infra().remove_node());
    }
    end(fixture);
}

#[test]
#[ignore = "long: 190 s, needs the test cluster"]
fn tainted_node_rewrites_its_first_pods_while_the_source_is_down() {
    join_during_an_outage("rewrite");
}

#[test]
#[ignore = "long: 190 s, needs the test cluster"]
fn tainted_node_mirrors_its_first_pods_while_the_source_is_down() {
    join_during_an_outage("mirror");
}

#[test]
#[ignore = "long: 200 s, needs the test cluster"]
fn taint_waits_for_a_prefetch_and_goes_at_its_deadline_and_at_an_uninstall() {
    let values =
        "prefetch.enabled=true,startupTaint.enabled=true,startupTaint.timeout=45s,startupTaint.prefetches={models}";
    let (mut fixture, images) = install("taint", "rewrite", values);
    let taint = format!("{KEY}=true:NoSchedule,other=kept:PreferNoSchedule");
    fixture.must(waits_for_a_prefetch(&fixture, &images[..1], &taint));
    fixture.must(goes_at_its_deadline(&fixture, &images[..1], &taint));

    // Only the uninstall can remove the taint from this node in time.
    fixture.must(fixture.infra().add_node_with_taint(&taint));
    fixture.must(fixture.cluster().kubectl(&["delete", "pods,prefetches", "--all"]));
    fixture.remove_kuik();
    let node = fixture.must(fixture.cluster().get(&["node", NEW_NODE]));
    assert_eq!(
        node["spec"]["taints"],
        json!([{"key": "other", "value": "kept", "effect": "PreferNoSchedule"}])
    );
    assert!(
        !json!(fixture.must(events_of(&fixture, &node)))
            .to_string()
            .contains("Startup")
    );
    fixture.must(fixture.infra().remove_node());
}

fn waits_for_a_prefetch(fixture: &Fixture, images: &[String], taint: &str) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let model = infra.publish_sized(Source::Public, "model:1", 20)?;
    let on_new_node = json!({"matchLabels": {"kubernetes.io/hostname": NEW_NODE}});
    let spec = json!({"images": [model], "nodeSelector": on_new_node, "maxDiskPercent": 95});
    cluster.apply(&json!({"apiVersion": "kuik.enix.io/v1alpha1", "kind": "Prefetch", "metadata": {"name": "models"}, "spec": spec}))?;
    cluster.wait_cached(&model, CACHED)?;
    let pod = Pod::new("needs-model", &model).on(NEW_NODE);
    cluster.apply(&pod.manifest())?;
    join(fixture, images, taint)?;
    cluster.wait_running(&pod, RUNNING)?;
    let (events, removal) = (
        json!(events_of(fixture, &cluster.pod(&pod)?)?).to_string(),
        removal(fixture)?,
    );
    ensure!(
        events.contains("already present on machine") && removal.contains("StartupComplete"),
        "{removal}\n{events}"
    );
    infra.remove_node()
}

fn goes_at_its_deadline(fixture: &Fixture, images: &[String], taint: &str) -> Result<()> {
    let cluster = fixture.cluster();
    // Only new pods get the missing configuration.
    let container = json!({"name": "proxy", "args": ["--config", "/missing.toml"]});
    let strategy = json!({"type": "OnDelete", "rollingUpdate": null});
    let patch = json!({"spec": {"updateStrategy": strategy, "template": {"spec": {"containers": [container]}}}});
    let proxies = proxy_daemon_set(cluster)?;
    cluster.kubectl(&[
        "patch",
        "daemonset",
        &proxies,
        "--namespace",
        PROXY_NAMESPACE,
        "--patch",
        &patch.to_string(),
    ])?;
    let (join, removal) = (join(fixture, images, taint)?, removal(fixture)?);
    println!("with a broken proxy: {join}; {removal}");
    ensure!(
        removal.contains("StartupIncomplete") && removal.contains("no proxy is ready"),
        "{removal}"
    );
    ensure!(
        (45..90).contains(&join.seconds[0]) && image_of(&cluster.get(&["pod", "pending-0"])?)? == images[0],
        "{join}"
    );
    fixture.infra().remove_node()
}
