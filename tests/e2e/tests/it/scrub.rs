//! Files that change or vanish on the disks of running nodes: all are found and replaced, while clients pull.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use e2e::{Cluster, image, wait};
use oci::Digest;
use testkit::{FakeRegistry, Image, image as make};
use tokio::runtime::Runtime;

const HOST: &str = "registry.test";
/// Each node reads all its blobs in this time, the shortest that can be configured.
const SETTINGS: &str = "[storage]\nscrub_interval_seconds = 10\n";
const N_IMAGES: u64 = 6;
const N_LAYERS: u64 = 9;
const N_DELETED: usize = 10;
const N_FLIPPED: usize = 95;
/// Copies with a flipped byte whose checksums were changed to match.
const N_FORGED: usize = 5;
/// Two rounds, and some copies that are retried; long enough for debug builds on a busy machine.
const REPAIRED_WITHIN: Duration = Duration::from_secs(90);

/// One copy of a blob, on one node.
struct StoredCopy<'a> {
    node: usize,
    digest: &'a Digest,
}

impl StoredCopy<'_> {
    /// Calls `damage` with the file.
    fn damage(&self, cluster: &Cluster, damage: impl Fn(&Path)) {
        let files = cluster.stored_copies(self.node, self.digest.as_str()).unwrap();
        assert_eq!(files.len(), 1, "{} on node {}", self.digest, self.node);
        damage(&files[0]);
    }

    fn is_intact(&self, cluster: &Cluster) -> bool {
        let files = cluster
            .stored_copies(self.node, self.digest.as_str())
            .unwrap_or_default();
        let is_right = |file| fs::read(file).is_ok_and(|bytes| Digest::sha256(&bytes) == *self.digest);
        !files.is_empty() && files.iter().all(is_right)
    }
}

fn flip_a_byte(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    // Anywhere in the file, but the same place in each run.
    let at = usize::from(bytes[0]) * 7919 % bytes.len();
    bytes[at] ^= 0xff;
    fs::write(file, bytes).unwrap();
}

/// Flips a byte, and changes the checksum file to match: the checksum of the only chunk, and that of the file itself.
fn forge(file: &Path) {
    flip_a_byte(file);
    let sums_file = file.with_added_extension("sums");
    let mut sums = fs::read(&sums_file).unwrap();
    assert_eq!(sums.len(), 32, "one chunk");
    let of_chunk = crc32c(&fs::read(file).unwrap());
    sums[24..28].copy_from_slice(&of_chunk.to_le_bytes());
    let of_file = crc32c(&sums[..28]);
    sums[28..].copy_from_slice(&of_file.to_le_bytes());
    fs::write(sums_file, sums).unwrap();
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
    !bytes
        .iter()
        .fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

fn make_image(number: u64) -> Image {
    let layers = (0..N_LAYERS).fold(make("team/app").tag(&number.to_string()), |image, layer| {
        // The first layer has several chunks.
        let bytes = if layer == 0 { 2_500_000 } else { 20_000 * layer as usize };
        image.random_layer(bytes, number * N_LAYERS + layer)
    });
    layers.build()
}

fn name(image: &Image) -> String {
    format!("{HOST}/{}:{}", image.repository(), image.tag())
}

/// Starts a cluster that has cached these images completely, and stops the source.
fn cluster_with(images: &[&Image]) -> Cluster {
    let runtime = Runtime::new().unwrap();
    let mut source = runtime.block_on(FakeRegistry::start());
    images.iter().for_each(|image| source.push(image));
    let builder = Cluster::builder()
        .failover()
        .with_copies()
        .copies(3)
        .upstream(HOST, &source.url());
    let cluster = builder.settings(SETTINGS).start().unwrap();
    for image in images {
        image::digests(cluster.proxy_url(), &name(image)).unwrap();
        cluster.wait_complete(&name(image)).unwrap();
    }
    cluster.wait_copies_made().unwrap();
    runtime.block_on(source.stop());
    cluster
}

#[test]
#[ignore = "long: 20 s"]
fn corrupt_and_deleted_files_are_replaced_while_clients_pull() {
    damage_and_wait(true);
}

#[test]
#[ignore = "long: 30 s"]
fn corrupt_and_deleted_files_are_all_found_without_a_pull() {
    damage_and_wait(false);
}

#[test]
fn corrupt_last_copy_is_fetched_from_the_source_again() {
    let (runtime, image) = (Runtime::new().unwrap(), make_image(0));
    let source = runtime.block_on(FakeRegistry::start());
    source.push(&image);
    let builder = Cluster::builder().with_copies().nodes(1).upstream(HOST, &source.url());
    let cluster = builder.settings(SETTINGS).start().unwrap();
    image::digests(cluster.proxy_url(), &name(&image)).unwrap();
    cluster.wait_complete(&name(&image)).unwrap();
    let digest = image.blobs().keys().next().unwrap();
    let copy = StoredCopy { node: 0, digest };
    copy.damage(&cluster, flip_a_byte);
    wait::until(REPAIRED_WITHIN, "the copy to be repaired", || {
        Ok(copy.is_intact(&cluster).then_some(()))
    })
    .unwrap();
}

fn damage_and_wait(has_clients: bool) {
    let images: Vec<Image> = (0..N_IMAGES).map(make_image).collect();
    // Until the check finds them, clients get the wrong bytes of forged copies, and reject them by their digest.
    let forged_image = (0..N_FORGED as u64).fold(make("team/forged"), |image, layer| {
        image.random_layer(50_000, 1_000 + layer)
    });
    let forged_image = forged_image.build();
    let all: Vec<&Image> = images.iter().chain([&forged_image]).collect();
    let cluster = cluster_with(&all);

    // Two of three copies of each blob, so that a node that repairs its own often meets another bad one.
    let blobs = images.iter().flat_map(|image| image.blobs().keys()).enumerate();
    let copies = blobs.flat_map(|(i, digest)| [i, i + 1].map(|node| StoredCopy { node: node % 3, digest }));
    let damaged: Vec<StoredCopy> = copies.take(N_DELETED + N_FLIPPED).collect();
    assert_eq!(damaged.len(), N_DELETED + N_FLIPPED);
    let forged = forged_image.blobs().keys().take(N_FORGED).enumerate();
    let forged: Vec<StoredCopy> = forged.map(|(i, digest)| StoredCopy { node: i % 3, digest }).collect();
    // Otherwise the first ones would be found while the others are changed.
    (0..3).for_each(|node| cluster.pause(node).unwrap());
    for (i, copy) in damaged.iter().enumerate() {
        // Spread over the images.
        if i % 10 == 0 && i / 10 < N_DELETED {
            copy.damage(&cluster, |file| fs::remove_file(file).unwrap());
        } else {
            copy.damage(&cluster, flip_a_byte);
        }
    }
    forged.iter().for_each(|copy| copy.damage(&cluster, forge));
    (0..3).for_each(|node| cluster.resume(node).unwrap());

    let is_repaired = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for image in images.iter().cycle().take_while(|_| has_clients) {
                // Checks every byte.
                image::digests(cluster.proxy_url(), &name(image)).unwrap();
                if is_repaired.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        let repaired = wait::until(REPAIRED_WITHIN, "all copies to be repaired", || {
            let n_bad = damaged.iter().chain(&forged).filter(|copy| !copy.is_intact(&cluster));
            Ok((n_bad.count() == 0).then_some(()))
        });
        is_repaired.store(true, Ordering::Relaxed);
        repaired.unwrap();
    });

    cluster.wait_copies_made().unwrap();
    for image in all {
        image::digests(cluster.proxy_url(), &name(image)).unwrap();
    }
    let n_found = |node| cluster.node_status(node).unwrap().scrub.unwrap().bad_copies;
    wait::until(REPAIRED_WITHIN, "the nodes to report all of them", || {
        let n_found: u64 = (0..3).map(n_found).sum();
        Ok((n_found == (damaged.len() + forged.len()) as u64).then_some(()))
    })
    .unwrap();
    let text = String::from_utf8(cluster.kuik_text(&["status"]).unwrap()).unwrap();
    assert!(text.contains("blobs were corrupt or missing"), "{text}");
}
