//! Prefetches on nodes with both containerds, in a namespace with the Pod Security standard `restricted`.

mod faults;
mod figures;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::manual::block;
use kubernetes_e2e::pods::{image_of, name_of};
use kubernetes_e2e::{Fixture, NAMESPACE, Page, Pod, Source, pull_secret, wait};
use serde_json::{Value, json};

use crate::full::{CACHED, READY, RUNNING, pods_of};

const ENABLED: [&str; 2] = ["--set", "prefetch.enabled=true"];
/// The disk of the machine that runs the tests may be fuller than a Prefetch allows by default.
const MAX_DISK_PERCENT: u8 = 95;
const LABEL_ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// Runs a story on a new installation with prefetching, and removes both.
fn with_prefetching(story: impl FnOnce(&Fixture) -> Result<()>) {
    with_prefetching_and(&[], story);
}

/// Does the same with further arguments for Helm.
fn with_prefetching_and(values: &[&str], story: impl FnOnce(&Fixture) -> Result<()>) {
    let mut fixture = Fixture::own_with_values(&[&ENABLED, values].concat());
    let label = |label: String| {
        fixture
            .cluster()
            .kubectl(&["label", "--overwrite", "namespace", NAMESPACE, &label])
    };
    fixture.must(label(format!("{LABEL_ENFORCE}=restricted")));
    fixture.must(story(&fixture));
    fixture.must(label(format!("{LABEL_ENFORCE}-")));
    fixture.must(
        fixture
            .cluster()
            .kubectl(&["delete", "prefetches,daemonsets,deployments,pods,secrets", "--all"]),
    );
    fixture.remove_kuik();
}

fn apply(fixture: &Fixture, name: &str, mut spec: Value) -> Result<()> {
    if spec["maxDiskPercent"].is_null() {
        spec["maxDiskPercent"] = json!(MAX_DISK_PERCENT);
    }
    let object =
        json!({"apiVersion": "kuik.enix.io/v1alpha1", "kind": "Prefetch", "metadata": {"name": name}, "spec": spec});
    fixture.cluster().apply(&object)
}

fn wait_ready(fixture: &Fixture, name: &str) -> Result<()> {
    let object = format!("prefetch/{name}");
    fixture
        .cluster()
        .kubectl(&["wait", &object, "--for=condition=Ready", "--timeout=180s"])
        .map(drop)
}

/// Waits until a Prefetch is incomplete for this reason, and returns its status.
fn wait_incomplete(fixture: &Fixture, name: &str, reason: &str) -> Result<Value> {
    let has_reason = |object: &Value| {
        object["status"]["phase"] == "Incomplete" && object["status"]["conditions"][0]["reason"] == reason
    };
    fixture
        .cluster()
        .wait_for(&["prefetch", name], reason, READY, has_reason)?;
    Ok(fixture.cluster().get(&["prefetch", name])?["status"].take())
}

fn wait_without_pods(fixture: &Fixture) -> Result<()> {
    let none = || Ok(pods_of(fixture.cluster(), "prefetch")?.is_empty().then_some(()));
    wait::until(RUNNING, "no prefetch pods", none).map(drop)
}

/// Checks with the container runtimes that these nodes have the images under the names of rewritten pods.
fn ensure_on(fixture: &Fixture, nodes: &[String], images: &[String]) -> Result<()> {
    for node in nodes {
        let there = fixture.infra().images(node)?;
        let missing = images
            .iter()
            .find(|image| !there.contains(&format!("localhost:7439/{image}")));
        ensure!(missing.is_none(), "{node} lacks {missing:?}");
    }
    Ok(())
}

fn publish(fixture: &Fixture, name: &str, n_images: usize, megabytes: u32) -> Result<Vec<String>> {
    let one = |number| {
        fixture
            .infra()
            .publish_with("pause", &format!("{name}-{number}:1"), megabytes)
    };
    (0..n_images).map(one).collect()
}

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn bare_private_and_missing_images_are_prefetched_or_explained() {
    with_prefetching(|fixture| {
        let private = odd_images(fixture)?;
        private_image_stays_private(fixture, &private)?;
        users_see_the_status(fixture)?;
        command_waits_for_the_selected_nodes(fixture)
    });
}

/// Returns the private image.
fn odd_images(fixture: &Fixture) -> Result<String> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let (bare, private) = (
        infra.publish_with("none", "bare:1", 1)?,
        infra.publish(Source::Private, "model:1")?,
    );
    apply(fixture, "invalid", json!({"images": [bare, "No Image"]}))?;
    ensure!(
        apply(fixture, "empty", json!({})).is_err()
            && apply(fixture, "many", json!({"images": [bare], "nodesAtOnce": 0})).is_err()
    );
    for interval in ["1d", "10s"] {
        ensure!(apply(fixture, "often", json!({"images": [bare], "refreshInterval": interval})).is_err());
    }
    apply(
        fixture,
        "odd",
        json!({"images": ["source.kuik.test/missing:1", private, bare]}),
    )?;
    let has_reasons = |object: &Value| {
        let images = &object["status"]["images"];
        images[0]["missing"][0]["reason"] == "NotCached"
            && images[1]["missing"][0]["message"]
                .to_string()
                .contains("no credentials")
            && images[2]["nodes"] == 3
    };
    cluster.wait_for(&["prefetch", "odd"], "explained", CACHED, has_reasons)?;
    cluster.make_namespace("team")?;
    cluster.apply(&pull_secret("puller", "team"))?;
    let secrets = json!({"spec": {"pullSecretNames": ["puller"], "pullSecretsNamespace": "team"}}).to_string();
    cluster.kubectl(&[
        "patch",
        "repository",
        "private.kuik.test-model",
        "--type=merge",
        "--patch",
        &secrets,
    ])?;
    cluster.wait_for(&["prefetch", "odd"], "pulled", READY, |object| {
        object["status"]["images"][1]["nodes"] == 3
    })?;
    ensure_on(fixture, &cluster.nodes()?, &[bare, private.clone()])?;
    wait_without_pods(fixture)?;
    Ok(private)
}

fn private_image_stays_private(fixture: &Fixture, image: &str) -> Result<()> {
    let cluster = fixture.cluster();
    for (name, written) in [
        ("plain", image.to_owned()),
        ("by-hand", format!("localhost:7439/{image}")),
    ] {
        let pod = Pod::new(name, &written);
        cluster.apply(&pod.manifest())?;
        ensure!(
            image_of(&cluster.pod(&pod)?)? == image,
            "another namespace gets the prefetched image"
        );
        cluster.delete(&pod)?;
    }
    cluster.start(&Pod::new("own", image).namespace("team").pull_secret("puller"), RUNNING)?;
    cluster
        .kubectl(&["delete", "namespace", "team", "--wait=false"])
        .map(drop)
}

fn users_see_the_status(fixture: &Fixture) -> Result<()> {
    let cluster = fixture.cluster();
    wait_incomplete(fixture, "odd", "NotCached")?;
    let listed = cluster.kubectl(&["get", "prefetches", "--output=wide"])?;
    let frame = cluster.kubectl_kuik(&["top", "prefetches"])?;
    println!("{listed}\n{frame}");
    let sample = block("docs/guides/prefetch.md", "## Write a Prefetch", "console")?;
    let headings = sample.lines().find(|line| !line.starts_with('$')).unwrap_or_default();
    let printed = cluster.kubectl(&["get", "prefetches"])?;
    let printed = printed.lines().next().unwrap_or_default();
    ensure!(
        printed.split_whitespace().eq(headings.split_whitespace()),
        "the guide shows {headings:?}, not {printed:?}"
    );
    for text in [&listed, &frame] {
        ensure!(
            text.contains("Incomplete") && text.contains(r#"spec.images[1]: "No Image""#),
            "{text}"
        );
    }
    let page = Page::of_plugin(cluster)?;
    let shown = page.get("prefetches")?;
    ensure!(shown["prefetches"][1]["images"][2]["nodes"] == 3, "{shown}");
    page.close()?;
    let events = cluster.kubectl(&["events", "--for=prefetch/odd"])?;
    ensure!(
        events.contains("Prefetching") && events.contains("PrefetchFailed"),
        "{events}"
    );
    let (mut metrics, node) = (String::new(), &cluster.nodes()?[0]);
    for pod in pods_of(cluster, "controllers")? {
        let url = format!(
            "http://{}:8080/metrics",
            pod["status"]["podIP"].as_str().context("an address")?
        );
        metrics += &fixture
            .infra()
            .exec(node, &["curl", "-fsS", &url])
            .context(name_of(&pod)?.to_owned())?;
    }
    for line in [
        r#"prefetch_images{state="ready"} 6"#,
        r#"prefetch_images{state="failed"} 3"#,
        r#"prefetch_pulls_total{outcome="pulled"} 6"#,
    ] {
        ensure!(metrics.contains(line), "{line}: {metrics}");
    }
    Ok(())
}

fn command_waits_for_the_selected_nodes(fixture: &Fixture) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let (nodes, limit) = (cluster.nodes()?, format!("--max-disk-percent={MAX_DISK_PERCENT}"));
    let selector = format!("kubernetes.io/hostname in ({},{})", nodes[0], nodes[1]);
    let mut digests = Vec::new();
    for flag in ["--wait", "--once"] {
        let image = infra.publish(Source::Public, "released:latest")?;
        let printed =
            cluster.kubectl_kuik(&["prefetch", &image, "--nodes", &selector, flag, &limit, "--output=json"])?;
        let printed: Value = serde_json::from_str(&printed)?;
        ensure!(printed["nodes_ready"] == 2, "{printed}");
        ensure!(
            ensure_on(fixture, &nodes[2..], std::slice::from_ref(&image)).is_err(),
            "an unselected node has it"
        );
        ensure_on(fixture, &nodes[..2], &[image])?;
        digests.push(printed["images"][0]["digest"].clone());
    }
    ensure!(
        digests[0] != digests[1],
        "the second command has not waited for the new image"
    );
    let typo = cluster.kubectl_kuik(&["prefetch", "source.kuik.test/released", "--nodes=pool=typo", "--wait"]);
    ensure!(typo.is_err_and(|error| error.to_string().contains("no schedulable Linux node")));
    ensure!(
        cluster.list(&["prefetches"])?.len() == 4,
        "`--wait` leaves its Prefetch, and `--once` does not"
    );
    Ok(())
}
