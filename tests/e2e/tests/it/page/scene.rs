//! A cluster with a small history, on which the page and the terminal have something to show.

use std::time::Duration;

use e2e::{ClusterBuilder, wait};
use proto::traffic::TrafficReport;
use serde_json::Value;
use testkit::{Fault, Image, On, image};

use crate::faults::world::{World, name};

/// The images of the scene.
pub(crate) const NGINX: &str = "registry.test/library/nginx:1";
pub(crate) const REDIS: &str = "registry.test/library/redis:7";
pub(crate) const BROKEN: &str = "registry.test/team/app:7";

const DEADLINE: Duration = Duration::from_secs(60);

/// Returns an image of `registry.test` with one layer of this many MiB.
pub(crate) fn sized(full_name: &str, mebibytes: usize, seed: u64) -> Image {
    let (repository, tag) = full_name.split_once('/').unwrap().1.split_once(':').unwrap();
    image(repository).tag(tag).random_layer(mebibytes << 20, seed).build()
}

/// Starts a cluster that has served nginx three times and redis once. Its registry reports a rate limit, and fails for
/// the layer of a third image.
pub(crate) fn start(configure: impl FnOnce(ClusterBuilder) -> ClusterBuilder) -> World {
    let world = World::start(|builder, _| configure(builder));
    let limit = [
        ("ratelimit-limit", "100;w=21600"),
        ("ratelimit-remaining", "34;w=21600"),
    ];
    let limit = limit.map(|(header, value)| (header, value.to_owned()));
    world.source.fault(On::manifests(), Fault::SetHeaders(limit.to_vec()));
    let [nginx, redis, broken] = [sized(NGINX, 2, 1), sized(REDIS, 1, 2), sized(BROKEN, 3, 3)];
    [&nginx, &redis, &broken]
        .iter()
        .for_each(|image| world.source.push(image));
    world.cache(&nginx);
    world.cache(&redis);
    (0..2).for_each(|_| world.assert_pulls(&nginx));
    world
        .source
        .fault(On::blob(broken.largest_blob().0), Fault::Status(500));
    world.pull_manifest(&broken);
    wait_listed(&world, &name(&broken), |row| row["outlook"] == "fails");
    world
}

/// Waits until `kuik images` has a row for an image that `is_expected`.
pub(crate) fn wait_listed(world: &World, image: &str, is_expected: impl Fn(&Value) -> bool) {
    let listed = || Ok(is_expected(&world.cluster.kuik(&["images", image])?["images"][0]).then_some(()));
    wait::until(DEADLINE, image, listed).unwrap();
}

/// Deletes an image that was removed.
pub(crate) fn collect(world: &World, image: &str) {
    println!(
        "{}",
        String::from_utf8(world.cluster.kuik_text(&["gc"]).unwrap()).unwrap()
    );
    wait_listed(world, image, Value::is_null);
}

/// Returns the bytes that the nodes have counted as saved: 4 MiB, or less if a busy node could not tell.
pub(crate) fn saved(world: &World) -> String {
    let of_node = |node: &e2e::NodeStatus| {
        let report = e2e::http::get_bytes(&format!("{}/traffic", node.admin)).unwrap();
        let steps = serde_json::from_slice::<TrafficReport>(&report).unwrap().steps;
        steps.iter().map(|step| step.traffic.saved_bytes).sum::<u64>()
    };
    proto::units::size(world.cluster.nodes().iter().map(of_node).sum())
}
