//! Tests of corrupt copies and of a disk whose reads hang.

use std::io::Read;
use std::thread;
use std::time::Duration;

use e2e::{http, image, wait};
use oci::Digest;
use testkit::image as make;

use crate::faults::download::Download;
use crate::faults::world::{HOST, World, blob_url, digests, name};

/// Timeout for the repair of a corrupt copy, which is fetched again from another node in the background.
const REPAIRED_WITHIN: Duration = Duration::from_secs(60);
const SIZE: usize = 5_000_000;
/// After this time, requests to a node on this machine have reached its disk.
const READS_BEGUN: Duration = Duration::from_millis(500);

#[test]
fn corrupt_blob_never_reaches_a_client_and_is_repaired_from_another_node() {
    let mut world = World::start(|cluster, _| cluster.copies(3));
    let image = make("library/app").random_layer(SIZE, 1).build();
    let (digest, bytes) = image.largest_blob();
    world.source.push(&image);
    world.cache(&image);
    world.cluster.wait_copies_made().unwrap();
    world.stop_source();
    for (node, status) in world.cluster.nodes().iter().enumerate() {
        let url = blob_url(&status.url, &image, digest);
        assert_eq!(
            world.cluster.flip_stored_bit(node, digest.as_str()).unwrap(),
            1,
            "copies on node {node}"
        );
        // The flipped bit is in the middle, so this range contains it.
        let range = [("Range", format!("bytes={}-{}", SIZE / 2 - 10, SIZE / 2 + 9))];
        let headers = range.each_ref().map(|(name, value)| (*name, value.as_str()));
        let mut answer = http::request("GET", &url, &headers).unwrap();
        assert_eq!(answer.status, 206, "node {node}");
        let mut part = Vec::new();
        answer.body.read_to_end(&mut part).unwrap();
        assert_eq!(part, bytes[SIZE / 2 - 10..SIZE / 2 + 10], "a range of node {node}");
        Download::open(&url, digest).finish();
        wait::until(REPAIRED_WITHIN, "the copy to be repaired", || {
            let copies = world.cluster.stored_copies(node, digest.as_str())?;
            let good =
                |path: &std::path::PathBuf| std::fs::read(path).is_ok_and(|found| Digest::sha256(&found) == *digest);
            Ok((copies.len() == 1 && copies.iter().all(good)).then_some(()))
        })
        .unwrap();
    }
    world.assert_pulls(&image);
}

#[test]
#[ignore = "needs root"]
fn pulls_work_and_the_liveness_probe_passes_while_disk_reads_hang() {
    let mut world = World::start(|cluster, _| cluster.copies(3));
    let image = make("library/app").random_layer(SIZE, 1).build();
    world.source.push(&image);
    world.cache(&image);
    world.cluster.wait_copies_made().unwrap();
    let hung = restart_and_hang_reads(&mut world, &image);
    world.assert_pulls(&image);
    drop(hung);
    let pulled = image::digests(&world.cluster.nodes()[1].url, &name(&image)).unwrap();
    assert_eq!(pulled, digests(&image), "after the disk works again");
}

/// Makes the reads of node 1 hang after a restart, when little of its state is in memory, and checks its responses.
fn restart_and_hang_reads(world: &mut World, image: &testkit::Image) -> e2e::Process {
    world.cluster.restart().unwrap();
    let hung = world.cluster.hang_reads(1).unwrap();
    let node = &world.cluster.nodes()[1];
    // The scans after a start load the tags into memory, but not the bytes of manifests.
    let manifest = format!(
        "{}/v2/{HOST}/{}/manifests/{}",
        node.url,
        image.repository(),
        image.root()
    );
    thread::scope(|scope| {
        // More requests than a node has worker threads.
        let readers: Vec<_> = (0..16).map(|_| scope.spawn(|| http::get(&manifest))).collect();
        thread::sleep(READS_BEGUN);
        let all_wait = !readers.iter().any(|reader| reader.is_finished());
        assert_eq!(http::get(&format!("{}/livez", node.admin)).unwrap().status, 200);
        let statuses: Vec<_> = readers
            .into_iter()
            .map(|reader| reader.join().unwrap().unwrap().status)
            .collect();
        assert!(all_wait, "a request did not wait for the disk: {statuses:?}");
        assert_eq!(statuses, [500; 16], "a response without the state");
        hung
    })
}
