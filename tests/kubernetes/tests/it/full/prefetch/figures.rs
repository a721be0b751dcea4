//! Compares a Prefetch with a DaemonSet of sleeping containers, and times the start of a pod. The times are printed.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::is_ready;
use kubernetes_e2e::{Fixture, NAMESPACE, Pod, wait};
use serde_json::{Value, json};

use super::{
    apply, ensure_on, publish, wait_incomplete, wait_ready, wait_without_pods, with_prefetching, with_prefetching_and,
};
use crate::full::{READY, RUNNING, pods_of};

const N_IMAGES: usize = 10;
const MEGABYTES: u32 = 10;
const LARGE_PULL: Duration = Duration::from_secs(900);
/// The clients that poll take CPU time from the pull.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// Bandwidth of the link to the source registries, per second.
const MEGABITS: u32 = 100;
/// The namespace of the DaemonSet, which kuik ignores.
const IGNORED: &str = "--namespace=kube-system";

#[test]
#[ignore = "long: 180 s, needs the test cluster"]
fn prefetch_leaves_no_containers_and_its_images_start_without_source_and_cache() {
    with_prefetching(|fixture| {
        let (cluster, infra) = (fixture.cluster(), fixture.infra());
        let (prefetched, sleeping) = (
            publish(fixture, "prefetched", N_IMAGES, MEGABYTES)?,
            publish(fixture, "sleeping", N_IMAGES, MEGABYTES)?,
        );
        infra.limit_sources(Some(MEGABITS))?;
        let by_prefetch = measure(fixture, "Prefetch", "prefetched", || {
            apply(fixture, "ten", json!({"images": prefetched}))?;
            wait_ready(fixture, "ten")
        })?;
        let by_daemon_set = measure(fixture, "DaemonSet", "sleeping", || {
            cluster.apply(&daemon_set(&sleeping))?;
            cluster
                .kubectl(&["rollout", "status", "daemonset/sleeping", IGNORED, "--timeout=180s"])
                .map(drop)
        })?;
        infra.limit_sources(None)?;
        ensure!((by_prefetch, by_daemon_set) == ((0, 1), (30, 3)));
        ensure_on(fixture, &cluster.nodes()?, &prefetched)?;
        cluster.kubectl(&["delete", "daemonset", "sleeping", IGNORED, "--cascade=foreground"])?;
        pods_start_without_source_and_cache(fixture, &prefetched)
    });
}

/// Returns the containers that `pull` leaves running, and the most requests for one blob at the source.
fn measure(fixture: &Fixture, title: &str, name: &str, pull: impl FnOnce() -> Result<()>) -> Result<(usize, usize)> {
    let (n_before, began) = (fixture.infra().source_requests()?.len(), wait::now());
    pull()?;
    let took = began.elapsed();
    wait_without_pods(fixture)?;
    let mut n_running = 0;
    for node in fixture.cluster().nodes()? {
        let containers = fixture.infra().running_images(&node)?;
        n_running += containers
            .iter()
            .filter(|image| image.contains(&format!("/{name}-")))
            .count();
    }
    let mut blobs: BTreeMap<String, usize> = BTreeMap::new();
    for request in &fixture.infra().source_requests()?[n_before..] {
        if let Some((_, digest)) = request.split_once("/blobs/").filter(|_| request.starts_with("GET")) {
            *blobs.entry(digest.to_owned()).or_default() += 1;
        }
    }
    let most = blobs.values().copied().max().context("no requests for blobs")?;
    println!(
        "{title}: {took:.1?}, {n_running} containers left running, at most {most} requests for each of {} blobs",
        blobs.len()
    );
    Ok((n_running, most))
}

/// Returns what kubernetes-image-puller creates, without kuik.
fn daemon_set(images: &[String]) -> Value {
    let container = |(number, image)| json!({"name": format!("image-{number}"), "image": image});
    let labels = json!({"app": "sleeping"});
    let containers: Vec<Value> = images.iter().enumerate().map(container).collect();
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": containers});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    let metadata = json!({"name": "sleeping", "namespace": "kube-system"});
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata, "spec": spec})
}

fn pods_start_without_source_and_cache(fixture: &Fixture, images: &[String]) -> Result<()> {
    let cluster = fixture.cluster();
    fixture.infra().stop_sources()?;
    cluster.kubectl(&[
        "scale",
        "--namespace",
        NAMESPACE,
        "statefulset/kuik-kube-image-keeper-registry",
        "--replicas=0",
    ])?;
    wait::until(READY, "no cache nodes", || {
        Ok(pods_of(cluster, "registry")?.is_empty().then_some(()))
    })?;
    let (nodes, began) = (cluster.nodes()?, wait::now());
    let pod = |(node, image): (&String, &String)| Pod::new(&format!("outage-{node}"), image).on(node);
    let pods: Vec<Pod> = nodes.iter().zip(images).map(pod).collect();
    cluster.create(&pods.iter().map(Pod::manifest).collect::<Vec<_>>())?;
    pods.iter()
        .try_for_each(|pod| cluster.wait_running(pod, READY).map(drop))?;
    println!(
        "without source and cache, pods run on all nodes after {:.1?}",
        began.elapsed()
    );
    apply(fixture, "late", json!({"images": ["source.kuik.test/late:1"]}))?;
    let status = wait_incomplete(fixture, "late", "NotCached")?;
    ensure!(status.to_string().contains("no cache node responds"), "{status}");
    wait_ready(fixture, "ten")
}

#[test]
#[ignore = "long: 300 s, needs the test cluster"]
fn figures_of_a_pod_with_an_image_of_500_megabytes() {
    with_prefetching(|fixture| {
        // The second node has the other containerd.
        let nodes = fixture.cluster().nodes()?;
        nodes[..2]
            .iter()
            .try_for_each(|node| time_starts(fixture, node, 500, MEGABITS))
    });
}

#[test]
#[ignore = "long: 390 s, needs the test cluster"]
fn figures_of_a_pod_with_an_image_of_5_gigabytes() {
    with_prefetching_and(&["--set", "registry.persistence.size=20Gi"], |fixture| {
        // `publish` counts in MiB.
        time_starts(fixture, &fixture.cluster().nodes()?[0], 4768, 1000)
    });
}

/// Prints how long a pod takes to start on `node`, with a new image from a registry that sends `megabits` per second.
fn time_starts(fixture: &Fixture, node: &str, megabytes: u32, megabits: u32) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let name = format!("large-{megabytes}-{node}");
    let image = publish(fixture, &name, 1, megabytes)?.remove(0);
    let pod = |name: &str| Pod::new(name, &image).on(node);
    infra.limit_sources(Some(megabits))?;
    for (title, pod) in [
        ("first pull", pod("first")),
        ("cached", pod("cached")),
        ("direct", pod("direct").direct()),
    ] {
        print_start(fixture, title, &pod, node)?;
        cluster.wait_cached(&image, LARGE_PULL)?;
        infra.remove_image(node, &image)?;
    }
    infra.limit_sources(None)?;
    // The status of the node lags by some seconds.
    cluster.wait_for(&["node", node], "without the image", RUNNING, |node| {
        !node["status"]["images"].to_string().contains(&image)
    })?;
    let selector = json!({"matchLabels": {"kubernetes.io/hostname": node}});
    apply(fixture, &name, json!({"images": [image], "nodeSelector": selector}))?;
    cluster.wait_for(&["prefetch", &name], "ready", LARGE_PULL, |prefetch| {
        prefetch["status"]["conditions"][0]["status"] == "True"
    })?;
    wait_without_pods(fixture)?;
    ensure_on(fixture, &[node.to_owned()], std::slice::from_ref(&image))?;
    print_start(fixture, "prefetched", &pod("prefetched"), node)?;
    cluster.kubectl(&["delete", "prefetch", &name])?;
    infra.remove_image(node, &image)
}

/// The image has one large layer, so the runtime unpacks it after the download. That time ends when the pod runs.
fn print_start(fixture: &Fixture, title: &str, pod: &Pod, node: &str) -> Result<()> {
    // Otherwise the files of the previous pull would be written meanwhile.
    Command::new("sync").status().context("run sync")?;
    let (cluster, began) = (fixture.cluster(), wait::now());
    cluster.apply(&pod.manifest())?;
    let mut download_ended = None;
    wait::until(LARGE_PULL, "a running pod", || {
        std::thread::sleep(POLL_PAUSE);
        if fixture.infra().is_downloading(node)? {
            download_ended = Some(wait::now());
        }
        Ok(is_ready(&cluster.pod(pod)?).then_some(()))
    })?;
    let (took, unpacking) = (
        began.elapsed(),
        download_ended.map(|at| at.elapsed()).unwrap_or_default(),
    );
    let percent = 100.0 * unpacking.div_duration_f64(took);
    println!("{node}, {title}: {took:.1?}, of which {percent:.0} % is unpacking");
    cluster.delete(pod)
}
