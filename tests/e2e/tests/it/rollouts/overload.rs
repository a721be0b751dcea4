//! More first pulls than a cache can download at once, and many pulls from a registry that fails.

use std::thread;

use e2e::rollout::ImagePull;
use e2e::{http, wait};
use oci::Digest;
use testkit::{Fault, On, Stage};

use super::*;

#[test]
fn downloads_beyond_the_budget_wait_and_cached_pulls_do_not() {
    let world = World::with_settings(1, "fill.in_flight_max = 8");
    let worker = Worker::start(world.settings(0, None)).unwrap();
    worker.pull_of(&world.image).run().unwrap();
    let image = |n: u64| {
        testkit::image(&format!("new/app-{n}"))
            .random_layer(200_000, 100 + n)
            .build()
    };
    let images: Vec<Image> = (0..20).map(image).collect();
    images.iter().for_each(|image| world.source.push(image));
    let stall = world.source.fault(On::blobs(), Fault::Hang(Stage::Headers));
    let pulls = thread::scope(|scope| {
        let pulls = scope.spawn(|| ImagePull::run_all(images.iter().map(|image| worker.pull_of(image))));
        let is_queued = || Ok((world.cache.status(0)?.load.unwrap().queued_fills >= 12).then_some(()));
        let cached = wait::until(SOON, "a queue", is_queued).and_then(|()| worker.pull_of(&world.image).run());
        stall.lift();
        cached.unwrap();
        pulls.join().unwrap()
    });
    assert!(pulls.iter().all(Result::is_ok), "{pulls:?}");
    assert_eq!(received(std::slice::from_ref(&worker), "upstream"), 0);
    assert_eq!(worker.n_nodes_down().unwrap(), 0);
}

#[test]
#[ignore = "long: 20 s"]
fn registry_that_keeps_failing_gets_few_requests_for_each_pull() {
    let world = World::start(3);
    let worker = Worker::start(world.settings(0, None)).unwrap();
    let base = worker.pull_of(&world.image).base;
    let failure = world.source.fault(On::blobs(), Fault::Status(503));
    let pull = |n: u8| {
        let url = format!("{base}/library/app/blobs/{}", Digest::sha256(&[n]));
        assert_eq!(http::get(&url).unwrap().status, 503);
    };
    (0..50).for_each(pull);
    let n_before = failure.hits();
    (50..60).for_each(pull);
    // Each of the four processes asks about once. With all their retries, a pull makes 50 requests or more.
    assert!(
        failure.hits() - n_before <= 12 * 10,
        "{} requests",
        failure.hits() - n_before
    );
    failure.lift();
    worker.pull_of(&world.image).run().unwrap();
}
