//! Full nodes in a growing cluster: they delete the copies that other nodes have now, and cache new images again.

use std::time::Duration;

use e2e::{Cluster, http, image, wait};
use testkit::{FakeRegistry, Image, image as make};
use tokio::runtime::Runtime;

const HOST: &str = "registry.test";
/// The minimum quota. Less than half of it is for blobs, since the databases of a node take the rest.
const QUOTA_BYTES: u64 = 192 << 20;
const LAYER_BYTES: usize = 8 << 20;
/// More images than fit on a node.
const IMAGES_MAX: u64 = 30;
/// Images that are pulled after the cluster has grown. Without deletions, they do not fit on the old nodes.
const N_NEW: u64 = 2;
const DELETED_METRIC: &str = "kube_image_keeper_node_extra_copies_deleted_bytes_total";
/// Timeout for the old nodes to delete extra copies, once the new ones have theirs.
const DELETED_WITHIN: Duration = Duration::from_secs(60);

struct World {
    // Dropped first, so that it does not send requests to a stopped source.
    cluster: Cluster,
    source: FakeRegistry,
    runtime: Runtime,
}

impl World {
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let source = runtime.block_on(FakeRegistry::start());
        let cluster = Cluster::builder()
            .with_copies()
            .upstream(HOST, &source.url())
            .settings(&format!("[storage]\nquota_bytes = {QUOTA_BYTES}\n"));
        Self {
            cluster: cluster.start().unwrap(),
            source,
            runtime,
        }
    }

    /// Pushes a new image to the source, and pulls it through the cluster.
    fn pull_new(&self, number: u64) -> Image {
        let image = make("team/app").tag(&number.to_string());
        let image = image.random_layer(LAYER_BYTES, number).build();
        self.source.push(&image);
        self.pull(&image);
        image
    }

    fn pull(&self, image: &Image) {
        let pulled = image::digests(self.cluster.proxy_url(), &name(image)).unwrap();
        assert_eq!(pulled.top, image.root().to_string(), "{}", name(image));
    }

    /// Whether another image fits on a node.
    fn has_room(&self, node: usize) -> bool {
        let status = self.cluster.node_status(node).unwrap();
        status.disk.free_bytes >= LAYER_BYTES as u64
    }

    /// Whether a node has deleted extra copies since its start.
    fn has_deleted_copies(&self, node: usize) -> bool {
        let metrics = http::get_bytes(&format!("{}/metrics", self.cluster.nodes()[node].admin)).unwrap();
        let metrics = String::from_utf8(metrics).unwrap();
        metrics.lines().any(|line| line.starts_with(DELETED_METRIC))
    }

    /// Pulls new images until none fits on the nodes. Returns those that are cached.
    fn fill_up(&self) -> Vec<Image> {
        let mut cached = Vec::new();
        for number in 0..IMAGES_MAX {
            if !self.has_room(0) {
                return cached;
            }
            let image = self.pull_new(number);
            // Otherwise the full nodes would remove the oldest images.
            self.cluster.kuik_text(&["pin", &name(&image)]).unwrap();
            self.cluster.wait_complete(&name(&image)).unwrap();
            self.cluster.wait_copies_made().unwrap();
            cached.push(image);
        }
        panic!("{IMAGES_MAX} images fit on the nodes");
    }
}

fn name(image: &Image) -> String {
    format!("{HOST}/{}:{}", image.repository(), image.tag())
}

#[test]
#[ignore = "long: 40 s"]
fn full_nodes_cache_new_images_after_the_cluster_has_grown() {
    let mut world = World::start();
    let mut images = world.fill_up();
    let n_old = images.len() as u64;
    assert!(n_old >= 5, "only {n_old} images fit on a node");

    world.cluster.restart_with(5).unwrap();
    for number in IMAGES_MAX..IMAGES_MAX + N_NEW {
        let image = world.pull_new(number);
        world.cluster.wait_complete(&name(&image)).unwrap();
        images.push(image);
    }
    world.cluster.wait_copies_made().unwrap();
    wait::until(DELETED_WITHIN, "the old nodes to have room for another image", || {
        Ok((0..3).all(|node| world.has_room(node)).then_some(()))
    })
    .unwrap();
    let have_deleted = (0..3).any(|node| world.has_deleted_copies(node));
    assert!(have_deleted, "the old nodes had room without deleting extra copies");

    world.runtime.block_on(world.source.stop());
    for image in &images {
        world.pull(image);
    }
    let status = world.cluster.kuik(&["status"]).unwrap();
    assert_eq!(status["copies"]["complete"], true, "{status}");
}
