//! Tests of many clients that read slowly.

use std::io::Read;
use std::time::Duration;

use e2e::{http, resident_bytes};
use testkit::{Image, image};

use crate::faults::world::{HOST, World, blob_url};

const CLIENTS: usize = 64;
/// Each client reads this much in small steps, so that the buffers on the way have grown when it stalls.
const READ_BYTES: usize = 2 << 20;
const STEP_BYTES: usize = 256 << 10;
/// A chunk for each client would be twice as much.
const GROWTH_BYTES_MAX: u64 = 32 << 20;

#[test]
#[ignore = "long: 10 s"]
fn slow_clients_get_the_right_bytes_and_take_little_memory() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let image = image("library/large").random_layer(32 << 20, 1).build();
    world.source.push(&image);
    world.cache(&image);
    let pids = [world.cluster.nodes()[0].pid, world.cluster.proxy().pid];
    read_slowly(&world, &image, &pids);
}

#[test]
#[ignore = "long: 10 s"]
fn slow_clients_take_little_memory_if_the_proxy_falls_back_to_the_source() {
    // The blobs of a source with mirrors take the longest way through the proxy.
    let mirrors = |source: &str| format!("[upstream.hosts.'{HOST}']\nmirrors = ['{source}/mirror']\n");
    let world = World::start(|cluster, source| cluster.nodes(1).settings(&mirrors(source)));
    let image = image("library/large").random_layer(32 << 20, 1).build();
    world.source.push(&image);
    world.cluster.kill(0).unwrap();
    world.assert_pulls(&image);
    read_slowly(&world, &image, &[world.cluster.proxy().pid]);
}

/// Checks the bytes of the clients, and the memory of these processes.
fn read_slowly(world: &World, image: &Image, pids: &[Option<u32>]) {
    let (digest, layer) = image.largest_blob();
    let url = blob_url(world.cluster.proxy_url(), image, digest);
    let memory = || -> Vec<u64> { pids.iter().map(|pid| resident_bytes(pid.unwrap()).unwrap()).collect() };
    let before = memory();

    let mut clients: Vec<_> = (0..CLIENTS).map(|_| http::get(&url).unwrap()).collect();
    let mut step = vec![0; STEP_BYTES];
    for expected in layer[..READ_BYTES].chunks(STEP_BYTES) {
        for client in &mut clients {
            client.body.read_exact(&mut step).unwrap();
            assert!(step == expected);
        }
    }
    for (before, now) in before.into_iter().zip(memory()) {
        assert!(now < before + GROWTH_BYTES_MAX, "from {before} to {now} bytes");
    }
    assert!(clients.pop().unwrap().bytes().unwrap() == layer[READ_BYTES..]);
}

#[test]
#[ignore = "long: 80 s"]
fn client_that_pauses_for_longer_than_a_cache_node_waits_gets_its_blob() {
    let mut world = World::start(|cluster, _| cluster.nodes(1));
    let image = image("library/large").random_layer(64 << 20, 1).build();
    world.source.push(&image);
    world.cache(&image);
    world.stop_source();
    let (digest, layer) = image.largest_blob();

    let response = http::get(&blob_url(world.cluster.proxy_url(), &image, digest)).unwrap();
    std::thread::sleep(Duration::from_secs(75));

    assert!(response.bytes().unwrap() == layer[..]);
}
