//! Tests on the newest Kubernetes. Since 1.35, a kubelet checks a pod's credentials even for an image that it has.

use std::process::Command;

use anyhow::{Result, ensure};
use kubernetes_e2e::{Cluster, Fixture, KUBERNETES_VARIABLE, Pod, Source, pull_secret, wait};

use crate::full::mirror_mode::{PREPEND, preflight};
use crate::full::{CACHED, RUNNING, set_up};

/// Set for the tests that [`run_on_newest`] starts.
fn is_newest() -> bool {
    std::env::var_os(KUBERNETES_VARIABLE).is_some()
}

/// Runs the tests whose names contain `filter` in a new process, which creates its own cluster. The first run also
/// builds Kubernetes.
fn run_on_newest(filter: &str) {
    set_up("newest");
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests.args(["--ignored", "--test-threads=1", filter]);
    let output = tests
        .env(KUBERNETES_VARIABLE, "newest")
        .env_remove("NEXTEST")
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && !printed.contains("ok. 0 passed"));
}

#[test]
#[ignore = "long: 800 s, needs the test cluster"]
fn short_tests_pass() {
    run_on_newest("short::");
}

#[test]
#[ignore = "long: 900 s, needs the test cluster"]
fn private_and_prefetched_images_start_without_their_registry() {
    if !is_newest() {
        return run_on_newest("newest::private_and_prefetched");
    }
    for mode in ["rewrite", "mirror"] {
        let mut fixture = Fixture::own_with_values(&["--set", &format!("mode={mode},prefetch.enabled=true,{PREPEND}")]);
        fixture.must(start_without_registry(&fixture, mode));
        fixture.remove_kuik();
    }
}

fn start_without_registry(fixture: &Fixture, mode: &str) -> Result<()> {
    let (cluster, infra, nodes) = (fixture.cluster(), fixture.infra(), fixture.cluster().nodes()?);
    let version = cluster.version()?;
    ensure!(version.as_str() >= "v1.35", "{version}");
    if mode == "mirror" {
        preflight(cluster)?;
    }
    let public = infra.publish(Source::Public, &format!("newest-{mode}:1"))?;
    let private = infra.publish(Source::Private, &format!("newest-{mode}:1"))?;
    let with_secret = |name, node: &str| Pod::new(name, &private).pull_secret("puller").on(node);
    cluster.apply(&pull_secret("puller", "default"))?;
    cluster.start(&with_secret("first", &nodes[0]), RUNNING)?;
    cluster.wait_cached(&private, CACHED)?;
    let prefetch = |image| cluster.kubectl_kuik(&["prefetch", image, "--once", "--max-disk-percent=95"]);
    prefetch(&public)?;
    // A mirror gives the nodes only the layers of a private image, and the command says so.
    ensure!(prefetch(&private).is_err() == (mode == "mirror"));

    infra.stop_sources()?;
    cluster.start(&Pod::new("public", &public).on(&nodes[1]), RUNNING)?;
    ensure!(was_present(cluster, "public")?, "the prefetched image was pulled again");
    cluster.start(&with_secret("again", &nodes[0]), RUNNING)?;
    cluster.start(&with_secret("elsewhere", &nodes[1]), RUNNING)?;
    ensure!(
        mode == "mirror" || was_present(cluster, "elsewhere")?,
        "the private image was pulled again"
    );
    cluster.start(&with_secret("always", &nodes[2]).always(), RUNNING)?;
    stranger_gets_no_image(cluster, &Pod::new("stranger", &private).on(&nodes[0]))?;
    infra.start_sources()?;
    cluster.kubectl(&["delete", "pods,secrets,events", "--all"]).map(drop)
}

/// Whether the kubelet started the pod without a pull.
fn was_present(cluster: &Cluster, pod: &str) -> Result<bool> {
    let selector = format!("--field-selector=reason=Pulled,involvedObject.name={pod}");
    let (event, _) = wait::until(RUNNING, "the event", || Ok(cluster.list(&["events", &selector])?.pop()))?;
    Ok(event["message"].to_string().contains("already present"))
}

/// A pod without credentials must not start from the image that its node has pulled for another namespace.
fn stranger_gets_no_image(cluster: &Cluster, pod: &Pod) -> Result<()> {
    cluster.make_namespace("stranger")?;
    let pod = pod.clone().namespace("stranger");
    wait::until(RUNNING, "the pod to be created", || {
        cluster.apply(&pod.manifest()).map(Some)
    })?;
    cluster.wait_for(
        &["pod", "stranger", "--namespace=stranger"],
        "refused",
        2 * RUNNING,
        |pod| pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == "ImagePullBackOff",
    )?;
    cluster.kubectl(&["delete", "namespace", "stranger"]).map(drop)
}
