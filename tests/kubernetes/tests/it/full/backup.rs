//! Tests of scheduled backups.

use std::time::Duration;

use anyhow::Result;
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Cluster, Fixture, NAMESPACE, Source, wait_ready};

use crate::full::READY;

/// Timeout for a job, with the pull of its image on a busy machine.
const JOB: &str = "--timeout=180s";
/// Timeout for an image to be completely cached.
const CACHED: Duration = Duration::from_secs(180);

#[test]
#[ignore = "long: 250 s, needs the test cluster"]
fn cache_that_lost_all_volumes_gets_its_images_back_from_a_scheduled_backup() {
    let fixture = Fixture::own_with_values(&["--set", "registry.backup.schedule=0 3 * * *"]);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    // No pod uses it, so only the backup can tell the new cache about it.
    let image = fixture.must(infra.publish_sized(Source::Public, "backed-up:1", 10));
    let nodes = fixture.must(cluster.nodes());
    fixture.must(infra.pull(&nodes[0], &format!("localhost:7439/{image}")));
    fixture.must(wait_complete(cluster, &image));
    fixture.must(run(cluster, "save", false));

    fixture.must(lose_all_volumes(cluster));
    fixture.must(wait_ready(cluster, READY));
    assert!(!fixture.must(is_complete(cluster, &image)), "the cache is not new");
    fixture.must(run(cluster, "restore", true));

    fixture.must(wait_complete(cluster, &image));
    fixture.must(infra.stop_sources());
    fixture.must(infra.pull(&nodes[1], &format!("localhost:7439/{image}")));
}

/// Runs the scheduled job now, or the suspended one that restores the newest backup.
fn run(cluster: &Cluster, job: &str, restores: bool) -> Result<()> {
    let jobs = cluster.list(&["cronjobs", "--namespace", NAMESPACE])?;
    let template = jobs.iter().find(|job| job["spec"]["suspend"] == restores);
    let template = format!("--from=cronjob/{}", name_of(template.expect("both jobs exist"))?);
    cluster.kubectl(&["create", "job", "--namespace", NAMESPACE, job, &template])?;
    let job = format!("job/{job}");
    cluster.kubectl(&["wait", "--namespace", NAMESPACE, "--for=condition=complete", &job, JOB])?;
    println!("{}", cluster.kubectl(&["logs", "--namespace", NAMESPACE, &job])?);
    Ok(())
}

pub(crate) fn lose_all_volumes(cluster: &Cluster) -> Result<()> {
    let sets = cluster.list(&["statefulsets", "--namespace", NAMESPACE])?;
    let set = format!("statefulset/{}", name_of(&sets[0])?);
    cluster.kubectl(&["scale", "--namespace", NAMESPACE, &set, "--replicas=0"])?;
    let pods = ["pods", "--selector=app.kubernetes.io/component=registry"];
    cluster.kubectl(&[&["delete", "--namespace", NAMESPACE], &pods[..]].concat())?;
    for claim in cluster.list(&["pvc", "--namespace", NAMESPACE])? {
        let claim = name_of(&claim)?;
        if claim.starts_with("kuik-data-") {
            cluster.kubectl(&["delete", "pvc", "--namespace", NAMESPACE, claim])?;
        }
    }
    cluster.kubectl(&["scale", "--namespace", NAMESPACE, &set, "--replicas=3"])?;
    Ok(())
}

pub(crate) fn is_complete(cluster: &Cluster, image: &str) -> Result<bool> {
    let images: serde_json::Value = serde_json::from_str(&cluster.kubectl_kuik(&["images", "--output", "json"])?)?;
    let images = images["images"].as_array().cloned().unwrap_or_default();
    let has_name = |found: &&serde_json::Value| {
        let part = |key: &str| found[key].as_str().unwrap_or_default().to_owned();
        format!("{}:{}", part("repository"), part("tag")) == image
    };
    Ok(images
        .iter()
        .find(has_name)
        .is_some_and(|found| found["complete"] == true))
}

pub(crate) fn wait_complete(cluster: &Cluster, image: &str) -> Result<()> {
    let check = || Ok(is_complete(cluster, image)?.then_some(()));
    kubernetes_e2e::wait::until(CACHED, "the image to be completely cached", check)?;
    Ok(())
}
