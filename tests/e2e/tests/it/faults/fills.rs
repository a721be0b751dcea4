//! Tests that many clients request the same uncached blob while its source hangs or the fetching node crashes,
//! and that its replicas yield to them.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use e2e::http::request;
use e2e::wait;
use http::Method;
use meta::placement;
use testkit::{Fault, On, Stage, image};

use crate::faults::download::Download;
use crate::faults::world::{World, blob_url, name};

const CLIENTS: usize = 64;
const SILENCE: Duration = Duration::from_secs(20);
/// Attempts for a test that needs responsive nodes. An attempt does not count if a node was considered unresponsive.
const ATTEMPTS: usize = 3;
/// Maximum number of bytes in transit to the nodes when one crashes. The source sends them again.
const IN_TRANSIT_MAX: u64 = 500_000;

#[test]
#[ignore = "long: 30 s"]
fn one_get_per_blob_serves_64_clients_while_the_source_hangs_for_12_seconds() {
    assert!(
        (0..ATTEMPTS).any(|_| one_get_per_blob_serves_all()),
        "a node was unresponsive in each attempt"
    );
}

/// Returns whether the source received one GET per blob. More are only allowed if a node was considered unresponsive.
fn one_get_per_blob_serves_all() -> bool {
    // A cache node sends a second request after 15 s.
    const BEFORE_HEDGING: Duration = Duration::from_secs(12);
    let world = World::start(|cluster, _| cluster);
    let image = image("library/app")
        .random_layer(6_000_000, 1)
        .random_layer(7_000_000, 2)
        .build();
    let layers: Vec<_> = image
        .blobs()
        .iter()
        .filter(|(_, bytes)| bytes.len() > 1_000_000)
        .collect();
    let hangs_at = [Stage::Headers, Stage::Body { after_bytes: 2_000_000 }];
    for ((digest, _), stage) in layers.iter().zip(hangs_at) {
        world.source.fault(
            On::blob(digest).method(Method::GET),
            Fault::Pause(stage, BEFORE_HEDGING),
        );
    }
    world.source.push(&image);
    world.pull_manifest(&image);
    let n_unresponsive = world.cluster.n_unresponsive();
    let listeners = world.listeners();
    let image = &image;
    thread::scope(|scope| {
        for n in 0..CLIENTS {
            let (listener, (digest, _)) = (&listeners[n % listeners.len()], layers[n / listeners.len() % 2]);
            scope.spawn(move || Download::open(&blob_url(listener, image, digest), digest).finish());
        }
    });
    layers.iter().all(|(digest, bytes)| {
        let gets = world.source.count(&On::blob(digest).method(Method::GET));
        assert!(
            gets == 1 || world.cluster.n_unresponsive() > n_unresponsive,
            "{gets} GETs of {digest}"
        );
        assert!(gets > 1 || world.source.bytes_sent(digest) == bytes.len() as u64);
        gets == 1
    })
}

#[test]
fn the_end_of_a_cold_layer_does_not_wait_for_the_layer() {
    let world = World::start(|cluster, _| cluster);
    let image = image("library/app").random_layer(12_000_000, 1).build();
    let (digest, bytes) = image.largest_blob();
    // The source hangs after this much of a response: enough for a range, but not for the layer.
    let stage = Stage::Body { after_bytes: 1_000_000 };
    let on = On::blob(digest).method(Method::GET);
    let fault = world.source.fault(on, Fault::Hang(stage));
    world.source.push(&image);
    world.pull_manifest(&image);
    for listener in world.listeners() {
        let url = blob_url(&listener, &image, digest);
        for (range, expected) in [
            ("bytes=11900000-", 11_900_000..12_000_000),
            ("bytes=-1000", 11_999_000..12_000_000),
            ("bytes=6000000-6009999", 6_000_000..6_010_000),
        ] {
            let answer = request("GET", &url, &[("Range", range)]).unwrap();
            assert_eq!(answer.status, 206, "{range} of {listener}");
            assert!(answer.bytes().unwrap() == bytes[expected], "{range} of {listener}");
        }
    }
    fault.lift();
    world.cluster.wait_complete(&name(&image)).unwrap();
}

#[test]
fn parallel_range_requests_during_a_fill_return_the_layer() {
    const PARTS: usize = 8;
    let world = World::start(|cluster, _| cluster);
    let image = image("library/app").random_layer(PARTS * 1_000_000, 1).build();
    let (digest, bytes) = image.largest_blob();
    world.source.push(&image);
    world.source.limit_rate(Some(4_000_000));
    world.pull_manifest(&image);
    let url = blob_url(world.cluster.proxy_url(), &image, digest);
    // Like containerd, this requests everything after an offset and reads only its part.
    let read = |n: usize| {
        let range = format!("bytes={}-", n * 1_000_000);
        let mut answer = request("GET", &url, &[("Range", &range)]).unwrap();
        assert_eq!(answer.status, 206, "{range}");
        let mut part = vec![0; 1_000_000];
        answer.body.read_exact(&mut part).unwrap();
        part
    };
    let read = &read;
    let parts = thread::scope(|scope| {
        let reading: Vec<_> = (0..PARTS).map(|n| scope.spawn(move || read(n))).collect();
        reading
            .into_iter()
            .flat_map(|part| part.join().unwrap())
            .collect::<Vec<u8>>()
    });
    assert!(parts == *bytes);
}

#[test]
#[ignore = "long: 20 s"]
fn source_sends_less_than_5_percent_again_after_the_fetching_node_crashes() {
    const SIZE: u64 = 36_000_000;
    let world = World::start(|cluster, _| cluster.failover());
    let image = image("library/app").random_layer(SIZE as usize, 1).build();
    let (digest, _) = image.largest_blob();
    world.source.push(&image);
    world.source.refuse_parallel_ranges();
    world.source.limit_rate(Some(4_000_000));
    world.pull_manifest(&image);
    let url = blob_url(world.cluster.proxy_url(), &image, digest);
    thread::scope(|scope| {
        // Few enough for a busy machine: the copies of the other nodes yield to clients that do not keep up.
        for _ in 0..4 {
            scope.spawn(|| Download::open(&url, digest).finish());
        }
        let fetching = world.fetching_node(digest, SIZE / 3);
        world.wait_arrived(digest, IN_TRANSIT_MAX);
        world.cluster.kill(fetching).unwrap();
    });
    let sent = world.source.bytes_sent(digest);
    assert!(
        sent < SIZE / 100 * 105,
        "the source sent {sent} bytes of a blob of {SIZE}"
    );
}

#[test]
#[ignore = "long: 30 s"]
fn restarted_node_joins_a_fill_that_another_node_continued() {
    const SIZE: u64 = 72_000_000;
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let image = image("library/app").random_layer(SIZE as usize, 1).build();
    let (digest, _) = image.largest_blob();
    world.source.push(&image);
    world.source.refuse_parallel_ranges();
    world.source.limit_rate(Some(4_000_000));
    world.pull_manifest(&image);
    let url = blob_url(world.cluster.proxy_url(), &image, digest);
    let download = thread::spawn({
        let (url, digest) = (url.clone(), digest.clone());
        move || Download::open(&url, &digest).finish()
    });
    let fetching = world.fetching_node(digest, SIZE / 6);
    // At the full rate, the nodes of a busy machine never catch up.
    world.source.limit_rate(Some(500_000));
    world.wait_arrived(digest, IN_TRANSIT_MAX);
    world.cluster.kill(fetching).unwrap();
    world.cluster.wait_restarted(fetching).unwrap();
    world.source.limit_rate(Some(4_000_000));
    assert!(!download.is_finished(), "the fill ended before the node restarted");
    let node = &world.listeners()[fetching];
    let other = testkit::image("library/other").build();
    let refused = e2e::http::get(&blob_url(node, &other, digest)).unwrap();
    assert_eq!(refused.status, 404, "another repository's source does not have it");
    let own = blob_url(node, &image, digest);
    Download::open(&own, digest).finish();
    download.join().unwrap();
    let sent = world.source.bytes_sent(digest);
    assert!(
        sent < SIZE / 100 * 105,
        "the source sent {sent} bytes of a blob of {SIZE}"
    );
}

#[test]
#[ignore = "long: 15 s"]
fn replicas_yield_to_a_slow_client_unless_a_client_waits_for_them() {
    assert!(
        (0..ATTEMPTS).any(|_| replica_stays_behind_a_slow_client()),
        "the replicas overtook the client in each attempt"
    );
}

/// On a busy machine, the client may pause for so long that the replicas rightly continue.
fn replica_stays_behind_a_slow_client() -> bool {
    const LAYER_BYTES: u64 = 48 << 20;
    let world = World::start(|cluster, _| cluster);
    let image = image("library/app").random_layer(LAYER_BYTES as usize, 1).build();
    world.source.push(&image);
    world.source.limit_rate(Some(LAYER_BYTES / 3));
    world.source.refuse_parallel_ranges();
    let (digest, _) = image.largest_blob();
    let ranking = placement::rank(0..3, &placement::digest_key(digest));
    let [owner, asked, idle] = [0, 1, 2].map(|rank| ranking[rank] as usize);
    let open = |node: usize| Download::open(&blob_url(&world.listeners()[node], &image, digest), digest);
    let wait_stored = |node: usize| {
        let is_stored = || Ok(world.fill(digest, node).is_none().then_some(()));
        wait::until(SILENCE * 3, "the end of a fill", is_stored).unwrap();
    };
    let (mut slow, may_hurry) = (open(owner), AtomicBool::new(false));
    let stayed_behind = thread::scope(|scope| {
        scope.spawn(|| {
            while !may_hurry.load(Ordering::Relaxed) && slow.n_bytes < LAYER_BYTES - (1 << 20) {
                slow.read_past(slow.n_bytes + (128 << 10));
                thread::sleep(Duration::from_millis(50));
            }
        });
        wait_stored(owner);
        open(asked).finish();
        let stayed_behind = world.fill(digest, idle).is_some();
        may_hurry.store(true, Ordering::Relaxed);
        stayed_behind
    });
    let was_overtaken = slow.n_bytes < LAYER_BYTES - (1 << 20);
    slow.finish();
    wait_stored(idle);
    stayed_behind && was_overtaken && world.source.bytes_sent(digest) == LAYER_BYTES
}
