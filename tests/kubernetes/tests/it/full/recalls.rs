//! A recalled image reaches no pod, whatever happens to kuik.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::manual::{block, fill_in};
use kubernetes_e2e::pods::{image_of, is_ready, name_of};
use kubernetes_e2e::{
    Cluster, Fixture, NAMESPACE, PROXY_NAMESPACE, Pod, Source, pull_secret, pull_secret_of, wait, wait_ready,
};
use serde_json::{Value, json};

use crate::full::archives::failure;
use crate::full::backup::lose_all_volumes;
use crate::full::freshness::digest_run;
use crate::full::mirror_mode::{PREPEND, preflight};
use crate::full::tag_rules::{delete_at_source, in_network};
use crate::full::{CACHED, READY, RUNNING, VOLUMES, pods_of};

const RUNBOOK: &str = "docs/runbooks/recall.md";
const SAMPLE_DIGEST: &str = "sha256:ae06372f5c24f4d381682338a563b0a0abeff4249aebc1eb977c155e86280f53";
const REASON: &str = "GHSA-test steals tokens";
const SHARED_PORT: &str = "--set=share.registries={source.kuik.test},share.anonymous=true,share.plainHttp=true,share.service.type=NodePort,share.service.nodePort=30503";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const REPOSITORY: &str = "source.kuik.test/scanner";

/// An index with one platform, under the tag `1`.
struct Malware {
    index: Value,
    digest: String,
    platform: String,
}

#[test]
#[ignore = "long: 300 s, needs the test cluster"]
fn recalled_image_starts_no_pod_until_the_recall_is_lifted() {
    let mut fixture = Fixture::own_with_values(&[&VOLUMES[..], &[SHARED_PORT]].concat());
    fixture.must(recall_and_lift(&fixture));
    fixture.must(fixture.cluster().kubectl(&["delete", "pods,recalls", "--all"]));
    fixture.must(fixture.cluster().kubectl(&["delete", "namespace", "stranger"]));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn recalled_image_is_not_mirrored_prefetched_or_rescued() {
    let mut fixture = Fixture::own_with_values(&["--set=mode=mirror,prefetch.enabled=true", "--set", PREPEND]);
    fixture.must(recall_in_mirror_mode(&fixture));
    let objects = "pods,prefetches,recalls,cachedimages";
    fixture.must(fixture.cluster().kubectl(&["delete", objects, "--all"]));
    fixture.remove_kuik();
}

fn recall_in_mirror_mode(fixture: &Fixture) -> Result<()> {
    let (cluster, nodes) = (fixture.cluster(), fixture.cluster().nodes()?);
    preflight(cluster)?;
    let image = fixture.infra().publish(Source::Public, "infected:1")?;
    let digest = digest_run(cluster, &Pod::new("victim", &image).on(&nodes[0]))?;
    cluster.wait_cached(&image, CACHED)?;
    let printed = cluster.kubectl_kuik(&["recall", &image, "--reason", REASON, "--yes"])?;
    ensure!(printed.contains("use kuik as a mirror"), "{printed}");

    // The registry still has the image, so the pod of a Prefetch would get it.
    cluster.kubectl_kuik(&["prefetch", &image, "--max-disk-percent=95"])?;
    let explains = || {
        let prefetches = Value::from(cluster.list(&["prefetches"])?);
        ensure!(prefetches.to_string().contains(REASON), "{prefetches}");
        Ok(Some(()))
    };
    wait::until(RUNNING, "the reason in the Prefetch", explains)?;

    delete_at_source(fixture, "infected", &digest)?;
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("rescued.tar").display().to_string();
    failure(cluster, &["rescue", &image, "-o", &archive, "--yes"], REASON)?;
    for node in &nodes[1..] {
        ensure!(!fixture.infra().images(node)?.contains(&image), "{node} has {image}");
        ensure!(fixture.infra().pull(node, &image).is_err(), "{node} got {image}");
    }
    cluster.kubectl(&["delete", "prefetches", "--all"])?;
    cluster.kubectl_kuik(&["recall", "--lift", "--yes", &digest])?;
    cluster
        .start(&Pod::new("lifted", &image).on(&nodes[1]), RUNNING)
        .map(drop)
}

fn recall_and_lift(fixture: &Fixture) -> Result<()> {
    let (cluster, nodes) = (fixture.cluster(), fixture.cluster().nodes()?);
    let (malware, image) = (publish(fixture)?, format!("{REPOSITORY}:1"));
    cluster.start(&Pod::new("victim", &image).on(&nodes[0]), RUNNING)?;
    cluster.start(&Pod::new("direct", &image).on(&nodes[0]).direct(), RUNNING)?;
    cluster.wait_cached(&image, CACHED)?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("older.backup").display().to_string();
    cluster.kubectl_kuik(&["backup", &backup])?;
    delete_at_source(fixture, "scanner", &malware.digest)?;

    let recall = ["recall", &image, "--reason", REASON, "--yes"];
    let report: Value = serde_json::from_str(&cluster.kubectl_kuik(&[&recall[..], &["--output=json"]].concat())?)?;
    assert_refused(fixture, &malware)?;
    assert_shared_port_refuses(fixture)?;
    let listed = report["pods"].as_array().context("pods")?.iter();
    let listed = BTreeSet::from_iter(listed.filter_map(|one| one["pod"].as_str().map(str::to_owned)));
    ensure!(
        listed.len() == 2 && listed == pods_with(cluster, &malware.digest)?,
        "{report}"
    );
    ensure!(
        cluster.kubectl_kuik(&["freeze", &image]).is_err(),
        "the recalled image is frozen"
    );
    ensure!(report["pulls"][0]["client"] == format!("node/{}", nodes[0]), "{report}");
    ensure!(report["nodes"][&malware.digest] == json!([nodes[0]]), "{report}");
    assert_private_pulls_are_hidden(fixture)?;
    cluster.start(&Pod::new("twin", &format!("{REPOSITORY}:twin")).on(&nodes[1]), RUNNING)?;

    // New cache nodes find the index in no registry, and still know its platform.
    lose_all_volumes(cluster)?;
    wait_ready(cluster, READY)?;
    let is_in_force = || {
        Ok(cluster
            .kubectl_kuik(&["recall", "--list"])
            .ok()
            .filter(|list| list.contains(REASON)))
    };
    wait::until(READY, "the recall at the new cache nodes", is_in_force)?;
    let by_platform = format!("localhost:7439/{REPOSITORY}@{}", malware.platform);
    ensure!(
        fixture
            .infra()
            .pull(&nodes[1], &by_platform)
            .is_err_and(|error| format!("{error:#}").contains(REASON))
    );

    // From here on, a fallback or a direct pull would work.
    push(fixture, "1", INDEX, &malware.index)?;
    let blocked = Pod::new("blocked", &image).on(&nodes[1]);
    cluster.apply(&blocked.manifest())?;
    cluster.wait_for(&["pod", "blocked"], "refused", RUNNING, |pod| {
        pod["status"]["containerStatuses"].to_string().contains(REASON)
    })?;
    stop_cache_nodes_and_replace_proxies(cluster)?;
    assert_refused(fixture, &malware).context("without cache nodes")?;
    lose_all_volumes(cluster)?;
    wait_ready(cluster, READY)?;
    assert_refused(fixture, &malware).context("with new cache nodes")?;
    cluster.kubectl_kuik(&["restore", &backup])?;
    assert_refused(fixture, &malware).context("after the restore")?;
    assert_shared_port_refuses(fixture)?;
    let pod = cluster.pod(&blocked)?;
    ensure!(image_of(&pod)?.starts_with("localhost:"), "{pod}");
    cluster.delete(&blocked)?;

    cluster.kubectl_kuik(&["recall", "--lift", "--yes", &malware.digest])?;
    cluster.start(&blocked, RUNNING)?;
    follow_runbook(fixture, &malware)
}

/// Declares a recall, and applies the admission policy.
fn follow_runbook(fixture: &Fixture, malware: &Malware) -> Result<()> {
    let cluster = fixture.cluster();
    let own = [
        ("registry.example.com/scanner", REPOSITORY),
        (SAMPLE_DIGEST, &malware.digest),
    ];
    cluster.apply_manifests(&fill_in(&block(RUNBOOK, "## Declare a recall", "yaml")?, &own)?)?;
    cluster.kubectl(&["wait", "recalls", "--all", "--for=condition=Applied", "--timeout=60s"])?;
    let policy = block(RUNBOOK, "### Refuse pods at admission", "yaml")?;
    let policy = fill_in(&policy, &own)?;
    cluster.apply_manifests(&policy)?;
    for image in [format!("{REPOSITORY}:1"), format!("other.test/copy@{}", malware.digest)] {
        let manifest = Pod::new("refused", &image).manifest().to_string();
        let is_refused = || {
            Ok(cluster
                .apply_strictly_dry(&manifest)
                .err()
                .filter(|error| format!("{error:#}").contains("recalled")))
        };
        wait::until(RUNNING, "the admission policy", is_refused)?;
    }
    cluster.apply_strictly_dry(
        &Pod::new("allowed", &format!("{REPOSITORY}:twin"))
            .manifest()
            .to_string(),
    )?;
    cluster.delete_manifests(&policy)
}

/// Also publishes the tag `twin`, which has the same layers.
fn publish(fixture: &Fixture) -> Result<Malware> {
    fixture.infra().publish(Source::Public, "scanner:built")?;
    let url = "http://source.kuik.test/v2/scanner/manifests/built";
    let mut manifest: Value = serde_json::from_str(&in_network(
        fixture,
        &format!("curl -fsS -H 'Accept: {MANIFEST}' {url}"),
    )?)?;
    push(fixture, "twin", MANIFEST, &manifest)?;
    manifest["annotations"] = json!({"malicious": "yes"});
    let platform = push(fixture, "platform", MANIFEST, &manifest)?;
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [{
        "mediaType": MANIFEST,
        "digest": platform,
        "size": manifest.to_string().len(),
        "platform": {"os": "linux", "architecture": architecture},
    }]});
    let digest = push(fixture, "1", INDEX, &index)?;
    Ok(Malware {
        index,
        digest,
        platform,
    })
}

/// Returns the digest.
fn push(fixture: &Fixture, tag: &str, media_type: &str, manifest: &Value) -> Result<String> {
    let url = format!("http://source.kuik.test/v2/scanner/manifests/{tag}");
    let put = format!("curl -fsS -X PUT -H 'Content-Type: {media_type}' --data-binary '{manifest}'");
    in_network(
        fixture,
        &format!("{put} --write-out '%header{{docker-content-digest}}' {url}"),
    )
}

/// Pulls by tag, by digest and by platform, on a node that does not have the image.
fn assert_refused(fixture: &Fixture, Malware { digest, platform, .. }: &Malware) -> Result<()> {
    let node = &fixture.cluster().nodes()?[1];
    for reference in [":1".to_owned(), format!("@{digest}"), format!("@{platform}")] {
        let error = fixture
            .infra()
            .pull(node, &format!("localhost:7439/{REPOSITORY}{reference}"))
            .err();
        let error = format!("{:#}", error.with_context(|| format!("{reference} was pulled"))?);
        ensure!(error.contains(REASON), "{error}");
    }
    Ok(())
}

fn assert_shared_port_refuses(fixture: &Fixture) -> Result<()> {
    let address = "--output=jsonpath={.items[0].status.addresses[0].address}";
    let node = fixture.cluster().kubectl(&["get", "nodes", address])?;
    let body = in_network(
        fixture,
        &format!("curl -sS http://{node}:30503/v2/{REPOSITORY}/manifests/1"),
    )?;
    ensure!(body.contains(REASON), "{body}");
    Ok(())
}

/// The admin port needs no login, and the page reads it.
fn assert_private_pulls_are_hidden(fixture: &Fixture) -> Result<()> {
    let (cluster, image) = (
        fixture.cluster(),
        fixture.infra().publish(Source::Private, "confidential:1")?,
    );
    let node = &cluster.nodes()?[0];
    cluster.apply(&pull_secret("recalls", "default"))?;
    let is_listed = || {
        let pod = Pod::new("confidential", &image)
            .pull_secret("recalls")
            .on(node)
            .always();
        cluster.start(&pod, RUNNING)?;
        cluster.delete(&pod)?;
        Ok(cluster.kubectl_kuik(&["pulls"])?.contains("confidential").then_some(()))
    };
    wait::until(READY, "a pull of the private image", is_listed)?;
    let mut reports = String::new();
    for pod in pods_of(cluster, "registry")? {
        let address = pod["status"]["podIP"].as_str().context("an address")?;
        reports += &in_network(fixture, &format!("curl -fsS http://{address}:8080/pulls"))?;
    }
    ensure!(
        reports.contains("scanner") && !reports.contains("confidential"),
        "{reports}"
    );
    assert_recall_grants_nothing(fixture, &image)?;
    cluster.kubectl(&["delete", "secret", "recalls"]).map(drop)
}

/// A pod with a wrong password is rewritten, so that it cannot get around the recall. Its node must get no other image.
fn assert_recall_grants_nothing(fixture: &Fixture, private: &str) -> Result<()> {
    let (cluster, node) = (fixture.cluster(), &fixture.cluster().nodes()?[2]);
    let digest = format!("sha256:{}", "1".repeat(64));
    cluster.kubectl_kuik(&["recall", &digest, "--reason", REASON, "--yes"])?;
    // Those of earlier tests would end the wait below.
    cluster.kubectl(&["delete", "events", "--field-selector=reason=CredentialsRefused"])?;
    cluster.make_namespace("stranger")?;
    cluster.apply(&pull_secret_of("wrong", "stranger", "wrong"))?;
    let pod = Pod::new("stranger", &format!("{private}@{digest}")).namespace("stranger");
    let pod = pod.pull_secret("wrong").on(node);
    cluster.apply(&pod.manifest())?;
    cluster.wait_for(
        &["pod", "stranger", "--namespace=stranger"],
        "refused",
        RUNNING,
        |pod| pod["status"]["containerStatuses"].to_string().contains(REASON),
    )?;
    let is_refused = || {
        Ok(cluster
            .kubectl(&["get", "events"])?
            .contains("CredentialsRefused")
            .then_some(()))
    };
    wait::until(RUNNING, "the refusal of the password", is_refused)?;
    ensure!(
        fixture
            .infra()
            .pull(node, &format!("localhost:7439/{private}"))
            .is_err(),
        "{node} got {private}"
    );
    cluster.delete(&pod)
}

fn pods_with(cluster: &Cluster, digest: &str) -> Result<BTreeSet<String>> {
    let pods = cluster.list(&["pods"])?;
    let has_it = |pod: &&Value| {
        pod["status"]["containerStatuses"][0]["imageID"]
            .to_string()
            .contains(digest)
    };
    let name = |pod| Ok(format!("default/{}", name_of(pod)?));
    pods.iter().filter(has_it).map(name).collect()
}

fn stop_cache_nodes_and_replace_proxies(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&[
        "scale",
        "statefulsets",
        "--all",
        "--namespace",
        NAMESPACE,
        "--replicas=0",
    ])?;
    let are_gone = || Ok(pods_of(cluster, "registry")?.is_empty().then_some(()));
    wait::until(READY, "the cache nodes to stop", are_gone)?;
    let proxies = "--selector=app.kubernetes.io/component=proxy";
    cluster.kubectl(&["delete", "pods", "--namespace", PROXY_NAMESPACE, proxies])?;
    let n_nodes = cluster.nodes()?.len();
    let are_back =
        || Ok((pods_of(cluster, "proxy")?.iter().filter(|pod| is_ready(pod)).count() == n_nodes).then_some(()));
    wait::until(READY, "new proxies", are_back).map(drop)
}
