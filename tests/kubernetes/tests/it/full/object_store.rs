//! Tests with an S3 server inside the cluster, whose own image is pulled through kuik.

use std::time::Duration;

use anyhow::{Context, Result};
use kubernetes_e2e::{Cluster, Fixture, Kuik, NAMESPACE, Pod, Source, wait, wait_ready};
use serde_json::{Value, json};

use crate::full::backup::{is_complete, lose_all_volumes, wait_complete};
use crate::full::{CACHED, READY, RUNNING};

pub(super) const VALUES: &str = "registry.persistence.s3.bucket=images,registry.persistence.s3.regionendpoint=store.default.svc:8333,\
    registry.persistence.s3.secure=false,registry.persistence.s3.accesskey=tester,registry.persistence.s3.secretkey=canary-77c1,\
    registry.persistence.enabled=true,registry.persistence.quota=256Mi";
/// The keys of the store, each with its placeholder in the manual.
pub(crate) const KEYS: [(&str, &str); 2] = [("ACCESS_KEY", "tester"), ("SECRET_KEY", "canary-77c1")];
/// Time for the leader to save its state after a change.
pub(super) const SAVED: Duration = Duration::from_secs(15);
/// A new cache waits two minutes for the old one.
pub(super) const CONTINUED: Duration = Duration::from_secs(360);

#[test]
#[ignore = "long: 200 s, needs the test cluster and an object store"]
fn pod_starts_from_the_store_while_the_source_is_down() {
    let mut fixture = Fixture::own_with_values(&["--set", VALUES]);
    let cluster = fixture.cluster();
    let nodes = fixture.must(cluster.nodes());
    fixture.must(fixture.must(Store::new(&fixture)).install(&fixture));
    // 325 MiB exceed the quota, so the first image leaves the disks.
    let images: Vec<String> = (0..13)
        .map(|number| fixture.must(store_image(&fixture, &nodes[0], number)))
        .collect();
    let explained = fixture.must(cluster.kubectl_kuik(&["explain", &images[0]]));
    assert!(explained.contains("or in the object store"), "not evicted: {explained}");

    fixture.must(fixture.infra().stop_sources());
    let pod = Pod::new("stored", &images[0]).on(&nodes[1]);
    fixture.must(cluster.start(&pod, RUNNING));
    fixture.must(cluster.delete(&pod));
    fixture.must(Store::remove(cluster));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 800 s, needs the test cluster and an object store"]
fn store_inside_the_cluster_starts_without_sources_and_outlives_all_volumes() {
    // The cache is ready, and caches images, before its store exists.
    let mut fixture = Fixture::own_with_values(&["--set", VALUES]);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let nodes = fixture.must(cluster.nodes());
    let store = fixture.must(Store::new(&fixture));
    fixture.must(wait_store(cluster, "the problem", |store| {
        store["problem"]["kind"] == "unreachable"
    }));
    fixture.must(store.install(&fixture));
    fixture.must(cluster.wait_cached(&store.image, CACHED));
    fixture.must(wait_store(cluster, "the bootstrap set", |store| {
        store["bootstrap"].as_u64() >= Some(3) && store["problem"].is_null()
    }));
    assert!(
        fixture
            .must(cluster.kubectl_kuik(&["blobs", "check"]))
            .contains("s3://images works")
    );
    let images: Vec<String> = (0..12)
        .map(|number| fixture.must(store_image(&fixture, &nodes[0], number)))
        .collect();
    let lost = fixture.must(store_image(&fixture, &nodes[0], 12));
    let explained = fixture.must(cluster.kubectl_kuik(&["explain", &images[0]]));
    assert!(explained.contains("or in the object store"), "not evicted: {explained}");

    fixture.must(infra.stop_sources());
    fixture.must(start_cold(&fixture, &store));
    fixture.must(pull_all(&fixture, &nodes[1], &images));
    fixture.must(start_on_empty_volumes(&fixture, &lost));
    fixture.must(pull_all(&fixture, &nodes[2], &images));

    println!("{}", fixture.must(cluster.kubectl_kuik(&["status"])));
    fixture.must(lose_objects(&fixture, &store, &Pod::new("lost", &lost).on(&nodes[1])));
    fixture.must(Store::remove(cluster));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 400 s, needs the test cluster and an object store"]
fn new_installation_on_the_old_bucket_keeps_its_images_and_their_pins() {
    const CRDS: [&str; 2] = ["cachedimages.kuik.enix.io", "repositories.kuik.enix.io"];
    let values = ["--set", VALUES, "--set", "registry.unusedGrace=1m"];
    let mut fixture = Fixture::own_with_values(&values);
    fixture.must(fixture.must(Store::new(&fixture)).install(&fixture));
    let publish = |name| fixture.must(fixture.infra().publish_sized(Source::Public, name, 5));
    let images = ["infra/pinned:1", "infra/unused:1"].map(publish);
    for (command, image) in ["pin", "warm"].into_iter().zip(&images) {
        fixture.must(fixture.cluster().kubectl_kuik(&[command, image]));
        fixture.must(wait_complete(fixture.cluster(), image));
    }
    // These two images, and that of the store.
    fixture.must(wait_store(fixture.cluster(), "the uploads", |store| {
        store["objects"]["bytes"].as_u64() > Some(15 << 20)
    }));
    std::thread::sleep(SAVED);
    fixture.must(fixture.infra().stop_source("source"));
    fixture.remove_kuik();
    let cluster = fixture.cluster();
    fixture.must(cluster.kubectl(&[&["delete", "crd"], &CRDS[..]].concat()));

    fixture.must(Kuik::install(cluster, fixture.image(), &values));

    let is_back = || Ok(is_complete(cluster, &images[0]).unwrap_or(false).then_some(()));
    fixture.must(wait::until(CONTINUED, "the saved state", is_back));
    // New controllers send their full list, and a collection would remove what that lacks.
    let controllers = "--selector=app.kubernetes.io/component=controllers";
    fixture.must(cluster.kubectl(&["delete", "pods", "--namespace", NAMESPACE, controllers]));
    fixture.must(wait_ready(cluster, READY));
    std::thread::sleep(Duration::from_secs(30));
    fixture.must(cluster.kubectl_kuik(&["gc"]));
    std::thread::sleep(SAVED);
    fixture.must(pull_all(&fixture, &fixture.must(cluster.nodes())[1], &images));
    let unpinned = images
        .each_ref()
        .map(|image| fixture.must(cluster.kubectl_kuik(&["unpin", image])));
    assert!(
        unpinned[0].contains("not pinned any more") && unpinned[1].contains("was not pinned"),
        "{unpinned:?}"
    );
    fixture.must(Store::remove(cluster));
    fixture.remove_kuik();
}

/// Pulls a new image, and waits until it is in the store. A dozen do not fit on the disks.
pub(super) fn store_image(fixture: &Fixture, node: &str, number: u32) -> Result<String> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = infra.publish_sized(Source::Public, &format!("stored:{number}"), 25)?;
    infra.pull(node, &format!("localhost:7439/{image}"))?;
    wait_complete(cluster, &image)?;
    wait_store(cluster, "the upload", |store| {
        store["objects"]["bytes"].as_u64() > Some(u64::from(number + 1) * (25 << 20))
    })?;
    Ok(image)
}

pub(super) fn pull_all(fixture: &Fixture, node: &str, images: &[String]) -> Result<()> {
    images
        .iter()
        .try_for_each(|image| fixture.infra().pull(node, &format!("localhost:7439/{image}")))
}

/// Cuts the power of all machines. The store's own has lost its image by then.
fn start_cold(fixture: &Fixture, store: &Store) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    cluster.delete(&store.pod())?;
    infra.remove_image(&store.node, &format!("localhost:7439/{}", store.image))?;
    infra.blackout()?;
    infra.end_blackout()?;
    wait_ready(cluster, READY)?;
    wait_store(cluster, "the missing store", |store| {
        store["problem"]["kind"] == "unreachable"
    })?;
    store.start(cluster)?;
    wait_saved(cluster)
}

/// Deletes all cache nodes and their volumes, and waits until the new ones know an image again.
fn start_on_empty_volumes(fixture: &Fixture, image: &str) -> Result<()> {
    let cluster = fixture.cluster();
    lose_all_volumes(cluster)?;
    wait_ready(cluster, READY)?;
    anyhow::ensure!(!is_complete(cluster, image)?, "the cache is not new");
    let is_back = || Ok(is_complete(cluster, image).unwrap_or(false).then_some(()));
    let ((), after) = wait::until(CONTINUED, "the saved state", is_back)?;
    println!("the new cache had the saved state {after:.0?} after it was ready");
    wait_saved(cluster)
}

/// Empties the store while only it has the image of a pod, and starts the sources once the CachedImage reports that.
fn lose_objects(fixture: &Fixture, store: &Store, pod: &Pod) -> Result<()> {
    let cluster = fixture.cluster();
    store.request(fixture, "DELETE", "v1/blobs?recursive=true")?;
    cluster.apply(&pod.manifest())?;
    wait::until(CACHED, "the event", || {
        let events = cluster.list(&[
            "events",
            "--field-selector=reason=BadObjectInStore,involvedObject.kind=CachedImage",
        ])?;
        let mut names = events
            .iter()
            .filter_map(|event| event["involvedObject"]["name"].as_str());
        Ok(names.any(|name| name.ends_with("stored-12")).then_some(()))
    })?;
    fixture.infra().start_sources()?;
    cluster.wait_running(pod, CONTINUED)?;
    cluster.delete(pod)
}

pub(super) fn wait_saved(cluster: &Cluster) -> Result<()> {
    wait_store(cluster, "a save", |store| {
        !store["saved_ms_ago"].is_null() && store["problem"].is_null()
    })
}

/// SeaweedFS in a pod. The program and its libraries are those of this machine, and the data is on the pod's node.
pub(crate) struct Store {
    image: String,
    node: String,
    program: String,
    data: String,
}

impl Store {
    pub(crate) fn new(fixture: &Fixture) -> Result<Self> {
        Ok(Self {
            image: fixture.infra().publish_sized(Source::Public, "store:1", 5)?,
            node: fixture.cluster().nodes()?.remove(0),
            program: std::env::var("KUIK_WEED").context("tools/with-env names SeaweedFS")?,
            data: format!("/var/lib/kubelet/store-{}", std::process::id()),
        })
    }

    pub(crate) fn remove(cluster: &Cluster) -> Result<()> {
        cluster.kubectl(&["delete", "pod/store", "service/store"]).map(drop)
    }

    pub(super) fn pod(&self) -> Pod {
        Pod::new("store", &self.image).on(&self.node)
    }

    pub(super) fn start(&self, cluster: &Cluster) -> Result<()> {
        let mut manifest = self.pod().manifest();
        let paths = [
            ("weed", self.program.as_str()),
            ("lib", "/lib"),
            ("lib64", "/lib64"),
            ("data", &self.data),
        ];
        let volume = |(name, path): (&str, &str)| {
            let kind = if name == "weed" { "File" } else { "DirectoryOrCreate" };
            json!({ "name": name, "hostPath": { "path": path, "type": kind } })
        };
        let mount = |(name, _): (&str, &str)| json!({ "name": name, "mountPath": format!("/{name}"), "readOnly": name != "data" });
        manifest["spec"]["volumes"] = json!(paths.map(volume));
        let container = &mut manifest["spec"]["containers"][0];
        container["command"] = json!(["/weed", "mini", "-dir=/data", "-master.telemetry=false"]);
        container["args"] = json!(["-ip=127.0.0.1", "-ip.bind=0.0.0.0", "-admin.ui=false", "-webdav=false"]);
        container["env"] = json!([
            { "name": "AWS_ACCESS_KEY_ID", "value": KEYS[0].1 },
            { "name": "AWS_SECRET_ACCESS_KEY", "value": KEYS[1].1 },
        ]);
        container["securityContext"] = json!({ "runAsUser": 0 });
        container["volumeMounts"] = json!(paths.map(mount));
        cluster.apply(&manifest)?;
        cluster.wait_running(&self.pod(), READY)?;
        let image = cluster.pod(&self.pod())?["spec"]["containers"][0]["image"].take();
        anyhow::ensure!(
            image == format!("localhost:7439/{}", self.image),
            "not through kuik: {image}"
        );
        Ok(())
    }

    /// Sends a request for a path in the bucket to the file interface of SeaweedFS.
    fn request(&self, fixture: &Fixture, method: &str, path: &str) -> Result<()> {
        let address = fixture.cluster().pod(&self.pod())?["status"]["podIP"].take();
        let address = address.as_str().context("the pod's address")?;
        let url = format!("http://{address}:8888/buckets/images/{path}");
        let curl = ["curl", "--silent", "--fail", "--request", method, &url];
        fixture.infra().exec(&self.node, &curl).map(drop)
    }

    /// Starts it, and creates its bucket and its Service.
    pub(crate) fn install(&self, fixture: &Fixture) -> Result<()> {
        let cluster = fixture.cluster();
        self.start(cluster)?;
        wait::until(READY, "the bucket", || Ok(self.request(fixture, "POST", "").ok()))?;
        cluster.apply(&json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": { "name": "store", "namespace": "default" },
            "spec": { "selector": { "app": "store" }, "ports": [{ "port": 8333 }] },
        }))
    }
}

pub(crate) fn wait_store(cluster: &Cluster, what: &str, is_expected: impl Fn(&Value) -> bool) -> Result<()> {
    let mut last = String::new();
    let waited = wait::until(CONTINUED, what, || {
        last = cluster
            .kubectl_kuik(&["status", "--output", "json"])
            .unwrap_or_default();
        let status: Value = serde_json::from_str(&last).unwrap_or_default();
        Ok(is_expected(&status["object_store"]).then_some(()))
    });
    waited.map(drop).context(last)
}
