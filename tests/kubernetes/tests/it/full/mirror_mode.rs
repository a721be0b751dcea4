//! Mirror mode and peer exchange with both versions of containerd: the first node has the newest one, the second 1.6.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::{image_of, is_ready, node_of};
use kubernetes_e2e::{Cluster, Fixture, Installer, Kuik, Pod, Source, pull_secret, pull_secret_of, wait, wait_ready};
use serde_json::Value;

use crate::full::{CACHED, READY, RUNNING, pods_of};

/// The nodes have directories for these registries. The skipped registry has kuik's own image.
pub(super) const PREPEND: &str = "mirror.prepend={source.kuik.test,private.kuik.test},mirror.skip={system.kuik.test}";
/// Lists the runtime's configuration. The kubelet creates `/etc/docker` for the mount, and nothing can remove it.
const LIST_FILES: &str = "find /etc/containerd /etc/docker -mindepth 1 -printf '%p %y %m %u\\n' -type f -exec sha256sum {} \\; \
                          2>/dev/null | sort";
/// A layer of 20 MB takes ten seconds.
const SOURCE_MEGABITS: u32 = 16;
const INGESTS: &str = "/var/lib/containerd/io.containerd.content.v1.content/ingest";

fn files(fixture: &Fixture) -> Result<Vec<String>> {
    let nodes = fixture.cluster().nodes()?;
    nodes
        .iter()
        .map(|node| fixture.infra().exec(node, &["sh", "-c", LIST_FILES]))
        .collect()
}

/// Waits until the preflight passes, and returns its checks.
pub(super) fn preflight(cluster: &Cluster) -> Result<Vec<Value>> {
    let run = || Ok(Some(cluster.kubectl_kuik(&["preflight", "--output=json"])?));
    let report: Value = serde_json::from_str(&wait::until(RUNNING, "the preflight to pass", run)?.0)?;
    report["nodes"].as_array().cloned().context("no nodes")
}

/// Returns the messages about failed pulls of pods whose names begin with `prefix`.
fn failed_pulls(cluster: &Cluster, prefix: &str) -> Result<Vec<String>> {
    let events = cluster.list(&["events", "--field-selector=reason=Failed"])?.into_iter();
    let events = events.filter(|event| {
        event["involvedObject"]["name"]
            .as_str()
            .is_some_and(|name| name.starts_with(prefix))
    });
    Ok(events.map(|event| event["message"].to_string()).collect())
}

/// Starts one pod after the other until `is_over`, on both containerds. Each pulls. Returns their number.
fn keep_starting_pods(cluster: &Cluster, image: &str, is_over: &AtomicBool) -> Result<usize> {
    let (nodes, mut n_pods) = (cluster.nodes()?, 0);
    while !is_over.load(Ordering::Relaxed) {
        let pod = Pod::new(&format!("switch-{n_pods}"), image)
            .always()
            .on(&nodes[n_pods % 2]);
        cluster.start(&pod, RUNNING)?;
        cluster.delete(&pod)?;
        n_pods += 1;
    }
    Ok(n_pods)
}

#[test]
#[ignore = "long: 300 s, needs the test cluster"]
fn modes_switch_under_pulls_and_an_uninstall_leaves_the_files_as_they_were() {
    let mut fixture = Fixture::own_with_kuik();
    let (cluster, kuik, before) = (fixture.cluster(), fixture.kuik(), fixture.must(files(&fixture)));
    let image = fixture.must(fixture.infra().publish(Source::Public, "switch:1"));
    let refused = cluster.kubectl_kuik(&["preflight"]).unwrap_err().to_string();
    assert!(refused.contains("mode=both"), "{refused}");
    let switch = |mode: &str| -> Result<()> {
        kuik.upgrade(cluster, &["--set", &format!("mode={mode}"), "--set", PREPEND], READY)?;
        let dry_run = [
            "run",
            "dry",
            "--image",
            &image,
            "--dry-run=server",
            "--output=jsonpath={.spec.containers[0].image}",
        ];
        wait::until(RUNNING, &format!("the webhook and the files of mode {mode}"), || {
            let is_rewritten = cluster.kubectl(&dry_run)? != image;
            Ok(
                (is_rewritten == (mode != "mirror") && (files(&fixture)? == before) == (mode == "rewrite"))
                    .then_some(()),
            )
        })?;
        if mode != "rewrite" {
            let checks = preflight(cluster)?;
            ensure!(
                checks
                    .iter()
                    .all(|check| check["skipped"][0]["host"] == "system.kuik.test"),
                "{checks:?}"
            );
        }
        Ok(())
    };
    let is_over = AtomicBool::new(false);
    let (switched, n_pods) = thread::scope(|scope| {
        let pods = scope.spawn(|| keep_starting_pods(cluster, &image, &is_over));
        let switched = ["both", "mirror", "both", "rewrite", "mirror", "rewrite"]
            .into_iter()
            .try_for_each(switch);
        is_over.store(true, Ordering::Relaxed);
        (switched, pods.join().unwrap())
    });
    fixture.must(switched);
    println!("{} pods started meanwhile", fixture.must(n_pods));
    assert_eq!(fixture.must(failed_pulls(cluster, "switch-")), [""; 0]);

    let elsewhere = [
        "--set",
        "mode=both,mirror.containerd.configPath=/etc/containerd/unread.d",
    ];
    fixture.must(kuik.upgrade(cluster, &elsewhere, READY));
    fixture.must(wait::until(RUNNING, "the preflight to notice", || {
        let failed = cluster
            .kubectl_kuik(&["preflight"])
            .err()
            .context("it passes")?
            .to_string();
        ensure!(
            failed.matches("Ignored").count() == 3 && failed.contains("configPath"),
            "{failed}"
        );
        Ok(Some(()))
    }));
    fixture.must(switch("mirror"));
    fixture.must(Installer::Helm3.test(cluster));
    fixture.remove_kuik();
    assert_eq!(fixture.must(files(&fixture)), before);
}

#[test]
#[ignore = "long: 150 s, needs the test cluster"]
fn mirror_serves_by_login_while_the_sources_are_down() {
    let mut fixture = Fixture::own_with_values(&["--set", "mode=mirror,peers.enabled=true", "--set", PREPEND]);
    fixture.must(preflight(fixture.cluster()));
    fixture.must(outage_with_two_namespaces(&fixture));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 280 s, needs the test cluster"]
fn mirror_shares_layers_and_survives_its_proxy() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let values = [
        "--set",
        "mode=mirror,peers.enabled=true,peers.fanOut=1,prefetch.enabled=true",
        "--set",
        PREPEND,
    ];
    fixture.must(Kuik::install(fixture.cluster(), fixture.image(), &values));
    let checks = fixture.must(preflight(fixture.cluster()));
    assert!(
        checks.iter().all(|check| check["content_store_readable"] == true),
        "{checks:?}"
    );
    fixture.must(nodes_serve_one_another(&fixture));
    let prefetched = fixture.must(fixture.infra().publish(Source::Public, "prefetched:1"));
    fixture.must(
        fixture
            .cluster()
            .kubectl_kuik(&["prefetch", "--once", "--max-disk-percent=95", &prefetched]),
    );

    for signal in ["killed", "hung"] {
        fixture.must(proxy_fails_in_a_layer(&fixture, signal));
    }
    fixture.must(fixture.cluster().kubectl(&["delete", "pods", "--all"]));
    fixture.remove_kuik();
}

/// The pods of all nodes pull at once, and each containerd is the parent of the next node in one round.
fn nodes_serve_one_another(fixture: &Fixture) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let nodes = cluster.nodes()?;
    for (round, first) in nodes[..2].iter().enumerate() {
        let image = infra.publish_sized(Source::Public, &format!("shared-{round}:1"), 20)?;
        let pod = |node: &String| Pod::new(&format!("shared-{round}-{node}"), &image).on(node);
        let before = served_bytes(fixture, first)?;
        infra.limit_sources(Some(SOURCE_MEGABITS))?;
        cluster.apply(&pod(first).manifest())?;
        wait_for_a_part(fixture, first)?;
        let others: Vec<Pod> = nodes.iter().filter(|node| *node != first).map(pod).collect();
        cluster.create(&others.iter().map(Pod::manifest).collect::<Vec<_>>())?;
        others
            .iter()
            .try_for_each(|pod| cluster.wait_running(pod, RUNNING).map(drop))?;
        infra.limit_sources(None)?;
        ensure!(served_bytes(fixture, first)? > before, "{first} has served no peer");
        println!("{}", cluster.kubectl_kuik(&["explain", &image])?);
    }
    Ok(())
}

/// Waits until containerd is in the middle of a layer.
fn wait_for_a_part(fixture: &Fixture, node: &str) -> Result<()> {
    let find = ["find", INGESTS, "-name", "data", "-size", "+2M"];
    let has_part = || Ok((!fixture.infra().exec(node, &find)?.is_empty()).then_some(()));
    wait::until(RUNNING, "a part of the layer", has_part).map(drop)
}

fn served_bytes(fixture: &Fixture, node: &str) -> Result<u64> {
    let metrics = fixture
        .infra()
        .exec(node, &["curl", "--silent", "http://localhost:7440/metrics"])?;
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix("kube_image_keeper_proxy_peer_served_bytes_total "));
    Ok(value.context("no metric")?.parse()?)
}

/// Only the namespace with the login gets a private image, although both pods are on one node. The images of
/// `kube-system` are served too.
fn outage_with_two_namespaces(fixture: &Fixture) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let nodes = cluster.nodes()?;
    let (private, public) = (
        infra.publish(Source::Private, "owner/app:1")?,
        infra.publish(Source::Public, "infra/net:1")?,
    );
    ["owner", "stranger"]
        .into_iter()
        .try_for_each(|namespace| cluster.make_namespace(namespace))?;
    cluster.create(&[
        pull_secret("pull", "owner"),
        pull_secret_of("pull", "stranger", "canary-wrong-41"),
    ])?;
    let pod = |namespace, image, node: &String| {
        Pod::new(&format!("app-{node}"), image)
            .namespace(namespace)
            .always()
            .on(node)
    };
    let allowed = |node| {
        [
            pod("owner", &private, node).pull_secret("pull"),
            pod("kube-system", &public, node),
        ]
    };
    for (pod, image) in allowed(&nodes[2]).iter().zip([&private, &public]) {
        cluster.start(pod, RUNNING)?;
        cluster.wait_cached(image, CACHED)?;
    }
    infra.stop_sources()?;
    for node in &nodes[..2] {
        for (pod, image) in allowed(node).iter().zip([&private, &public]) {
            cluster.start(pod, RUNNING)?;
            ensure!(image_of(&cluster.pod(pod)?)? == image, "the pod was changed");
        }
        let wrong_login = Pod::new(&format!("wrong-{node}"), &private)
            .namespace("stranger")
            .always()
            .on(node);
        for refused in [pod("stranger", &private, node), wrong_login.pull_secret("pull")] {
            cluster.apply(&refused.manifest())?;
            let (found, _) = wait::until(RUNNING, "the pull of a stranger to end", || {
                let found = cluster.pod(&refused)?;
                let reason = &found["status"]["containerStatuses"][0]["state"]["waiting"]["reason"];
                Ok((is_ready(&found) || reason == "ErrImagePull" || reason == "ImagePullBackOff").then_some(found))
            })?;
            ensure!(!is_ready(&found), "a stranger got the private image on {node}");
        }
    }
    nodes
        .iter()
        .try_for_each(|node| cluster.delete(&pod("kube-system", &public, node)))?;
    cluster.kubectl(&["delete", "namespace", "owner", "stranger", "--wait=false"])?;
    infra.start_sources()
}

/// Kills or pauses the proxy on both containerds in the middle of a layer. The source continues the layer; with a
/// proxy that hangs, it does so after the liveness probe.
fn proxy_fails_in_a_layer(fixture: &Fixture, how: &str) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let (nodes, proxies) = (cluster.nodes()?, pods_of(cluster, "proxy")?);
    let images = [0, 1].map(|n| infra.publish_sized(Source::Public, &format!("{how}-{n}:1"), 20));
    infra.limit_sources(Some(SOURCE_MEGABITS))?;
    let mut pods = Vec::new();
    for (node, image) in nodes.iter().zip(images) {
        pods.push(Pod::new(&format!("{how}-{node}"), &image?).on(node));
        cluster.apply(&pods[pods.len() - 1].manifest())?;
        wait_for_a_part(fixture, node)?;
        let proxy = proxies
            .iter()
            .find(|pod| node_of(pod).is_ok_and(|other| other == node))
            .context("no proxy")?;
        let mut statuses = proxy["status"]["containerStatuses"].as_array().into_iter().flatten();
        let id = statuses
            .find(|status| status["name"] == "proxy")
            .and_then(|status| status["containerID"].as_str());
        let id = id.context("no container")?.trim_start_matches("containerd://");
        match how {
            "killed" => infra.kill_container(node, id)?,
            _ => infra.pause_container(node, id)?,
        }
    }
    infra.limit_sources(None)?;
    if how == "hung" {
        let (_, took) = wait::until(Duration::from_secs(30), "the entries to be removed", || {
            Ok(files(fixture)?[..2]
                .iter()
                .all(|files| !files.contains("_default"))
                .then_some(()))
        })?;
        println!("the entries of the hung proxies were gone after {took:?}");
    }
    for pod in &pods {
        println!(
            "a pod started {:?} later, with its proxy {how}",
            cluster.wait_running(pod, READY)?
        );
    }
    let failed = failed_pulls(cluster, how)?;
    ensure!(failed.is_empty(), "{failed:?}");
    wait_ready(cluster, READY)?;
    preflight(cluster).map(drop)
}
