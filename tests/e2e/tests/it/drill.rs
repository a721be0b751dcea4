//! `kuik chaos` against `kuik up`.

use std::path::Path;
use std::process::Output;

use e2e::{http, is_store_mode, wait};
use proto::node_http::URGENCY_HEADER;
use serde_json::{Value, json};
use testkit::{Image, On, image};

use crate::faults::world::{RECOVERY_MAX, World, blob_url, manifest_url, name};
use crate::page::scene;

fn cached(world: &World) -> Image {
    let image = image("library/app").random_layer(300_000, 1).build();
    world.source.push(&image);
    cache(world, &image);
    image
}

/// Also waits for uploads to an object store, during which no drill begins.
fn cache(world: &World, image: &Image) {
    let store = || world.cluster.kuik(&["status"]).unwrap()["object_store"].take();
    let n_objects = store()["objects"]["count"].as_u64().unwrap_or(0) + image.blobs().len() as u64;
    world.cache(image);
    if is_store_mode() {
        let uploaded = || Ok(Some(store()).filter(|now| now["objects"]["count"] == n_objects && now["waiting"] == 0));
        wait::until(2 * RECOVERY_MAX, "the uploads", uploaded).unwrap();
    }
}

/// Runs `kuik chaos`, and returns its exit code, its output and its messages.
fn drill(world: &World, report: &Path, options: &[&str]) -> (i32, String, String) {
    let arguments = [&["chaos", "--report", report.to_str().unwrap()], options].concat();
    let Output { status, stdout, stderr } = world.cluster.kuik_output(&arguments).unwrap();
    let [output, messages] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    println!("{messages}{output}");
    (status.code().unwrap(), output, messages)
}

#[test]
#[ignore = "long: 60 s"]
fn drill_passes_and_explains_each_failed_pull_without_the_source() {
    let world = World::start(|cluster, _| cluster.restart(true));
    cached(&world);
    world.source.forget_requests();
    let file = world.cluster.data().with_file_name("drill.html");
    let (code, output, _) = drill(&world, &file, &["--yes", "--output=json"]);
    let report: Value = serde_json::from_str(&output).unwrap();
    assert_eq!((code, &report["verdict"]), (0, &json!("passed")));
    let all = |list: &str, field: &str| -> Vec<Value> {
        let entries = report[list].as_array().unwrap().iter();
        entries.map(|entry| entry[field].clone()).collect()
    };
    let faults = [
        "lose a follower",
        "lose the leader",
        "lose a majority",
        "lose all cache nodes",
        "restart proxies",
    ];
    assert_eq!(all("faults", "name"), faults);
    let failed: Vec<bool> = all("faults", "pulls")
        .iter()
        .map(|pulls| pulls["failed"] != 0)
        .collect();
    assert_eq!(failed[..3], [false; 3]);
    // On a busy machine, the processes may be back between two pulls of the probes, or within one.
    let causes = [failed[3].then_some("replicas_down"), failed[4].then_some("proxy_down")];
    let causes: Vec<&str> = causes.into_iter().flatten().collect();
    assert_eq!(all("failed_pulls", "cause"), causes);
    assert!(all("leaders", "name").contains(&Value::Null));
    assert_eq!(world.source.count(&On::blobs()), 0);
    assert!(
        std::fs::read_to_string(file)
            .unwrap()
            .contains("Passed: no image was lost")
    );
}

#[test]
#[ignore = "long: 30 s"]
fn drill_fails_and_stops_if_a_cache_node_does_not_come_back() {
    let world = World::start(|cluster, _| cluster.restart(true));
    cached(&world);
    for node in 0..3 {
        std::fs::write(world.cluster.data().join(format!("config/node-{node}.toml")), "broken").unwrap();
    }
    let file = world.cluster.data().with_file_name("drill.html");
    let (code, output, _) = drill(&world, &file, &["--yes", "--timeout=15s"]);
    assert_eq!(code, 3);
    assert!(output.contains("has not recovered from \"lose a follower\" within 15 s: node-"));
    assert!(!output.contains("lose the leader"));
}

#[test]
#[ignore = "long: 20 s"]
fn drill_pulls_no_signature_and_leaves_a_cache_node_if_real_pulls_need_one() {
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let app = cached(&world);
    let tag = format!("{}.sig", app.root().as_str().replace(':', "-"));
    let signature = image("library/app").tag(&tag).layer("signed").build();
    world.source.push(&signature);
    cache(&world, &signature);
    let listed = world.say(&["images"]);
    assert!(
        listed.contains("with signature") && !listed.contains(".sig"),
        "{listed}"
    );
    let file = world.cluster.data().with_file_name("drill.html");
    let plan =
        |world: &World, options: &[&str]| drill(world, &file, &[&["--dry-run", "--output=json"], options].concat()).1;
    let kills_all = |plan: &str| plan.contains("until a cache node is back");
    let usual = plan(&world, &[]);
    assert!(kills_all(&usual) && usual.contains(&name(&app)) && !usual.contains(".sig"));

    world.change_rule(&["freeze", &name(&app)]);
    let frozen = plan(&world, &[]);
    assert!(!kills_all(&frozen) && frozen.contains("a rule holds back"));
    assert!(kills_all(&plan(&world, &["--force"])));

    world.change_rule(&["unfreeze", &name(&app)]);
    world.stop_source();
    let knows_outage = || {
        world.assert_pulls(&app);
        Ok(plan(&world, &[]).contains("because its registry does").then_some(()))
    };
    wait::until(RECOVERY_MAX, "the outage in the plan", knows_outage).unwrap();
}

#[test]
#[ignore = "long: 20 s"]
fn drill_pulls_no_recalled_image_and_lets_no_pod_around_its_recall() {
    let world = World::start(|cluster, _| cluster.restart(true));
    let app = cached(&world);
    let bad = image("library/bad").layer("malware").build();
    world.source.push(&bad);
    cache(&world, &bad);
    world.say(&["recall", "--yes", "--reason", "malware", &name(&bad)]);
    let file = world.cluster.data().with_file_name("drill.html");

    let (_, careful, _) = drill(&world, &file, &["--dry-run", "--output=json"]);
    assert!(!careful.contains("until a cache node is back") && careful.contains("which is recalled"));
    let (_, forced, _) = drill(&world, &file, &["--dry-run", "--output=json", "--force"]);
    assert!(forced.contains("until a cache node is back"));
    assert!(forced.contains(&name(&app)) && !forced.contains("library/bad"));
}

#[test]
fn drill_changes_nothing_unless_it_is_safe_and_confirmed() {
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let file = world.cluster.data().with_file_name("drill.html");
    let refusal = |world: &World, options: &[&str], expected: (i32, &str)| {
        let (code, output, messages) = drill(world, &file, options);
        assert!(
            code == expected.0 && (output + &messages).contains(expected.1),
            "{code}, {expected:?}"
        );
    };
    refusal(&world, &["--yes"], (1, "pull one through it first"));
    cached(&world);
    refusal(
        &world,
        &["--yes", "--image=registry.test/other:1"],
        (1, "registry.test/other:1 is not a completely cached"),
    );
    refusal(&world, &["--yes", "--drain"], (2, "need Kubernetes"));
    refusal(&world, &[], (2, "add --yes"));
    refusal(&world, &["--dry-run"], (0, "lose all cache nodes"));
    refusal(
        &world,
        &["--dry-run", "--output=json"],
        (0, r#""name": "lose all cache nodes""#),
    );
    let other_drill = std::fs::File::open(world.cluster.data().join("config")).unwrap();
    other_drill.lock().unwrap();
    refusal(&world, &["--yes"], (1, "another drill is running"));
    drop(other_drill);
    let (code, _, messages) = drill(&world, &file.join("report.html"), &["--yes"]);
    assert!(code == 1 && messages.contains("choose another file with --report"));
    assert!(!file.exists() && !world.cluster.log_tail().contains("killed by"));

    // With an object store, one replica is enough.
    if is_store_mode() {
        return;
    }
    world.cluster.restart_with_copies(1).unwrap();
    refusal(&world, &["--yes"], (3, "start kuik up with --copies 3"));
    assert!(
        std::fs::read_to_string(&file)
            .unwrap()
            .contains("each blob has one replica")
    );
}

#[test]
fn probe_gets_only_what_is_cached_and_is_not_counted() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let (image, uncached) = (cached(&world), image("library/other").random_layer(1000, 2).build());
    world.source.push(&uncached);
    world.source.forget_requests();
    let status = |url: String| {
        let response = http::request("GET", &url, &[(URGENCY_HEADER, "probe")]).unwrap();
        let status = response.status;
        response.bytes().map_or(0, |_| status)
    };
    let statuses = |image: &Image| {
        let proxy = world.cluster.proxy_url();
        [
            manifest_url(proxy, image),
            blob_url(proxy, image, image.largest_blob().0),
        ]
        .map(status)
    };
    let saved = scene::saved(&world);
    std::thread::sleep(crate::faults::world::CHECK_EXPIRED);
    assert_eq!((statuses(&image), statuses(&uncached)), ([200; 2], [503; 2]));
    assert_eq!(scene::saved(&world), saved);
    world.cluster.kill(0).unwrap();
    assert_eq!(statuses(&image), [503; 2]);
    assert_eq!(world.source.count(&On::everything()), 0);
}
