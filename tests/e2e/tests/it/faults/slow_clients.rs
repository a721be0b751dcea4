//! Tests of many clients that read slowly.

use std::io::Read;

use e2e::{http, resident_bytes};
use testkit::image;

use crate::faults::world::{World, blob_url};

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
    let (digest, layer) = image.largest_blob();
    let url = blob_url(world.cluster.proxy_url(), &image, digest);
    let pids = [world.cluster.nodes()[0].pid, world.cluster.proxy().pid];
    let memory = || pids.map(|pid| resident_bytes(pid.unwrap()).unwrap());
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
