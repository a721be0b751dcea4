//! Many blobs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use e2e::{stored_blobs, wait};
use testkit::{Image, image as make};
use tokio::time::Instant;

use crate::object_store::world::{PREFIX, World, name};

const N_IMAGES: u64 = 100;
/// With its configuration, an image has a hundred blobs.
const N_LAYERS: u64 = 99;
const N_BLOBS: u64 = N_IMAGES * (N_LAYERS + 1);
const MOVE_DEADLINE: Duration = Duration::from_secs(1800);

fn image(number: u64) -> Image {
    let seeds = number * N_LAYERS..(number + 1) * N_LAYERS;
    let image = make("team/app").tag(&number.to_string());
    seeds.fold(image, |image, seed| image.random_layer(4096, seed)).build()
}

/// Moves the blobs, and waits until so many are in the store. Images are pulled meanwhile.
fn move_during_pulls(world: &World, images: &[Image], to: &str, n_objects: u64) {
    let (is_moved, began_at) = (AtomicBool::new(false), Instant::now());
    world.kuik(&["blobs", "move", "--to", to]);
    std::thread::scope(|scope| {
        let pulls = scope.spawn(|| {
            let pulled = images.iter().cycle().take_while(|_| !is_moved.load(Ordering::Relaxed));
            pulled.map(|image| world.pull(image)).count()
        });
        let moved = wait::until(MOVE_DEADLINE, "the move", || {
            std::thread::sleep(Duration::from_secs(1));
            let status = world.cluster.kuik(&["status"])?;
            Ok((status["object_store"]["objects"]["count"] == n_objects).then_some(()))
        });
        is_moved.store(true, Ordering::Relaxed);
        let n_pulls = pulls.join().unwrap();
        moved.unwrap();
        eprintln!("moved to {to} in {:.0?}, during {n_pulls} pulls", began_at.elapsed());
    });
}

#[test]
#[ignore = "long: 720 s, needs an object store"]
fn ten_thousand_blobs_move_to_the_store_and_back_during_pulls() {
    let world =
        World::start_with(|cluster, store| cluster.settings(&format!("{}home = \"nodes\"\n", store.settings(PREFIX))));
    let mut world = world;
    let images: Vec<Image> = (0..N_IMAGES).map(image).collect();
    for image in &images {
        world.source.push(image);
        world.pull(image);
    }
    for image in &images {
        world.cluster.wait_complete(&name(image)).unwrap();
    }
    world.stop_source();

    move_during_pulls(&world, &images, "store", N_BLOBS);
    world.delete_copies();
    move_during_pulls(&world, &images, "nodes", 0);

    for node in world.cluster.nodes() {
        assert_eq!(stored_blobs(&node.data).unwrap().len() as u64, N_BLOBS);
    }
    images.iter().for_each(|image| world.pull(image));
}
