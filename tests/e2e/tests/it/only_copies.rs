//! The cache says when it has the only copy of an image, and does not say so in a mere outage.

use std::thread::sleep;
use std::time::Duration;

use e2e::{image::fetch_manifest_and_blobs, wait};
use serde_json::{Value, json};
use testkit::{Fault, Image, On, Stage, image};

use crate::faults::world::{CHECK_EXPIRED, RECOVERY_MAX, World, name};

fn cached(world: &World, repository: &str, seed: u64) -> Image {
    let image = image(repository).random_layer(10_000, seed).build();
    world.source.push(&image);
    world.cache(&image);
    image
}

/// Waits until `kuik images` lists exactly these repositories as only copies, each with its reason.
fn wait_only_copies(world: &World, expected: &Value) {
    let listed = || {
        let list = world.cluster.kuik(&["images", "--only", "only-copy"])?;
        let rows = ["images", "by_digest"]
            .iter()
            .filter_map(|key| list[key].as_array())
            .flatten();
        let reason = |row: &Value| {
            (
                row["repository"].as_str().unwrap()["registry.test/".len()..].to_owned(),
                row["only_copy"]["reason"].clone(),
            )
        };
        let found = Value::Object(rows.map(reason).collect());
        anyhow::ensure!(found == *expected, "{found}");
        Ok(Some(()))
    };
    wait::until(RECOVERY_MAX, "the only copies", listed).unwrap();
}

/// Returns the exit code and the output of `kuik check`.
fn check(world: &World) -> (i32, String) {
    let output = world.cluster.kuik_output(&["check"]).unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn pull_and_check_report_lost_images_but_no_outage() {
    let mut world = World::start(|cluster, _| cluster);
    let [doomed, locked, moving] =
        [("doomed", 1), ("locked", 2), ("moving", 3)].map(|(name, seed)| cached(&world, name, seed));
    let exact = image("exact").random_layer(10_000, 4).build();
    world.source.push(&exact);
    fetch_manifest_and_blobs(world.cluster.proxy_url(), "registry.test/exact", exact.root().as_str()).unwrap();
    let all_available = || Ok((check(&world) == (0, "checked 4 images: 4 available\n".to_owned())).then_some(()));
    wait::until(RECOVERY_MAX, "all images", all_available).unwrap();

    // An ingress that has lost its backend.
    let outage = world.source.fault(On::everything(), Fault::Status(404));
    sleep(CHECK_EXPIRED);
    world.assert_pulls(&doomed);
    assert_eq!(check(&world).0, 4);
    wait_only_copies(&world, &json!({}));
    outage.lift();

    world.source.remove("doomed");
    sleep(CHECK_EXPIRED);
    world.assert_pulls(&doomed);
    wait_only_copies(&world, &json!({"doomed": "gone"}));
    assert!(
        world
            .say(&["explain", &name(&doomed)])
            .contains("ONLY COPY: its source registry no longer has it")
    );

    world.source.remove("exact");
    world.source.fault(
        On::manifests().repository(locked.repository().as_str()),
        Fault::Status(403),
    );
    world.source.push(&image("moving").random_layer(10_000, 5).build());
    world.source.forget_requests();
    let (code, text) = check(&world);
    assert!(
        code == 3 && text.ends_with("checked 4 images: 1 moved, 2 gone, 1 refused\n"),
        "{code} {text}"
    );
    let lost = json!({"doomed": "gone", "exact": "gone", "locked": "refused"});
    wait_only_copies(&world, &lost);
    let downloads = On::blobs().method(::http::Method::GET);
    assert_eq!(world.source.count(&downloads), 0, "a check fetches nothing");
    let history = world.cluster.kuik(&["history", &name(&moving)]).unwrap();
    assert_eq!(history["versions"][0]["digest"], moving.root().as_str());

    world.stop_source();
    sleep(CHECK_EXPIRED);
    let (code, text) = check(&world);
    assert!(code == 4 && text.contains("4 without an answer"), "{code} {text}");
    wait_only_copies(&world, &lost);

    world.restart_source();
    world.source.lift_all();
    world.source.push(&doomed);
    world.fresh_answer(&doomed);
    wait_only_copies(&world, &json!({"exact": "gone", "locked": "refused"}));
}

#[test]
fn check_respects_a_long_pause_that_a_registry_asks_for() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    cached(&world, "limited", 1);
    world.source.fault(
        On::manifests(),
        Fault::StatusWith(429, vec![("retry-after", "600".to_owned())]),
    );
    sleep(CHECK_EXPIRED);
    assert_eq!(check(&world).0, 4);
    world.source.forget_requests();
    sleep(CHECK_EXPIRED);
    let (code, text) = check(&world);
    assert!(code == 4 && text.contains("limits the rate"), "{text}");
    assert_eq!(world.source.count(&On::everything()), 0);
}

#[test]
fn check_of_many_platforms_at_a_distant_registry_has_no_timeout_as_a_whole() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let add =
        |image: testkit::ImageBuilder, number| image.platform(&format!("linux/cpu{number}")).random_layer(100, number);
    let image = (0..16).fold(image("distant"), add).build();
    world.source.push(&image);
    world.cache(&image);
    world
        .source
        .fault(On::everything(), Fault::Pause(Stage::Headers, Duration::from_secs(1)));
    assert_eq!(check(&world), (0, "checked 1 image: 1 available\n".to_owned()));
}

#[test]
fn tag_that_has_moved_is_lost_only_if_its_registry_has_neither_build_whole() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let [old, new] = [1, 2].map(|seed| image("moving").random_layer(1000, seed).index().build());
    world.source.push(&old);
    world.cache(&old);
    world.source.push(&new);
    sleep(CHECK_EXPIRED);
    let damage = |image: &Image| world.source.fault(On::blob(image.largest_blob().0), Fault::Status(404));
    for damaged in [&old, &new] {
        let fault = damage(damaged);
        assert_eq!(check(&world).0, 0);
        fault.lift();
    }
    let _faults = [&old, &new].map(damage);
    assert_eq!(check(&world).0, 3);
}

#[test]
fn tag_that_has_moved_to_a_build_without_the_cached_platform_is_lost_with_its_old_build() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let build = |platform| image("moving").platform(platform).random_layer(1000, 1).index().build();
    let old = build("linux/amd64");
    world.source.push(&old);
    world.cache(&old);
    world.source.push(&build("linux/s390x"));
    sleep(CHECK_EXPIRED);
    let _fault = world.source.fault(On::blob(old.largest_blob().0), Fault::Status(404));
    assert_eq!(check(&world).0, 3);
}

#[test]
fn interval_finds_a_lost_image_without_a_pull() {
    let world = World::start(|cluster, _| cluster.nodes(1).settings("[freshness]\ncheck_interval = \"2s\"\n"));
    cached(&world, "doomed", 1);
    world.source.remove("doomed");
    wait_only_copies(&world, &json!({"doomed": "gone"}));
}
