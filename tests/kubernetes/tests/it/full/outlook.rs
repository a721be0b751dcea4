//! Compares what kuik says about an image with what new pods get while its source registry is down.
//!
//! Every pod must run the listed digest, except where both the outlook and the command have warned of another image.

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::{Fixture, Pod, Source, pull_secret, wait};
use serde_json::Value;

use crate::full::freshness::digest_run;
use crate::full::mirror_mode::{PREPEND, preflight};
use crate::full::object_store::{self, Store, store_image, wait_saved};
use crate::full::{CACHED, READY};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    FirstPull,
    Rollback,
    Unfreeze,
    Prefetch,
}

struct Story<'a> {
    fixture: &'a Fixture,
    mode: &'a str,
    nodes: Vec<String>,
}

/// What kuik says about an image after a step.
#[derive(Debug)]
struct Words {
    image: String,
    digest: String,
    outlook: &'static str,
    /// Whether the step's command has warned that nodes keep another image.
    has_warned: bool,
}

#[test]
#[ignore = "long: 240 s, needs the test cluster"]
fn pods_get_what_kuik_says_when_they_are_rewritten() {
    compare_in("rewrite");
}

#[test]
#[ignore = "long: 240 s, needs the test cluster"]
fn pods_get_what_kuik_says_in_mode_both() {
    compare_in("both");
}

#[test]
#[ignore = "long: 310 s, needs the test cluster"]
fn pods_get_what_kuik_says_in_mirror_mode() {
    compare_in("mirror");
}

fn compare_in(mode: &str) {
    let mut fixture = Fixture::own_with_values(&["--set", &format!("mode={mode},prefetch.enabled=true,{PREPEND}")]);
    let story = Story {
        fixture: &fixture,
        mode,
        nodes: fixture.must(fixture.cluster().nodes()),
    };
    fixture.must(story.run());
    fixture.remove_kuik();
}

impl Story<'_> {
    fn run(&self) -> Result<()> {
        let cluster = self.fixture.cluster();
        cluster.kubectl(&["delete", "cachedimages,repositories", "--all"])?;
        if self.mode != "rewrite" {
            preflight(cluster)?;
        }
        let status = cluster.kubectl_kuik(&["status"])?;
        ensure!(status.contains("proxies       3 of 3 ready"), "{status}");
        cluster.apply(&pull_secret("puller", "default"))?;
        for step in [Step::FirstPull, Step::Rollback, Step::Unfreeze, Step::Prefetch] {
            let words = [self.take(step, Source::Public)?, self.take(step, Source::Private)?];
            self.fixture.infra().stop_sources()?;
            let compared = self.compare(step, &words);
            self.fixture.infra().start_sources()?;
            compared?;
        }
        cluster.kubectl(&["delete", "secret", "puller"])?;
        if self.mode == "mirror" {
            bypassing_registry_is_reported(self.fixture)?;
        }
        cluster
            .kubectl(&["delete", "cachedimages,repositories", "--all"])
            .map(drop)
    }

    fn take(&self, step: Step, source: Source) -> Result<Words> {
        let (cluster, infra) = (self.fixture.cluster(), self.fixture.infra());
        let name = format!("said-{}:1", self.mode);
        let image = format!("{}/{name}", source.host());
        let pod = Pod::new("pull", &image).always().pull_secret("puller");
        let printed = match step {
            Step::FirstPull => {
                infra.publish(source, &name)?;
                digest_run(cluster, &pod.clone().on(&self.nodes[2]))?;
                cluster.wait_cached(&image, CACHED)?;
                cluster.delete(&pod)?;
                String::new()
            }
            Step::Rollback => {
                infra.publish(source, &name)?;
                let bad = self.warm_new(&image)?;
                ensure!(digest_run(cluster, &pod.clone().on(&self.nodes[1]))? == bad);
                cluster.delete(&pod)?;
                let printed = cluster.kubectl_kuik(&["rollback", &image])?;
                wait_listed(self.fixture, &image, |row| {
                    row["frozen"] == true && row["digest"] != bad
                })?;
                printed
            }
            Step::Unfreeze => {
                let printed = cluster.kubectl_kuik(&["unfreeze", &image])?;
                wait_listed(self.fixture, &image, |row| row["frozen"] != true)?;
                infra.publish(source, &name)?;
                self.warm_new(&image)?;
                printed
            }
            Step::Prefetch => {
                let result = cluster.kubectl_kuik(&["prefetch", &image, "--once", "--max-disk-percent=95"]);
                let has_only_layers = self.mode == "mirror" && matches!(source, Source::Private);
                ensure!(result.is_err() == has_only_layers, "{result:?}");
                result.unwrap_or_else(|error| error.to_string())
            }
        };
        let outlook = match (self.mode, step, source) {
            ("mirror", Step::Rollback, _) => "unknown",
            (_, Step::Unfreeze, _) | ("mirror", Step::Prefetch, Source::Private) => "older",
            _ => "served",
        };
        let digest = wait_listed(self.fixture, &image, |row| row["outlook"] == outlook)?;
        let warnings = ["only for pulls", "starts it again", "that its node had before"];
        Ok(Words {
            image,
            digest,
            outlook,
            has_warned: warnings.iter().any(|warning| printed.contains(warning)),
        })
    }

    /// Waits until the cache has the image that was just published, and returns its digest.
    fn warm_new(&self, image: &str) -> Result<String> {
        let cluster = self.fixture.cluster();
        let history = cluster.kubectl_kuik(&["history", image, "--output=wide"])?;
        let warm = || {
            cluster.kubectl_kuik(&["warm", image])?;
            let digest = wait_listed(self.fixture, image, |row| row["complete"] == true)?;
            Ok((!history.contains(&digest)).then_some(digest))
        };
        Ok(wait::until(CACHED, "the new image", warm)?.0)
    }

    /// Each pull policy has its own node, because a pull moves the tag on the node.
    fn compare(&self, step: Step, words: &[Words]) -> Result<()> {
        let cluster = self.fixture.cluster();
        let mut rows = Vec::new();
        for (number, said) in words.iter().enumerate() {
            let pod = |name| Pod::new(&format!("{name}-{number}"), &said.image).pull_secret("puller");
            rows.push((said, "Always", pod("always").always().on(&self.nodes[0])));
            rows.push((said, "IfNotPresent", pod("present").on(&self.nodes[1])));
        }
        for (said, policy, pod) in rows {
            let is_same = digest_run(cluster, &pod)? == said.digest;
            let row = format!("{} {step:?} {policy} {said:?}", self.mode);
            println!("{row}: the pod runs that image: {is_same}");
            ensure!(
                is_same || said.outlook != "served" && said.has_warned && policy == "IfNotPresent",
                "another image runs: {row}"
            );
        }
        cluster.kubectl(&["delete", "pods", "--all"]).map(drop)
    }
}

/// Waits until `kubectl kuik images` has the expected row for an image, and returns its digest. A kubelet
/// reports its images only every 30 seconds.
fn wait_listed(fixture: &Fixture, image: &str, is_expected: impl Fn(&Value) -> bool) -> Result<String> {
    let listed = || {
        let list: Value =
            serde_json::from_str(&fixture.cluster().kubectl_kuik(&["images", image, "--output=json"])?)?;
        let row = &list["images"][0];
        ensure!(is_expected(row), "{row}");
        Ok(row["digest"].as_str().map(str::to_owned))
    };
    Ok(wait::until(2 * CACHED, image, listed)?.0)
}

fn bypassing_registry_is_reported(fixture: &Fixture) -> Result<()> {
    let cluster = fixture.cluster();
    let image = "source.kuik.test/said-mirror:1";
    cluster.kubectl_kuik(&["pin", image])?;
    let values = "mode=mirror,prefetch.enabled=true,mirror.prepend={private.kuik.test},mirror.skip={system.kuik.test}";
    fixture.kuik().upgrade(cluster, &["--set", values], READY)?;
    wait_listed(fixture, image, |row| {
        row["outlook"] == "bypassed" && row["outlook_reason"].to_string().contains("test bypasses")
    })?;
    for command in [
        &["top", "--once"][..],
        &["explain", image],
        &["images", "--only=at-risk"],
    ] {
        let printed = cluster.kubectl_kuik(command)?;
        println!("{printed}");
        ensure!(printed.contains("source.kuik.test bypasses"), "{printed}");
    }
    ensure!(
        cluster
            .kubectl(&["get", "cachedimages", "--output=wide"])?
            .contains("MirrorBypassed")
    );
    let failed = cluster
        .kubectl_kuik(&["preflight"])
        .err()
        .context("the preflight passes")?;
    ensure!(
        failed.to_string().contains("images of source.kuik.test are in use"),
        "{failed}"
    );
    Ok(())
}

#[test]
#[ignore = "long: 330 s, needs the test cluster and an object store"]
fn pods_get_what_kuik_says_while_the_bucket_is_down() {
    let mut fixture = Fixture::own_with_values(&["--set", object_store::VALUES]);
    fixture.must(compare_around_an_outage_of_the_bucket(&fixture));
    fixture.must(Store::remove(fixture.cluster()));
    fixture.remove_kuik();
}

fn compare_around_an_outage_of_the_bucket(fixture: &Fixture) -> Result<()> {
    let (cluster, infra, nodes) = (fixture.cluster(), fixture.infra(), fixture.cluster().nodes()?);
    let store = Store::new(fixture)?;
    store.install(fixture)?;
    // These images exceed the quota, so only the bucket keeps the first.
    let images = (0..13).map(|number| store_image(fixture, &nodes[0], number));
    let images = images.collect::<Result<Vec<String>>>()?;
    let (in_bucket, on_disk) = (&images[0], &images[12]);
    for image in [in_bucket, on_disk] {
        // Other tests leave images of this name, from which a pod would start without a pull.
        for node in &nodes[1..] {
            infra.remove_image(node, image)?;
        }
        let spec = serde_json::json!({"sourceImage": image});
        let name = image.replace(['/', ':'], "-");
        cluster.apply(&serde_json::json!({
            "apiVersion": "kuik.enix.io/v1alpha1", "kind": "CachedImage", "metadata": {"name": name}, "spec": spec,
        }))?;
        cluster.wait_cached(image, CACHED)?;
    }

    infra.stop_sources()?;
    cluster.delete(&store.pod())?;
    compare_row(fixture, in_bucket, &nodes[1], false)?;
    compare_row(fixture, on_disk, &nodes[1], true)?;
    store.start(cluster)?;
    wait_saved(cluster)?;
    compare_row(fixture, in_bucket, &nodes[2], true)?;

    // No pull follows the outage.
    wait_listed(fixture, on_disk, |row| row["stale"] == true)?;
    infra.start_sources()?;
    for image in [in_bucket, on_disk] {
        wait_listed(fixture, image, |row| row["stale"] != true)?;
    }
    let status: Value = serde_json::from_str(&cluster.kubectl_kuik(&["status", "--output=json"])?)?;
    ensure!(status["sources"] == serde_json::json!([]), "{}", status["sources"]);
    cluster.wait_for(
        &["cachedimage", &on_disk.replace(['/', ':'], "-")],
        "confirmed",
        CACHED,
        |object| object["status"]["availableUpstream"] == true,
    )?;
    cluster.kubectl(&["delete", "cachedimages", "--all"]).map(drop)
}

/// Waits until the plugin and all conditions of the CachedImage say `is_served`, and checks that with a pod.
fn compare_row(fixture: &Fixture, image: &str, node: &str, is_served: bool) -> Result<()> {
    let cluster = fixture.cluster();
    wait_listed(fixture, image, |row| row["complete"] == is_served)?;
    let object = ["cachedimage", &image.replace(['/', ':'], "-")];
    cluster.wait_for(&object, "as the plugin says", CACHED, |object| {
        let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let holds = |kind| {
            conditions
                .iter()
                .any(|one| one["type"] == kind && one["status"] == "True")
        };
        let names_the_cause = conditions
            .iter()
            .any(|one| one.to_string().contains("[ObjectStoreDown]"));
        [holds("Cached"), holds("ServedInOutage"), !names_the_cause] == [is_served; 3] && (is_served || !holds("Ready"))
    })?;
    let pod = Pod::new("row", image).on(node);
    cluster.apply(&pod.manifest())?;
    let has_result = |pod: &Value| pod["status"]["phase"] == "Running" || pod.to_string().contains("ImagePullBackOff");
    cluster.wait_for(&["pod", "row"], "running or failing", READY, has_result)?;
    let runs = cluster.pod(&pod)?["status"]["phase"] == "Running";
    println!("{image}: kuik says served: {is_served}, the pod runs: {runs}");
    ensure!(runs == is_served);
    cluster.delete(&pod)
}
