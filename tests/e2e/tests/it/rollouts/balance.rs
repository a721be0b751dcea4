//! The readers of a layer spread over the cache nodes.

use std::io::Read;

use e2e::imitation::Imitation;
use e2e::rollout::WorkerSettings;
use e2e::{THIRD_RELEASE, http, released, stored_blobs, wait};
use meta::placement;
use testkit::{Fault, On, Stage};

use super::*;

/// More than the sockets between a cache node and a client can hold, so a client that does not read stays a reader.
const LARGE_BYTES: usize = 24 << 20;

struct Scene {
    worker: Worker,
    world: World,
}

impl Scene {
    fn of(mut world: World) -> Self {
        world.image = testkit::image("library/large").random_layer(LARGE_BYTES, 2).build();
        world.source.push(&world.image);
        world.source.refuse_parallel_ranges();
        // The tests count the nodes that send, and a proxy asks a second node if the first seems to hang.
        let mut settings = world.settings(0, None);
        settings.is_patient = true;
        let worker = Worker::start(settings).unwrap();
        Self { worker, world }
    }

    /// Caches the layer on its three replica nodes, and stops the source registry.
    fn cached(world: World) -> Self {
        let mut scene = Self::of(world);
        scene.worker.pull_of(&scene.world.image).run().unwrap();
        wait::until(SOON, "three recorded replicas", || {
            let is_complete = |node| {
                scene
                    .world
                    .cache
                    .document(node, "images")
                    .unwrap()
                    .contains("\"complete\":true")
            };
            Ok((scene.n_replicas() == 3 && scene.nodes().all(is_complete)).then_some(()))
        })
        .unwrap();
        scene.world.stop_source();
        scene
    }

    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.world.cache.processes.len()
    }

    fn n_replicas(&self) -> usize {
        let digest = self.world.image.largest_blob().0.to_string();
        let blobs = |node| stored_blobs(&self.world.directory.path().join(format!("cache-{node}"))).unwrap_or_default();
        self.nodes().filter(|node| blobs(*node).contains(&digest)).count()
    }

    /// Returns the number of cache nodes that have sent a large blob to a proxy, or are doing so.
    fn n_senders(&self) -> usize {
        let has_sent = |node: &usize| {
            let metrics = self.world.cache.document(*node, "metrics").unwrap();
            let name = "kube_image_keeper_node_sent_bytes_total{to=\"client\"} ";
            let sent = metrics.lines().find_map(|line| line.strip_prefix(name));
            sent.is_some_and(|bytes| bytes.parse::<u64>().unwrap() > 10_000)
        };
        self.nodes().filter(has_sent).count()
    }

    fn open(&self) -> http::Response {
        let (digest, _) = self.world.image.largest_blob();
        let base = self.worker.pull_of(&self.world.image).base;
        let response = http::get(&format!("{base}/library/large/blobs/{digest}")).unwrap();
        assert_eq!(response.status, 200);
        response
    }

    /// Adds readers until this many cache nodes send the layer.
    fn open_until(&self, n_senders: usize) -> Vec<http::Response> {
        let mut readers = Vec::new();
        wait::until(SOON, "the readers to spread", || {
            readers.push(self.open());
            Ok((self.n_senders() == n_senders).then_some(()))
        })
        .unwrap();
        readers
    }

    fn finish(&self, readers: impl IntoIterator<Item = http::Response>) {
        let (digest, layer) = self.world.image.largest_blob();
        for mut reader in readers {
            let mut bytes = vec![0; layer.len()];
            reader.body.read_exact(&mut bytes).unwrap();
            assert!(bytes == *layer);
        }
        assert_eq!(self.world.source.bytes_sent(digest), layer.len() as u64);
    }
}

#[test]
fn popular_layer_spreads_to_all_nodes_and_its_readers_survive_the_loss_of_one() {
    let mut scene = Scene::cached(World::start(4));
    scene.finish([scene.open()]);
    assert_eq!((scene.n_senders(), scene.n_replicas()), (1, 3), "a quiet layer");
    let mut readers = scene.open_until(4);
    let extra_node = wait::until(SOON, "the extra replica to be listed for deletion", || {
        let n_extra = |node| scene.world.cache.status(node).unwrap().extra_copies.unwrap().count;
        Ok(scene.nodes().find(|node| n_extra(*node) == 1))
    });
    scene.world.cache.processes[extra_node.unwrap()].kill().unwrap();
    scene.finish([readers.pop().unwrap(), scene.open()]);
}

#[test]
fn all_nodes_send_a_layer_while_its_only_download_runs() {
    let scene = Scene::of(World::start(3));
    let stall = Fault::Hang(Stage::Body { after_bytes: 20 << 20 });
    let stall = scene.world.source.fault(On::blobs(), stall);
    let slowness = scene.world.source.fault(
        On::blobs(),
        Fault::Rate {
            bytes_per_second: 4 << 20,
        },
    );
    // The newest fault applies.
    scene.world.source.refuse_parallel_ranges();
    let mut readers = scene.open_until(3);
    assert_eq!(scene.n_replicas(), 0);
    stall.lift();
    slowness.lift();
    scene.finish(readers.pop());
}

#[test]
#[ignore = "long: 15 s"]
fn node_without_spare_space_gets_no_extra_replica() {
    let scene = Scene::cached(World::with_settings(4, "storage.quota_bytes = 201_326_592"));
    let last = placement::rank(0..4, &placement::digest_key(scene.world.image.largest_blob().0))[3] as usize;
    // The layer would still fit, but the node would then reclaim space.
    let left_bytes = LARGE_BYTES as u64 + (4 << 20);
    let free_bytes = || scene.world.cache.status(last).unwrap().disk.free_bytes;
    let filler = scene.world.directory.path().join(format!("cache-{last}/filler"));
    std::fs::write(filler, vec![1; (free_bytes() - left_bytes) as usize]).unwrap();
    wait::until(SOON, "a full disk", || {
        Ok((free_bytes() <= left_bytes + (1 << 20)).then_some(()))
    })
    .unwrap();
    // Nothing shows when the other nodes have heard of it.
    std::thread::sleep(Duration::from_secs(4));
    let mut readers = scene.open_until(3);
    readers.extend((0..20).map(|_| scene.open()));
    assert_eq!((scene.n_senders(), scene.n_replicas()), (3, 3));
    scene.finish(readers.pop());
}

#[test]
#[ignore = "long: 15 s"]
fn layer_of_an_object_store_spreads_with_one_read_of_its_object() {
    let store = Imitation::start(|_| None);
    let settings = format!("object_store.url = 's3://images/kuik?endpoint={}'", store.endpoint);
    let mut scene = Scene::of(World::with_settings(4, &settings));
    scene.worker.pull_of(&scene.world.image).run().unwrap();
    wait::until(SOON, "the upload", || {
        let n_objects = |node| {
            scene
                .world
                .cache
                .status(node)
                .unwrap()
                .object_store
                .unwrap()
                .objects
                .count
        };
        Ok(scene.nodes().all(|node| n_objects(node) == 2).then_some(()))
    })
    .unwrap();
    scene.world.cache.wait_idle().unwrap();
    scene.world.stop_source();
    let (digest, _) = scene.world.image.largest_blob();
    let files = e2e::files_below(scene.world.directory.path(), |_| true)
        .unwrap()
        .into_iter();
    let replicas = files.filter(|file| file.to_string_lossy().contains(digest.encoded()));
    replicas.for_each(|file| std::fs::remove_file(file).unwrap());
    scene.finish(scene.open_until(4).pop());
    let read_bytes = |node| -> usize {
        let metrics = scene.world.cache.document(node, "metrics").unwrap();
        let read = metrics
            .lines()
            .find_map(|line| line.strip_prefix("kube_image_keeper_node_store_read_bytes_total "));
        read.unwrap().parse().unwrap()
    };
    assert_eq!(scene.nodes().map(read_bytes).sum::<usize>() / LARGE_BYTES, 1);
}

#[test]
#[ignore = "long: 30 s, needs earlier releases"]
fn readers_spread_once_proxies_and_cache_nodes_are_upgraded() {
    let old = released(THIRD_RELEASE).unwrap();
    let mut scene = Scene::cached(World::of(3, Auth::Anonymous, &old));
    let old_worker = Worker::start(WorkerSettings {
        programs: old,
        ..scene.world.settings(1, None)
    });
    let pull_at_once = |scene: &Scene| scene.finish((0..6).map(|_| scene.open()).collect::<Vec<_>>());
    for node in scene.nodes() {
        pull_at_once(&scene);
        scene.world.cache.restart(node, &current_programs().unwrap()).unwrap();
    }
    scene.finish(scene.open_until(3));
    scene.worker = old_worker.unwrap();
    pull_at_once(&scene);
}
