//! A source registry, an object store behind a relay, and a cluster that uses both.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use e2e::{Cluster, ClusterBuilder, Relay, StoreServer, http, image, wait};
use serde_json::Value;
use tempfile::TempDir;
use testkit::{FakeRegistry, Image, image as make};
use tokio::runtime::Runtime;

pub(crate) const HOST: &str = "registry.test";
pub(crate) const PREFIX: &str = "team/cache";
pub(crate) const DEADLINE: Duration = Duration::from_secs(90);
pub(crate) const MIB: usize = 1 << 20;
/// A manifest of this size is stored as a blob.
const LARGE_MANIFEST_BYTES: usize = 100_000;

pub(crate) struct Store {
    pub(crate) relay: Relay,
    pub(crate) server: StoreServer,
    keys: TempDir,
}

impl Store {
    pub(crate) fn start() -> Self {
        Self::of(StoreServer::start().unwrap())
    }

    pub(crate) fn of(server: StoreServer) -> Self {
        let store = Self {
            relay: Relay::start(server.authority()).unwrap(),
            server,
            keys: tempfile::tempdir().unwrap(),
        };
        store.set_keys(&store.server.keys());
        store
    }

    pub(crate) fn set_keys(&self, keys: &[(&str, String)]) {
        for (name, value) in keys {
            fs::write(self.keys.path().join(name), format!("{value}\n")).unwrap();
        }
    }

    pub(crate) fn url(&self, prefix: &str) -> String {
        let direct = format!("http://{}", self.server.authority());
        self.server.url(prefix).replace(&direct, &self.relay.url())
    }

    /// Returns the variables with a secret that the server does not know.
    pub(crate) fn wrong_keys(&self) -> Vec<(&'static str, String)> {
        let mut keys = self.server.keys();
        "canaryOutdated00".clone_into(&mut keys.last_mut().unwrap().1);
        keys
    }

    /// Returns the section for `kuik up --config`.
    pub(crate) fn settings(&self, prefix: &str) -> String {
        let (url, keys) = (self.url(prefix), self.keys.path());
        format!("[object_store]\nurl = {url:?}\ncredentials_dir = {keys:?}\nowner_timeout_seconds = 12\n")
    }

    /// Returns the names of the objects with blobs.
    pub(crate) fn blobs(&self) -> BTreeSet<String> {
        self.server.objects(&format!("{PREFIX}/v1/blobs")).unwrap()
    }

    /// Returns the name of the object with the largest layer of an image.
    pub(crate) fn layer_of(&self, image: &Image) -> Option<String> {
        let hex = image.largest_blob().0.as_str().trim_start_matches("sha256:");
        self.blobs().into_iter().find(|object| object.contains(hex))
    }
}

pub(crate) struct World {
    // Dropped first, so that it does not send requests to stopped servers.
    pub(crate) cluster: Cluster,
    pub(crate) store: Store,
    pub(crate) source: FakeRegistry,
    runtime: Runtime,
}

impl World {
    /// Starts three nodes with the store.
    pub(crate) fn start() -> Self {
        Self::start_with(|cluster, store| cluster.settings(&store.settings(PREFIX)))
    }

    pub(crate) fn start_with(configure: impl FnOnce(ClusterBuilder, &Store) -> ClusterBuilder) -> Self {
        let (store, runtime) = (Store::start(), Runtime::new().unwrap());
        let source = runtime.block_on(FakeRegistry::start());
        let cluster = Cluster::builder().restart(true).upstream(HOST, &source.url());
        Self {
            cluster: configure(cluster, &store).start().unwrap(),
            store,
            source,
            runtime,
        }
    }

    /// Pushes a new image to the source, and waits until the cluster has cached it.
    pub(crate) fn cache(&self, number: u64, layer_bytes: usize) -> Image {
        self.cache_image(small_image(number, layer_bytes))
    }

    pub(crate) fn cache_image(&self, image: Image) -> Image {
        self.source.push(&image);
        self.pull(&image);
        self.cluster.wait_complete(&name(&image)).unwrap();
        image
    }

    /// Pulls an image, and checks each byte.
    pub(crate) fn pull(&self, image: &Image) {
        let pulled = image::digests(self.cluster.proxy_url(), &name(image)).unwrap();
        assert_eq!(pulled.top, image.root().to_string(), "{}", name(image));
    }

    pub(crate) fn stop_source(&mut self) {
        self.runtime.block_on(self.source.stop());
    }

    pub(crate) fn kuik(&self, arguments: &[&str]) -> String {
        String::from_utf8(self.cluster.kuik_text(arguments).unwrap()).unwrap()
    }

    /// Waits until the store in `kuik status` is as expected, and returns it.
    pub(crate) fn wait_store(&self, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        let mut last = Value::Null;
        let waited = wait::until(DEADLINE, what, || {
            last = self.cluster.kuik(&["status"]).unwrap_or_default()["object_store"].take();
            Ok(is_expected(&last).then_some(()))
        });
        assert!(waited.is_ok(), "{waited:?}: {last}");
        last
    }

    /// Waits until the store is healthy, and has the blobs of these images and no others.
    pub(crate) fn wait_stored(&self, images: &[&Image]) {
        let mut blobs: BTreeSet<_> = images.iter().flat_map(|image| image.blobs().keys()).collect();
        let manifests = images.iter().flat_map(|image| image.manifests().values());
        blobs.extend(
            manifests
                .filter(|raw| raw.bytes().len() > LARGE_MANIFEST_BYTES)
                .map(|raw| raw.digest()),
        );
        self.wait_store("the uploads", |store| {
            store["objects"]["count"] == blobs.len() && store["waiting"] == 0 && store["problem"].is_null()
        });
    }

    /// As [`World::wait_stored`], and until the state has been saved after that.
    pub(crate) fn wait_saved(&self, images: &[&Image]) {
        self.wait_stored(images);
        let stored_at = tokio::time::Instant::now();
        // A change makes sure that there is another save, clearly later than the uploads.
        std::thread::sleep(Duration::from_secs(2));
        self.kuik(&["pin", &format!("{HOST}/no/image:1")]);
        self.kuik(&["unpin", &format!("{HOST}/no/image:1")]);
        self.wait_store("a save", |store| {
            let age_ms = store["saved_ms_ago"].as_u64().map(u128::from);
            age_ms.is_some_and(|age_ms| age_ms > 1000 && age_ms + 1000 < stored_at.elapsed().as_millis())
        });
    }

    /// Waits until the store has one of these problems, and returns its message.
    pub(crate) fn wait_problem(&self, kinds: &[&str]) -> String {
        let store = self.wait_store(kinds[0], |store| {
            kinds.iter().any(|kind| store["problem"]["kind"] == *kind)
        });
        store["problem"]["message"].as_str().unwrap().to_owned()
    }

    /// Deletes the blobs on all disks, and keeps the replicated state.
    pub(crate) fn delete_copies(&mut self) {
        self.cluster.stop().unwrap();
        for node in self.cluster.nodes() {
            fs::remove_dir_all(node.data.join("store")).unwrap();
        }
        self.cluster.restart().unwrap();
    }

    pub(crate) fn metrics(&self, node: usize) -> String {
        let metrics = http::get_bytes(&format!("{}/metrics", self.cluster.nodes()[node].admin));
        String::from_utf8(metrics.unwrap()).unwrap()
    }
}

pub(crate) fn small_image(number: u64, layer_bytes: usize) -> Image {
    let image = make("team/app").tag(&number.to_string());
    image.random_layer(layer_bytes, number).build()
}

pub(crate) fn with_large_manifest(image: Image) -> Image {
    image.written_as(|mut manifest| {
        manifest["annotations"]["description"] = "x".repeat(LARGE_MANIFEST_BYTES).into();
        manifest.to_string()
    })
}

pub(crate) fn name(image: &Image) -> String {
    format!("{HOST}/{}:{}", image.repository(), image.tag())
}

pub(crate) fn until(what: &str, is_done: impl Fn() -> bool) {
    wait::until(DEADLINE, what, || Ok(is_done().then_some(()))).unwrap();
}
