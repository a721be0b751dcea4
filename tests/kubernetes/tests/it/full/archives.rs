//! Images leave and enter the cache as files.

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::{Cluster, Fixture, PROXY_NAMESPACE, Pod, Source, wait};

use crate::full::freshness::digest_run;
use crate::full::tag_rules::delete_at_source;
use crate::full::{CACHED, RUNNING};

#[test]
#[ignore = "long: 280 s, needs the test cluster"]
fn image_is_rescued_from_a_node_and_its_only_copy_outlives_an_uninstall() {
    let directory = tempfile::tempdir().unwrap();
    let [rescued, saved] = ["rescued.tar", "saved.tar"].map(|name| directory.path().join(name).display().to_string());
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let (image, digest) = fixture.must(run_and_lose_image(&fixture));
    drop(fixture);

    let fixture = Fixture::own_with_kuik();
    fixture.must(rescue(fixture.cluster(), (&image, &digest), &rescued));
    fixture.must(save_only_copy(fixture.cluster(), &image, &saved));
    drop(fixture);

    let mut fixture = Fixture::own_with_values(&[
        "--set-json",
        r#"upstream.offline=["*"]"#,
        "--set",
        "registry.persistence.enabled=false",
    ]);
    fixture.must(start_in_air_gap(&fixture, (&image, &digest), &saved));
    fixture.must(fixture.cluster().kubectl(&["delete", "pods", "--all"]));
    fixture.remove_kuik();
    let (infra, node) = (fixture.infra(), &fixture.must(fixture.cluster().nodes())[2]);
    fixture.must(infra.exec(node, &["rm", "/etc/containerd/discard-layers"]));
    fixture.must(infra.cut_node(node).and_then(|()| infra.start_node(node)));
}

/// Returns the name and the digest of an image that only the first node has. The third node runs it without its layers.
fn run_and_lose_image(fixture: &Fixture) -> Result<(String, String)> {
    let (cluster, nodes) = (fixture.cluster(), fixture.cluster().nodes()?);
    let image = fixture.infra().publish(Source::Public, "vanished:1")?;
    let digest = digest_run(cluster, &Pod::new("survivor", &image).on(&nodes[0]))?;
    let infra = fixture.infra();
    infra.exec(&nodes[2], &["touch", "/etc/containerd/discard-layers"])?;
    infra.cut_node(&nodes[2])?;
    infra.start_node(&nodes[2])?;
    digest_run(cluster, &Pod::new("without-layers", &image).on(&nodes[2]))?;
    delete_at_source(fixture, "vanished", &digest)?;
    Ok((image, digest))
}

fn rescue(cluster: &Cluster, (image, digest): (&str, &str), archive: &str) -> Result<()> {
    let nodes = cluster.nodes()?;
    failure(cluster, &["warm", image], "not cached")?;
    let listed = cluster.kubectl_kuik(&["rescue"])?;
    ensure!(listed.contains(&format!("{image}: {digest} on 2 nodes")), "{listed}");
    let objects = cluster.kubectl(&["get", "cachedimages", "--output=json"])?;
    ensure!(objects.contains("kubectl kuik rescue"), "{objects}");

    let wait_pods = |number: usize| {
        let pods = [
            "pods",
            "--namespace",
            PROXY_NAMESPACE,
            "--selector",
            "kuik.enix.io/rescue",
        ];
        wait::until(RUNNING, "the pods of the rescue", || {
            Ok((cluster.list(&pods)?.len() == number).then_some(()))
        })
    };
    let stuck = cluster.start_kuik(&["rescue", image, "-o", archive, "--content-store", "/nowhere"])?;
    wait_pods(1).with_context(|| format!("{:?}", stuck.so_far()))?;
    stuck.send_interrupt()?;
    stuck.wait_exit(RUNNING)?;
    wait_pods(0)?;
    let discarding = ["rescue", image, "-o", archive, "--node", &nodes[2]];
    failure(cluster, &discarding, "discard_unpacked_layers")?;
    cluster.kubectl(&["delete", "pod", "without-layers"])?;
    cluster
        .infra()
        .context("the test cluster")?
        .remove_image(&nodes[2], image)?;

    cluster.kubectl_kuik(&[
        "rescue",
        "--all",
        "-o",
        archive,
        "--yes",
        "--public",
        "source.kuik.test/*",
    ])?;
    ensure!(digest_run(cluster, &Pod::new("moved", image).on(&nodes[1]))? == digest);
    wait_pods(0).map(drop)
}

fn save_only_copy(cluster: &Cluster, image: &str, archive: &str) -> Result<()> {
    cluster
        .kubectl_kuik(&["check"])
        .err()
        .context("the check has found nothing")?;
    wait::until(CACHED, "the only copy", || {
        let saved = cluster.kubectl_kuik(&["save", "--cached", "--only", "only-copy", "-o", archive])?;
        Ok(saved.contains(&format!("{image} is saved")).then_some(()))
    })?;
    cluster.kubectl(&["delete", "pods", "--all"]).map(drop)
}

fn start_in_air_gap(fixture: &Fixture, (image, digest): (&str, &str), archive: &str) -> Result<()> {
    let (cluster, infra, nodes) = (fixture.cluster(), fixture.infra(), fixture.cluster().nodes()?);
    let n_requests = infra.source_requests()?.len();
    failure(cluster, &["load", archive], "add --public")?;
    let load = cluster.start_kuik(&["load", archive, "--public", "source.kuik.test/*"])?;
    wait::until(RUNNING, "the warning about emptyDirs", || {
        Ok(format!("{:?}", load.so_far())
            .contains("no persistent volumes")
            .then_some(()))
    })?;
    let typo = infra
        .pull(&nodes[0], &format!("localhost:7439/{image}x"))
        .err()
        .context("a misspelt tag")?;
    println!("{typo:#}");
    ensure!(digest_run(cluster, &Pod::new("by-tag", image).always().on(&nodes[1]))? == digest);
    ensure!(infra.source_requests()?.len() == n_requests, "kuik has asked a source");

    infra.stop_sources()?;
    ensure!(digest_run(cluster, &Pod::new("new-node", image).on(&nodes[2]))? == digest);
    digest_run(
        cluster,
        &Pod::new("by-digest", &format!("{image}@{digest}"))
            .always()
            .on(&nodes[2]),
    )?;
    cluster.wait_cached(image, CACHED)?;
    cluster.kubectl_kuik(&["check"])?;
    infra.start_sources()
}

pub(super) fn failure(cluster: &Cluster, arguments: &[&str], reason: &str) -> Result<()> {
    let result = format!("{:?}", cluster.kubectl_kuik(arguments));
    ensure!(
        result.starts_with("Err") && result.contains(reason),
        "{arguments:?}: {result}"
    );
    Ok(())
}
