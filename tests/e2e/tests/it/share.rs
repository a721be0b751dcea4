//! The shared port of `kuik up`, and `--admin`.

mod certificate;
mod children;

use std::process::Command;
use std::time::Duration;

use e2e::image::digests as pulled;
use e2e::{Cluster, ClusterBuilder, http, wait};
use testkit::{Fault, Image, On, Stage, free_port, image};

use crate::archives::{app, assert_has, assert_serves, expect};
use crate::faults::world::{HOST, RECOVERY_MAX, World, blob_url, digests, manifest_url, name};

pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// The account `ci` with [`TOKEN`].
pub(crate) const LOGIN: &str = "Basic Y2k6MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
pub(crate) const OPEN: &str = "anonymous = true";

/// Returns the URL of a new shared port, and its settings, which end with `more`.
pub(crate) fn port(more: &str) -> (String, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let settings = format!("[share]\nlisten = '{address}'\nregistries = ['{HOST}']\nplain_http = true\n{more}\n");
    (format!("http://{address}"), settings)
}

fn shared(more: &str) -> (World, String) {
    let (url, settings) = port(more);
    (
        World::start(|cluster, _| cluster.nodes(1).with_copies().settings(&settings)),
        url,
    )
}

fn publish(world: &World, seed: u64) -> Image {
    let image = app(&seed.to_string(), seed);
    world.source.push(&image);
    image
}

#[test]
fn refusals_name_their_reason_and_reach_no_source_and_no_log() {
    let accounts = tempfile::tempdir().unwrap();
    std::fs::write(accounts.path().join("ci"), TOKEN).unwrap();
    let (url, settings) = port(&format!("accounts_dir = {:?}", accounts.path()));
    let world = World::start(|cluster, source| {
        let cluster = cluster.upstream("other.test", source).upstream("docker.io", source);
        cluster.nodes(1).settings(&settings).variable("KUIK_LOG", "debug")
    });
    publish(&world, 1);
    let (listed, wrong) = (format!("{HOST}/app/manifests/1"), LOGIN.replace("MDEy", "MDAw"));
    for (method, path, login, status, text) in [
        ("GET", "", None, 401, "log in"),
        ("GET", &listed, None, 401, "log in"),
        ("GET", &listed, Some(&*wrong), 401, "its token is wrong"),
        (
            "GET",
            "other.test/app/manifests/1",
            Some(LOGIN),
            403,
            "does not share other.test",
        ),
        (
            "GET",
            "app/tags/list?ns=other.test",
            Some(LOGIN),
            403,
            "does not share other.test",
        ),
        ("GET", "app/manifests/1", Some(LOGIN), 403, "does not share docker.io"),
        ("GET", "_catalog", Some(LOGIN), 404, ""),
        ("PUT", &listed, Some(LOGIN), 405, "no pushes"),
        ("GET", &listed, Some(LOGIN), 200, "layers"),
    ] {
        assert_eq!(world.source.count(&On::everything()), 0);
        let headers = Vec::from_iter(login.map(|login| ("Authorization", login)));
        let response = http::request(method, &format!("{url}/v2/{path}"), &headers).unwrap();
        assert_eq!(
            (response.status, response.header("www-authenticate").is_some()),
            (status, status == 401),
            "{path}"
        );
        assert_has(&String::from_utf8(response.bytes().unwrap()).unwrap(), text);
    }
    let search = Command::new("grep")
        .args(["-r", "-e", &TOKEN[4..], "-e", &LOGIN[16..]])
        .arg(world.cluster.data().join("log"))
        .output();
    assert_eq!(search.unwrap().status.code(), Some(1));
}

#[test]
#[ignore = "long: 10 s"]
fn full_port_leaves_the_proxy_alone() {
    let (world, url) = shared(&format!("{OPEN}\nconnections_max = 1\nbytes_per_second = 1000000"));
    let large = image("large").random_layer(30_000_000, 1).build();
    world.source.push(&large);
    world.cache(&large);
    let layer = format!("{url}/v2/{HOST}/large/blobs/{}", large.largest_blob().0);
    let began_at = tokio::time::Instant::now();
    let mut slow = http::get(&layer).unwrap();
    std::io::Read::read_exact(&mut slow.body, &mut vec![0; 2_000_000]).unwrap();
    assert!(began_at.elapsed() > Duration::from_secs(1), "the rate has no limit");

    assert!(http::get_bytes(&manifest_url(&url, &large)).is_err());
    world.source.forget_requests();
    world.assert_pulls(&large);
    assert_eq!(world.source.count(&On::blobs()), 0);
}

#[test]
fn body_continues_after_a_corrupt_replica() {
    let (world, url) = shared(OPEN);
    let image = image("app").random_layer(5_000_000, 1).build();
    world.source.push(&image);
    world.cache(&image);
    let (digest, layer) = image.largest_blob();
    for path in world.cluster.stored_copies(0, digest.as_str()).unwrap() {
        e2e::flip_bit(&path, |_| 4_000_000).unwrap();
    }

    assert!(http::get_bytes(&blob_url(&url, &image, digest)).unwrap() == *layer);
    assert_eq!(world.source.count(&On::blob(digest)), 2);
}

#[test]
#[ignore = "long: 15 s"]
fn stuck_client_of_a_blob_that_is_not_stored_delays_nobody_and_gets_all_bytes() {
    let (url, settings) = port(OPEN);
    let world = World::start(|cluster, _| {
        cluster
            .nodes(1)
            .with_copies()
            .settings(&format!("{settings}[storage]\nquota_bytes = {}\n", 192 << 20))
    });
    let image = image("app").random_layer(200 << 20, 1).build();
    world.source.push(&image);
    let (digest, layer) = image.largest_blob();
    let url = blob_url(&url, &image, digest);
    world.source.fault(
        On::blob(digest).times(1),
        Fault::Pause(Stage::Headers, Duration::from_secs(1)),
    );

    let (stuck, fast) = std::thread::scope(|scope| {
        let stuck = scope.spawn(|| http::get(&url).unwrap());
        let fast = http::get_bytes(&url).unwrap();
        (stuck.join().unwrap(), fast)
    });

    assert!(fast == *layer && stuck.bytes().unwrap() == *layer);
}

#[test]
#[ignore = "long: 30 s"]
fn mirror_requests_give_up_only_on_a_source_that_the_cache_does_not_reach() {
    let (world, url) = shared(OPEN);
    let slow = Fault::Pause(Stage::Headers, Duration::from_secs(4));
    world.source.fault(On::manifests().method(::http::Method::GET), slow);
    let status = |prefix: &str, query: &str, seed| {
        publish(&world, seed);
        http::get(&format!("{url}/v2/{prefix}app/manifests/{seed}{query}"))
            .unwrap()
            .status
    };
    let (ns, crio, own) = (
        format!("?ns={HOST}"),
        format!("mirror.kuik.internal/{HOST}/"),
        format!("{HOST}/"),
    );
    assert_eq!([status("", &ns, 1), status(&crio, "", 2)], [200, 200]);

    world
        .source
        .fault(On::route(testkit::Route::Base), Fault::Hang(Stage::Headers));
    assert_eq!(
        [status(&own, "", 3), status("", &ns, 4), status(&crio, "", 5)],
        [200, 503, 503]
    );
}

#[test]
#[ignore = "long: 25 s"]
fn port_survives_resizing_and_a_dead_node_and_admin_ports_report_that() {
    let (mut world, url) = shared(OPEN);
    let image = publish(&world, 1);
    pulled(&url, &name(&image)).unwrap();
    world.cluster.wait_complete(&name(&image)).unwrap();
    world.cluster.restart_with(3).unwrap();
    world.cluster.wait_copies_made().unwrap();
    world.stop_source();
    let process = format!("/proc/{}", world.cluster.nodes()[0].pid.unwrap());
    world.cluster.kill(0).unwrap();
    // Its socket takes connections until its last thread has ended.
    wait::until(RECOVERY_MAX, "the end", || {
        Ok((!std::fs::exists(&process)?).then_some(()))
    })
    .unwrap();
    (0..10).for_each(|_| assert_eq!(pulled(&url, &name(&image)).unwrap(), digests(&image)));

    let admins = Vec::from_iter(world.cluster.nodes().iter().map(|node| node.admin.clone()));
    let (all, name) = (admins.join(","), name(&image));
    for (command, code, text) in [
        (format!("status --admin {all}"), 0, "unreachable"),
        (format!("images --admin {all}"), 0, "complete"),
        (format!("explain {name} --admin {all}"), 0, &name),
        (format!("history {name} --admin {all}"), 0, &image.root().encoded()[..8]),
        (format!("status --admin {}", admins[1]), 1, "needs all cache nodes"),
        (format!("remove {name} --admin {all}"), 2, "is only for status"),
    ] {
        let output = Command::new(e2e::program("kuik").unwrap())
            .args(command.split(' '))
            .output();
        assert_has(&crate::archives::text(code, output.unwrap()), text);
    }
}

#[test]
#[ignore = "long: 15 s"]
fn pulls_of_tags_leave_no_images_by_digest_although_their_requests_reach_different_nodes() {
    let (url, settings) = port(OPEN);
    let world = World::start(|cluster, _| cluster.settings(&settings));
    let request = |method, reference: &str| {
        // Each request has a connection of its own.
        let answer = http::request(method, &format!("{url}/v2/{HOST}/app/manifests/{reference}"), &[]);
        assert_eq!(answer.unwrap().status, 200);
    };
    let images = (0..6).map(|seed| {
        image("app")
            .tag(&seed.to_string())
            .random_layer(100, seed)
            .index()
            .build()
    });
    let images: Vec<Image> = images.collect();
    images.iter().for_each(|image| world.source.push(image));
    for image in &images[1..] {
        request("HEAD", image.tag().as_str());
        request("GET", image.root().as_str());
        request("GET", image.child("linux/amd64").as_str());
    }
    request("GET", images[0].root().as_str());
    assert_only_image_by_digest(&world.cluster, &images[0]);
}

/// Waits until all earlier pulls are recorded.
fn assert_only_image_by_digest(cluster: &Cluster, expected: &Image) {
    std::thread::sleep(Duration::from_secs(8));
    let list = cluster.kuik(&["images"]).unwrap();
    let digests = Vec::from_iter(
        list["by_digest"]
            .as_array()
            .unwrap()
            .iter()
            .map(|image| &image["digest"]),
    );
    assert_eq!(digests, [expected.root().as_str()], "{list}");
}

#[test]
#[ignore = "long: 50 s"]
fn outside_pulls_evict_unused_images() {
    let (url, settings) = port(&format!("{OPEN}\n[storage]\nquota_bytes = 201326592"));
    let world = World::start(|cluster, _| cluster.nodes(1).with_copies().short_timers().settings(&settings));
    let [unused, wanted] = [1, 2].map(|seed| image(&format!("large-{seed}")).random_layer(90 << 20, seed).build());
    world.source.push(&unused);
    world.source.push(&wanted);
    world.cache(&unused);
    let replaced = || {
        pulled(&url, &name(&wanted))?;
        Ok((world.cluster.is_complete(&name(&wanted))? && world.cluster.images()?.len() == 1).then_some(()))
    };
    wait::until(3 * RECOVERY_MAX, "the eviction", replaced).unwrap();
}

#[test]
#[ignore = "long: 20 s"]
fn image_that_only_outside_clients_pull_does_not_expire() {
    let (url, settings) = port(&format!("{OPEN}\n[storage]\nunused_expiry_seconds = 10"));
    let world = World::start(|cluster, _| cluster.nodes(1).with_copies().short_timers().settings(&settings));
    let (used, unused) = (publish(&world, 1), publish(&world, 2));
    world.cache(&used);
    world.cache(&unused);
    world
        .source
        .fault(On::everything().method(::http::Method::GET), Fault::Status(500));
    let expired = || {
        pulled(&url, &name(&used)).unwrap();
        Ok((world.cluster.images()?.len() == 1).then_some(()))
    };
    wait::until(RECOVERY_MAX, "the expiry", expired).unwrap();
    assert!(world.cluster.is_complete(&name(&used)).unwrap());
}

#[test]
#[ignore = "long: 10 s"]
fn clients_that_give_up_leave_few_downloads_behind() {
    let (world, url) = shared(OPEN);
    world.source.fault(
        On::blobs().repository("stuck"),
        Fault::Hang(Stage::Body { after_bytes: 100_000 }),
    );
    for seed in 0..30 {
        let stuck = image("stuck").random_layer(200_000, seed).build();
        world.source.push(&stuck);
        let layer = format!("{url}/v2/{HOST}/stuck/blobs/{}", stuck.largest_blob().0);
        assert!(http::get_bytes_within(Duration::from_millis(150), &layer).is_err());
    }
    assert_eq!(world.cluster.node_status(0).unwrap().fills.len(), 16);
    world.cache(&publish(&world, 100));
    world.source.lift_all();
}
