//! Images that nobody needs give back their space, and others are served on, also without their source.

use std::collections::BTreeSet;
use std::time::Duration;

use e2e::{Cluster, ClusterBuilder, http, image, is_store_mode, wait};
use testkit::{FakeRegistry, Fault, Image, On, image as make};
use tokio::runtime::Runtime;

const HOST: &str = "registry.test";
/// The minimum quota.
const QUOTA_BYTES: u64 = 192 << 20;
const VOLUME_BYTES: u64 = 512 << 20;
const LAYER_BYTES: usize = 8 << 20;
/// Timeout for the nodes to delete the blobs of removed images: some collections, two seconds apart.
const DELETED_WITHIN: Duration = Duration::from_secs(60);
/// Timeout for a node to report an image that does not fit.
const REPORTED_WITHIN: Duration = Duration::from_secs(120);

struct World {
    // Dropped first, so that it does not send requests to a stopped source.
    cluster: Cluster,
    source: FakeRegistry,
    runtime: Runtime,
}

impl World {
    fn start(cluster: ClusterBuilder) -> Self {
        let runtime = Runtime::new().unwrap();
        let source = runtime.block_on(FakeRegistry::start());
        let cluster = cluster.upstream(HOST, &source.url());
        Self {
            cluster: cluster.start().unwrap(),
            source,
            runtime,
        }
    }

    fn pull(&self, image: &Image) {
        let pulled = image::digests(self.cluster.proxy_url(), &name(image)).unwrap();
        assert_eq!(pulled.top, image.root().to_string(), "{}", name(image));
    }

    /// Pushes an image to the source, and pulls it through the cluster.
    fn pull_new(&self, image: Image) -> Image {
        self.source.push(&image);
        self.pull(&image);
        image
    }

    /// Returns how many bytes of blobs each node has at most.
    fn stored_bytes(&self) -> u64 {
        let nodes = 0..self.cluster.nodes().len();
        let bytes = nodes.map(|node| self.cluster.node_status(node).unwrap().blobs.bytes);
        bytes.max().unwrap()
    }

    /// Runs a command of `kuik` about images.
    fn change(&self, command: &str, images: &[&Image]) -> String {
        let names: Vec<String> = images.iter().map(|image| name(image)).collect();
        let arguments: Vec<&str> = [command].into_iter().chain(names.iter().map(String::as_str)).collect();
        String::from_utf8(self.cluster.kuik_text(&arguments).unwrap()).unwrap()
    }

    fn wait_removed(&self, image: &Image) {
        let is_removed = || Ok((!self.listed().contains(&name(image))).then_some(()));
        wait::until(DELETED_WITHIN, "the removal", is_removed).unwrap();
    }

    fn listed(&self) -> BTreeSet<String> {
        let images = self.cluster.images().unwrap().into_iter();
        images
            .map(|image| format!("{}:{}", image.repository, image.tag))
            .collect()
    }
}

fn name(image: &Image) -> String {
    format!("{HOST}/{}:{}", image.repository(), image.tag())
}

#[test]
fn removed_image_gives_back_its_space_but_not_the_layers_of_others() {
    let mut world = World::start(Cluster::builder().short_timers());
    let with_layers = |tag: &str, layers: &[u64]| {
        let image = make("team/app").tag(tag);
        let image = layers
            .iter()
            .fold(image, |image, seed| image.random_layer(LAYER_BYTES, *seed));
        world.pull_new(image.build())
    };
    let (removed, kept) = (with_layers("removed", &[1, 2]), with_layers("kept", &[1, 3]));
    for image in [&removed, &kept] {
        world.cluster.wait_complete(&name(image)).unwrap();
    }
    world.cluster.wait_copies_made().unwrap();
    let before = world.stored_bytes();
    assert!(before >= 3 * LAYER_BYTES as u64, "{before}");

    let by_digest = format!("{HOST}/team/app@{}", kept.root());
    let output = world.cluster.refused_removal(&[&by_digest]).unwrap();
    assert!(output.contains("stays, since a tag has it"), "{output}");
    assert!(world.change("unpin", &[&kept]).contains("was not pinned"));
    world.change("pin", &[&kept]);
    // A pull just before the removal does not bring the image back.
    world.pull(&removed);
    assert!(
        world
            .cluster
            .refused_removal(&[&name(&removed), &name(&kept)])
            .unwrap()
            .contains("pinned")
    );
    assert!(world.change("unpin", &[&removed]).contains("was not pinned"));
    let misspelt = format!("{HOST}/team/app:misspelt");
    world.cluster.kuik_text(&["pin", &misspelt]).unwrap();
    wait::until(DELETED_WITHIN, "the removal and the failed pin in the list", || {
        let text = String::from_utf8(world.cluster.kuik_text(&["images"])?)?;
        let has_failed = text.contains(&format!("{misspelt} should be cached, but cannot be fetched: "));
        Ok((has_failed && text.contains(", removed")).then_some(()))
    })
    .unwrap();
    world.cluster.kuik_text(&["unpin", &misspelt]).unwrap();
    world.change("gc", &[]);
    wait::until(
        DELETED_WITHIN,
        "the layer that only one image had to be deleted",
        || {
            let freed = before.saturating_sub(world.stored_bytes());
            Ok((freed >= LAYER_BYTES as u64).then_some(()))
        },
    )
    .unwrap();
    assert_eq!(world.listed(), [name(&kept)].into());
    assert!(world.stored_bytes() >= 2 * LAYER_BYTES as u64);
    world.runtime.block_on(world.source.stop());
    world.pull(&kept);
    let status = world.cluster.kuik(&["status"]).unwrap();
    assert_eq!(status["copies"]["complete"], true, "{status}");
}

#[test]
fn warm_returns_when_the_newest_image_of_a_tag_is_cached_and_does_not_pin_it() {
    let mut world = World::start(Cluster::builder().nodes(1));
    let version = |seed| {
        let image = make("team/app").platform("linux/amd64").platform("linux/arm64");
        image.random_layer(LAYER_BYTES, seed).build()
    };
    let [first, second] = [1, 2].map(version);
    for image in [&first, &second] {
        world.source.push(image);
        assert_eq!(world.change("warm", &[image]), format!("{} is cached\n", name(image)));
    }
    let foreign = make("team/foreign").platform("plan9/mips").index().build();
    world.source.push(&foreign);
    let names = [name(&foreign), format!("{HOST}/team/app:missing"), name(&second)];
    let failed = world.cluster.kuik_text(&["warm", &names[0], &names[1], &names[2]]);
    let error = failed.unwrap_err().to_string();
    assert!(error.contains("2 of 3 images not cached"), "{error}");

    world.cluster.kuik_text(&["warm", "--timeout=0s", &names[2]]).unwrap();

    world.runtime.block_on(world.source.stop());
    let explained = world.cluster.kuik(&["explain", &name(&second)]).unwrap();
    assert_eq!(explained["digest"], second.root().to_string(), "{explained}");
    assert!(
        explained["cached"] == true && explained["desired"] == false,
        "{explained}"
    );
}

#[test]
#[ignore = "long: 30 s"]
fn status_names_the_pinned_image_that_does_not_fit() {
    let settings = format!("[storage]\nquota_bytes = {QUOTA_BYTES}\n");
    let cluster = Cluster::builder().with_copies().nodes(1).settings(&settings);
    let world = World::start(cluster.short_timers());
    let [fits, too_much] = [(1, 110), (2, 70)].map(|(seed, mebibytes)| {
        let image = make("team/app").tag(&seed.to_string());
        image.random_layer(mebibytes << 20, seed).build()
    });
    world.source.push(&fits);
    world.source.push(&too_much);
    world.change("pin", &[&fits]);
    world.cluster.wait_complete(&name(&fits)).unwrap();
    world.change("pin", &[&too_much]);
    let expected = format!(
        "MiB missing on a disk; no free space for {} (70.0 MiB); largest cached: {} (110.0 MiB)",
        name(&too_much),
        name(&fits)
    );
    let reported = wait::until(REPORTED_WITHIN, "the image in the status", || {
        let status = world.change("status", &[]);
        anyhow::ensure!(status.contains(&expected), "{status}");
        let metrics = http::get_bytes(&format!("{}/metrics", world.cluster.nodes()[0].admin))?;
        let metrics = String::from_utf8(metrics)?;
        let missing = metrics
            .lines()
            .find_map(|line| line.strip_prefix("kube_image_keeper_node_room_missing_bytes "));
        Ok(missing.filter(|bytes| *bytes != "0").map(drop))
    });
    reported.unwrap();
    world.pull(&too_much);
}

/// Fills the disks of the nodes `earlier` with another program's file, one at a time, and then the disk of the last
/// node. Returns how many images are left of eight, once the nodes have had the time to ask for room twice.
fn n_images_beside_a_foreign_file(cluster: ClusterBuilder, earlier: &[usize]) -> usize {
    const ASKED_AFTER: Duration = Duration::from_secs(4);
    const ASKED_TWICE_AFTER: Duration = Duration::from_secs(50);
    let mut world = World::start(cluster.short_timers());
    let node = world.cluster.nodes().len() - 1;
    let image = |seed: u64| make("team/app").tag(&seed.to_string()).random_layer(LAYER_BYTES, seed);
    let mut images: Vec<Image> = (0..7).map(|seed| world.pull_new(image(seed).build())).collect();
    // The images of the last second in which any was pulled are not evicted for the reserve.
    std::thread::sleep(Duration::from_secs(2));
    images.push(world.pull_new(image(7).build()));
    images
        .iter()
        .for_each(|image| world.cluster.wait_complete(&name(image)).unwrap());
    world.cluster.wait_copies_made().unwrap();
    for &node in earlier {
        world.cluster.fill_disk(node, VOLUME_BYTES / 25).unwrap();
        std::thread::sleep(ASKED_AFTER);
        world.cluster.empty_disk(node).unwrap();
    }
    world.cluster.fill_disk(node, VOLUME_BYTES / 25).unwrap();
    std::thread::sleep(ASKED_TWICE_AFTER);
    assert_eq!(
        world.cluster.node_status(node).unwrap().disk.free_bytes,
        0,
        "the disk is not full"
    );
    world.runtime.block_on(world.source.stop());
    let listed = world.listed();
    images.retain(|image| listed.contains(&name(image)));
    images.iter().for_each(|image| world.pull(image));
    images.len()
}

#[test]
#[ignore = "long: 70 s, needs root"]
fn foreign_file_on_one_disk_at_a_time_removes_no_image() {
    let cluster = (1..3).fold(Cluster::builder(), |cluster, node| {
        cluster.small_disk(node, VOLUME_BYTES)
    });
    assert_eq!(n_images_beside_a_foreign_file(cluster, &[1]), 8);
}

#[test]
#[ignore = "long: 60 s, needs root"]
fn foreign_file_on_the_only_disk_leaves_a_tenth_of_it_to_the_images() {
    let n_images = n_images_beside_a_foreign_file(Cluster::builder().nodes(1).shared_disk(VOLUME_BYTES), &[]);
    // With an object store, the disk drops copies instead of images.
    assert_eq!(n_images, if is_store_mode() { 8 } else { 6 });
}

#[test]
fn removed_tag_can_be_pulled_again_by_a_client_that_has_seen_it() {
    let world = World::start(Cluster::builder().nodes(1).short_timers());
    let image = world.pull_new(make("team/app").random_layer(1000, 1).build());
    world.cluster.wait_complete(&name(&image)).unwrap();
    let url = format!("{}/v2/{HOST}/team/app/manifests/latest", world.cluster.nodes()[0].url);
    let seen = http::get(&url).unwrap().header("x-cache-index").unwrap().to_owned();
    world.change("remove", &[&image]);
    world.change("gc", &[]);
    wait::until(DELETED_WITHIN, "the removal", || {
        Ok(world.listed().is_empty().then_some(()))
    })
    .unwrap();
    let explained = world.cluster.kuik(&["explain", &name(&image)]).unwrap();
    assert_eq!(explained["removal"]["reason"], "removed", "{explained}");
    let again = http::request("GET", &url, &[("X-Cache-Index", &seen)]).unwrap();
    assert_eq!(again.status, 200);
}

#[test]
fn index_that_is_pulled_right_after_its_deletion_is_cached_again() {
    let world = World::start(Cluster::builder().nodes(1).short_timers());
    let image = world.pull_new(make("team/app").random_layer(1000, 1).index().build());
    world.cluster.wait_complete(&name(&image)).unwrap();
    // The node now has the manifest of the platform in memory, and has just found it in the state.
    world.pull(&image);
    world.change("remove", &[&image]);
    world.change("gc", &[]);
    world.wait_removed(&image);
    world.pull(&image);
    world.cluster.wait_complete(&name(&image)).unwrap();
}

#[test]
#[ignore = "long: 70 s"]
fn image_that_is_pulled_all_the_time_outlives_a_short_expiry() {
    let cluster = Cluster::builder()
        .nodes(1)
        .settings("[storage]\nunused_expiry_seconds = 20\n");
    let world = World::start(cluster);
    // The first collection starts the clock of expiries.
    world.change("gc", &[]);
    let [used, unused] = [1, 2].map(|seed| make("team/app").tag(&seed.to_string()).random_layer(1000, seed).build());
    for image in [&used, &unused] {
        world
            .cluster
            .wait_complete(&name(&world.pull_new(image.clone())))
            .unwrap();
    }
    world
        .source
        .fault(On::manifest(used.tag().as_str()), Fault::Status(503));
    wait::until(REPORTED_WITHIN, "the unused image to expire", || {
        world.pull(&used);
        Ok((!world.listed().contains(&name(&unused))).then_some(()))
    })
    .unwrap();
    assert_eq!(world.listed(), [name(&used)].into());
}

#[test]
#[ignore = "long: 15 s"]
fn signature_of_a_pinned_image_does_not_expire() {
    let cluster = Cluster::builder().nodes(1);
    let mut world = World::start(cluster.settings("[storage]\nunused_expiry_seconds = 10\n"));
    let tagged = |tag: &str, seed| make("team/app").tag(tag).random_layer(1000, seed).build();
    let pinned = world.pull_new(tagged("pinned", 1));
    world.change("pin", &[&pinned]);
    let signature = world.pull_new(tagged(&format!("{}.sig", pinned.root().as_str().replace(':', "-")), 2));
    let unused = world.pull_new(tagged("unused", 3));
    world.cluster.wait_complete(&name(&unused)).unwrap();
    world.wait_removed(&unused);
    assert!(world.change("explain", &[&unused]).contains(" ago: it expired"));
    world.runtime.block_on(world.source.stop());
    world.pull(&signature);
}

#[test]
#[ignore = "long: 20 s"]
fn digest_in_use_outlives_its_tag_and_other_digests_go_with_theirs() {
    let mut world = World::start(Cluster::builder());
    let tagged = |tag: &str, seed| make("team/app").tag(tag).index().random_layer(1000, seed).build();
    let [used, other] = [("used", 1), ("other", 2)].map(|(tag, seed)| world.pull_new(tagged(tag, seed)));
    let url = |reference: &str| format!("{}/v2/{HOST}/team/app/manifests/{reference}", world.cluster.proxy_url());
    let platform = used.manifests().keys().find(|digest| *digest != used.root()).unwrap();
    let kept = BTreeSet::from([used.root(), platform].map(ToString::to_string));
    for digest in [platform, used.root()] {
        http::get_bytes(&url(digest.as_str())).unwrap();
    }
    // containerd resolves the tag, and then fetches all manifests by digest.
    assert_eq!(http::request("HEAD", &url("other"), &[]).unwrap().status, 200);
    let children = other.manifests().keys().filter(|digest| *digest != other.root());
    for digest in [other.root()].into_iter().chain(children) {
        http::get_bytes(&url(digest.as_str())).unwrap();
    }
    for image in [&used, &other] {
        world.cluster.wait_complete(&name(image)).unwrap();
    }
    world.change("remove", &[&used, &other]);
    assert!(world.change("gc", &[]).contains("the blobs of 2 images ("));
    world.wait_removed(&used);
    world.runtime.block_on(world.source.stop());

    let listed = world.cluster.kuik(&["images"]).unwrap();
    let listed = listed["by_digest"].as_array().unwrap().iter();
    let listed: BTreeSet<String> = listed
        .map(|image| image["digest"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(listed, kept);
    for digest in kept {
        let explained = world
            .cluster
            .kuik(&["explain", &format!("{HOST}/team/app@{digest}")])
            .unwrap();
        assert_eq!(explained["cached"], true, "{explained}");
    }
}

#[test]
#[ignore = "long: 20 s"]
fn day_of_grace_holds_while_images_are_brought_back() {
    let cluster = Cluster::builder().nodes(1);
    let world = World::start(cluster.settings("[storage]\nunused_grace_seconds = 4\n"));
    let numbered = |seed: u64| make("team/app").tag(&seed.to_string()).random_layer(100, seed).build();
    let images: Vec<Image> = (0..14).map(|seed| world.pull_new(numbered(seed))).collect();
    let images: Vec<&Image> = images.iter().collect();
    world.cluster.wait_complete(&name(images[13])).unwrap();
    world.change("remove", &images[1..]);
    wait::until(DELETED_WITHIN, "the promise in the status", || {
        Ok(world.change("status", &[]).contains("for a day").then_some(()))
    })
    .unwrap();
    world.change("pin", &images[7..]);
    // An image that is removed in a later second has the usual grace.
    std::thread::sleep(Duration::from_secs(2));
    world.change("remove", &images[..1]);
    world.wait_removed(images[0]);
    assert_eq!(world.listed().len(), 13);
}

#[test]
#[ignore = "long: 110 s"]
fn full_cache_gives_the_room_of_its_oldest_images_to_the_newest() {
    let settings = format!("[storage]\nquota_bytes = {QUOTA_BYTES}\n");
    let cluster = Cluster::builder().with_copies().nodes(1).short_timers();
    let mut world = World::start(cluster.settings(&settings));
    let pull = |seed: u64| {
        let image = world.pull_new(
            make("team/app")
                .tag(&seed.to_string())
                .random_layer(2 * LAYER_BYTES, seed)
                .build(),
        );
        std::thread::sleep(Duration::from_secs(2));
        image
    };
    let only_copy = world.pull_new(make("team/lost").random_layer(LAYER_BYTES, 99).build());
    world.cluster.wait_complete(&name(&only_copy)).unwrap();
    world.source.remove("team/lost");
    let is_marked = || Ok((world.cluster.kuik_output(&["check"])?.status.code() == Some(3)).then_some(()));
    wait::until(DELETED_WITHIN, "the loss", is_marked).unwrap();
    let images: Vec<Image> = (0..20).map(pull).collect();
    let newest = &images[15..];
    wait::until(Duration::from_secs(90), "the newest images to be complete", || {
        let is_complete = |image| world.cluster.is_complete(&name(image)).unwrap();
        Ok(newest.iter().all(is_complete).then_some(()))
    })
    .unwrap();
    assert!(world.change("explain", &[&images[0]]).contains(" ago: it was evicted"));
    world.runtime.block_on(world.source.stop());
    newest.iter().chain([&only_copy]).for_each(|image| world.pull(image));
}

#[test]
#[ignore = "long: 60 s"]
fn lower_quota_is_named_and_removes_no_image_until_a_new_one_is_pulled() {
    let quota = |bytes: u64| format!("[storage]\nquota_bytes = {bytes}\n");
    let cluster = Cluster::builder().with_copies().nodes(1).short_timers();
    let mut world = World::start(cluster.settings(&quota(VOLUME_BYTES)));
    let numbered = |seed: u64| {
        make("team/app")
            .tag(&seed.to_string())
            .random_layer(4 * LAYER_BYTES, seed)
            .build()
    };
    let images: Vec<Image> = (0..8).map(|seed| world.pull_new(numbered(seed))).collect();
    for image in &images {
        world.cluster.wait_complete(&name(image)).unwrap();
    }

    world.cluster.restart_with_settings(&quota(QUOTA_BYTES)).unwrap();
    let refusal = world.cluster.kuik_text(&["remove", &name(&images[0])]).unwrap_err();
    for text in [format!("{refusal:#}"), world.change("status", &[])] {
        assert!(text.contains("its quota (storage.quota_bytes) is 192 MiB"), "{text}");
    }

    // Less than a tenth is free then, but the node can record removals.
    world.cluster.restart_with_settings(&quota(VOLUME_BYTES)).unwrap();
    let free_bytes = world.cluster.kuik(&["status"]).unwrap()["nodes"][0]["status"]["disk"]["free_bytes"].as_u64();
    let used_bytes = VOLUME_BYTES / 10 * 9 - free_bytes.unwrap();
    world
        .cluster
        .restart_with_settings(&quota(used_bytes / 92 * 100))
        .unwrap();
    std::thread::sleep(Duration::from_secs(20));
    assert!(world.change("status", &[]).contains("disk full"));
    assert_eq!(world.listed().len(), images.len());

    let new = world.pull_new(numbered(8));
    world.wait_removed(&images[0]);
    wait::until(REPORTED_WITHIN, "the new image", || {
        Ok(world.cluster.is_complete(&name(&new))?.then_some(()))
    })
    .unwrap();
}

#[test]
#[ignore = "long: 60 s"]
fn images_of_a_backup_that_do_not_fit_displace_no_others_until_they_are_pulled() {
    let settings = format!("[storage]\nquota_bytes = {QUOTA_BYTES}\n");
    let start = || {
        World::start(
            Cluster::builder()
                .with_copies()
                .nodes(1)
                .short_timers()
                .settings(&settings),
        )
    };
    let cache = |world: &World, seed: u64| {
        let image = world.pull_new(
            make("team/app")
                .tag(&seed.to_string())
                .random_layer(4 * LAYER_BYTES, seed)
                .build(),
        );
        world.cluster.wait_complete(&name(&image)).unwrap();
        image
    };
    let (lost, mut world, directory) = (start(), start(), tempfile::tempdir().unwrap());
    let backup = directory.path().join("kuik.backup").display().to_string();
    let restored: Vec<Image> = (0..3).map(|seed| cache(&lost, seed)).collect();
    restored.iter().for_each(|image| world.source.push(image));
    lost.cluster.kuik_text(&["backup", &backup]).unwrap();
    let own: Vec<Image> = (3..6).map(|seed| cache(&world, seed)).collect();

    world.cluster.kuik_text(&["restore", &backup]).unwrap();
    std::thread::sleep(Duration::from_secs(30));

    assert_eq!(world.listed().len(), 6);
    let is_complete = |image: &Image| world.cluster.is_complete(&name(image)).unwrap();
    assert!(own.iter().all(is_complete));

    let pulled = restored.iter().find(|image| !is_complete(image)).unwrap();
    world.pull(pulled);
    wait::until(REPORTED_WITHIN, "the pulled image", || {
        Ok(is_complete(pulled).then_some(()))
    })
    .unwrap();
    world.runtime.block_on(world.source.stop());
    world.pull(pulled);
}

#[test]
#[ignore = "long: 20 s"]
fn blob_that_is_pulled_without_its_manifest_outlives_collections() {
    let mut world = World::start(Cluster::builder().nodes(1).short_timers());
    let [alone, removed] = [1, 2].map(|seed| {
        make("team/app")
            .tag(&seed.to_string())
            .random_layer(LAYER_BYTES, seed)
            .build()
    });
    world.source.push(&alone);
    let url = format!(
        "{}/v2/{HOST}/team/app/blobs/{}",
        world.cluster.proxy_url(),
        alone.largest_blob().0
    );
    http::get_bytes(&url).unwrap();
    let removed = world.pull_new(removed);
    world.cluster.wait_complete(&name(&removed)).unwrap();
    // A pull in the second before the collection would bring the image back.
    std::thread::sleep(Duration::from_secs(3));
    world.change("remove", &[&removed]);
    world.change("gc", &[]);
    let is_deleted = || Ok((world.stored_bytes() < 2 * LAYER_BYTES as u64).then_some(()));
    wait::until(DELETED_WITHIN, "the removed layer to be deleted", is_deleted).unwrap();
    std::thread::sleep(Duration::from_secs(10));
    world.runtime.block_on(world.source.stop());
    assert_eq!(http::get_bytes(&url).unwrap(), alone.largest_blob().1.to_vec());
}
