//! A popular tag is replaced by a bad image and restored later, and another tag is deleted at its source.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::{image_of, name_of};
use kubernetes_e2e::{Fixture, NAMESPACE, Page, Pod, Source, pull_secret, wait};
use serde_json::{Value, json};

use crate::full::freshness::digest_run;
use crate::full::{CACHED, pods_of};

/// The cache reuses the last answer of a registry for a second.
const CHECK_EXPIRED: Duration = Duration::from_millis(1200);
const MINUTE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "long: 50 s, needs the test cluster"]
fn no_pod_runs_a_bad_image_that_is_withdrawn_within_the_cool_down() {
    let fixture = Fixture::own_with_kuik();
    fixture.must(cool_down(&fixture));
    fixture.must(fixture.cluster().kubectl(&["delete", "pods", "--all"]));
}

fn cool_down(fixture: &Fixture) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = infra.publish(Source::Public, "scanner:latest")?;
    let good = digest_run(cluster, &Pod::new("before", &image).always())?;
    cluster.wait_cached(&image, CACHED)?;
    let (repository, rules) = (
        "repository/source.kuik.test-scanner",
        |rule| json!({"spec": {"tags": [rule]}}),
    );
    let patch =
        |rule: Value| cluster.kubectl(&["patch", repository, "--type=merge", "--patch", &rules(rule).to_string()]);
    ensure!(
        patch(json!({"match": "*", "coolDown": "a day"})).is_err(),
        "a typo is accepted"
    );
    patch(json!({"match": "*", "coolDown": "24h"}))?;
    cluster.kubectl(&["wait", repository, "--for=condition=TagRulesApplied"])?;

    infra.publish(Source::Public, "scanner:latest")?;
    sleep(CHECK_EXPIRED);
    for node in cluster.nodes()? {
        let pod = Pod::new(&format!("during-{node}"), &image).always().on(&node);
        ensure!(digest_run(cluster, &pod)? == good, "the bad image runs on {node}");
    }
    wait_for_reason(fixture, &image, "UpToDate", "CoolingDown")?;
    ensure!(cluster.kubectl_kuik(&["history", &image])?.contains("held back"));

    restore_tag(fixture, "scanner", &good)?;
    ensure!(digest_run(cluster, &Pod::new("after", &image).always())? == good);
    wait_for_reason(fixture, &image, "UpToDate", "UpToDate")
}

#[test]
#[ignore = "long: 60 s, needs the test cluster"]
fn rollback_gives_new_pods_the_good_image_also_on_a_node_that_has_the_bad_one() {
    let fixture = Fixture::own_with_kuik();
    let cluster = fixture.cluster();
    fixture.must(cluster.apply(&pull_secret("puller", "default")));
    fixture.must(rollback(&fixture, Source::Public));
    fixture.must(rollback(&fixture, Source::Private));
    fixture.must(cluster.kubectl(&["delete", "secret", "puller"]));
}

fn rollback(fixture: &Fixture, source: Source) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let (image, node) = (infra.publish(source, "popular:1")?, &cluster.nodes()?[0]);
    let pod = |name| Pod::new(name, &image).on(node).pull_secret("puller");
    let good = digest_run(cluster, &pod("good"))?;
    cluster.wait_cached(&image, CACHED)?;
    infra.publish(source, "popular:1")?;
    sleep(CHECK_EXPIRED);
    let bad = digest_run(cluster, &pod("bad").always())?;
    ensure!(
        bad != good && digest_run(cluster, &pod("bad-too"))? == bad,
        "the node has the bad image"
    );
    wait::until(CACHED, "the history", || {
        Ok(cluster
            .kubectl_kuik(&["history", &image, "--output=wide"])?
            .contains(&bad)
            .then_some(()))
    })?;

    let began = wait::now();
    cluster.kubectl_kuik(&["rollback", &image])?;
    println!("kubectl kuik rollback {image} took {:?}", began.elapsed());
    ensure!(digest_run(cluster, &pod("rolled-back"))? == good);
    let named = cluster.pod(&pod("rolled-back"))?;
    ensure!(image_of(&named)? == format!("localhost:7439/{image}@{good}"));
    wait_for_reason(fixture, &image, "UpToDate", "Frozen")?;

    let page = Page::of_plugin(cluster)?;
    page.act("unfreeze", &image)?;
    page.close()?;
    ensure!(
        digest_run(cluster, &pod("unfrozen").always())? == bad,
        "the source still has the bad image"
    );
    cluster.kubectl(&["delete", "pods", "--all"]).map(drop)
}

#[test]
#[ignore = "long: 40 s, needs the test cluster"]
fn tag_that_is_deleted_at_its_source_is_reported_after_a_pull_or_a_check() {
    let fixture = Fixture::own_with_kuik();
    fixture.must(deleted_tags(&fixture));
    fixture.must(fixture.cluster().kubectl(&["delete", "pods", "--all"]));
}

fn deleted_tags(fixture: &Fixture) -> Result<()> {
    let cluster = fixture.cluster();
    // Those of earlier tests would be counted below.
    cluster.kubectl(&["delete", "events", "--field-selector=reason=GoneAtSource"])?;
    let doomed = |name: &str| {
        let image = fixture.infra().publish(Source::Public, &format!("{name}:1"))?;
        let digest = digest_run(cluster, &Pod::new(name, &image))?;
        cluster.wait_cached(&image, CACHED)?;
        delete_at_source(fixture, name, &digest)?;
        anyhow::Ok(image)
    };
    let (pulled, checked) = (doomed("pulled")?, doomed("checked")?);
    digest_run(cluster, &Pod::new("pulled-again", &pulled).always())?;
    wait_for_reason(fixture, &pulled, "OnlyCopy", "GoneAtSource")?;
    ensure!(cluster.kubectl_kuik(&["check"]).is_err(), "the check has found nothing");
    wait_for_reason(fixture, &checked, "OnlyCopy", "GoneAtSource")?;

    let listed = cluster.kubectl_kuik(&["images", "--only", "only-copy"])?;
    ensure!(listed.matches("complete, only copy").count() == 2, "{listed}");
    ensure!(
        cluster
            .kubectl(&["get", "cachedimages", "--output=wide"])?
            .contains("GoneAtSource")
    );
    let has_events =
        || Ok((cluster.list(&["events", "--field-selector=reason=GoneAtSource"])?.len() == 2).then_some(()));
    wait::until(MINUTE, "two events", has_events)?;
    let has_metric = || {
        let mut found = false;
        for pod in pods_of(cluster, "controllers")? {
            let (name, address) = (name_of(&pod)?, pod["status"]["podIP"].as_str().context("an address")?);
            let metrics = in_network(fixture, &format!("curl -fsS http://{address}:8080/metrics"));
            found |= metrics
                .with_context(|| format!("{NAMESPACE}/{name}"))?
                .contains(r#"only_copies{reason="GoneAtSource"} 2"#);
        }
        Ok(found.then_some(()))
    };
    wait::until(MINUTE, "the metric", has_metric).map(drop)
}

/// Waits at most a minute until a condition of a CachedImage has this reason.
fn wait_for_reason(fixture: &Fixture, image: &str, kind: &str, reason: &str) -> Result<()> {
    let has_reason = || {
        let object = fixture.cluster().cached_image(image)?.context("no CachedImage")?;
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        ensure!(
            conditions.any(|one| one["type"] == kind && one["reason"] == reason),
            "{}",
            object["status"]
        );
        Ok(Some(()))
    };
    let ((), took) = wait::until(MINUTE, reason, has_reason)?;
    println!("{image} was {reason} after {took:?}");
    Ok(())
}

/// Makes the tag `latest` point to an earlier manifest again.
fn restore_tag(fixture: &Fixture, repository: &str, digest: &str) -> Result<()> {
    let (url, kind) = (
        format!("http://source.kuik.test/v2/{repository}/manifests"),
        "application/vnd.oci.image.manifest.v1+json",
    );
    let copy = format!(
        "curl -fsS -H 'Accept: {kind}' {url}/{digest} | curl -fsS -X PUT -H 'Content-Type: {kind}' --data-binary @- {url}/latest"
    );
    in_network(fixture, &copy)?;
    sleep(CHECK_EXPIRED);
    Ok(())
}

/// Runs a script in the cluster's network.
pub(super) fn in_network(fixture: &Fixture, script: &str) -> Result<String> {
    fixture
        .infra()
        .exec(&fixture.cluster().nodes()?[0], &["sh", "-c", script])
}

/// Deletes a manifest and its tags at the public source registry.
pub(super) fn delete_at_source(fixture: &Fixture, repository: &str, digest: &str) -> Result<()> {
    let url = format!("http://source.kuik.test/v2/{repository}/manifests/{digest}");
    in_network(fixture, &format!("curl -fsS -X DELETE {url}")).map(drop)
}
