//! Caches that fill from a parent.

use e2e::{Fault as LinkFault, Relay};
use testkit::FakeRegistry;

use super::*;
use crate::faults::world::CHECK_EXPIRED;
use crate::object_store::world::Store;

fn child(world: &World, parent: &str, more: &str) -> ClusterBuilder {
    let cluster = Cluster::builder()
        .failover()
        .nodes(1)
        .with_copies()
        .upstream(HOST, &world.source.url());
    cluster.settings(&format!(
        "upstream.parent = {{ url = '{parent}', registries = ['{HOST}'] }}\n{more}"
    ))
}

fn n_downloads(world: &World, image: &Image) -> usize {
    world
        .source
        .count(&On::blob(image.largest_blob().0).method(::http::Method::GET))
}

fn cache(child: &Cluster, image: &Image) {
    assert_serves(child, image);
    child.wait_complete(&name(image)).unwrap();
}

#[test]
fn three_children_cause_one_download_and_a_new_child_gets_the_tag_in_an_outage() {
    let (mut world, url) = shared(OPEN);
    let image = publish(&world, 1);
    for _ in 0..3 {
        let child = child(&world, &url, "").start().unwrap();
        cache(&child, &image);
        expect(&child, "status", (0, "has sent 19"));
        expect(&child, &format!("explain {}", name(&image)), (0, "parent cache"));
        assert!(child.node_status(0).unwrap().sources.is_empty());
    }
    assert_eq!(n_downloads(&world, &image), 1);
    assert_eq!(world.source.count(&On::manifests().method(::http::Method::GET)), 1);

    world.cluster.wait_complete(&name(&image)).unwrap();
    world.stop_source();
    assert_serves(&child(&world, &url, "").start().unwrap(), &image);
}

#[test]
#[ignore = "long: 20 s"]
fn versions_that_a_child_pulls_leave_no_images_by_digest_at_its_parent() {
    let (world, url) = shared(OPEN);
    let child = child(&world, &url, "").start().unwrap();
    for seed in 0..4 {
        let version = image("app").random_layer(1000, seed).index().build();
        world.source.push(&version);
        std::thread::sleep(CHECK_EXPIRED);
        cache(&child, &version);
    }
    let exact = publish(&world, 9);
    http::get_bytes(&format!("{url}/v2/{HOST}/app/manifests/{}", exact.root())).unwrap();
    assert_only_image_by_digest(&world.cluster, &exact);
}

#[test]
fn child_that_reaches_only_its_parent_reports_the_doubts_of_the_parent() {
    let (mut world, url) = shared(OPEN);
    let image = publish(&world, 1);
    let child = Cluster::builder().nodes(1).upstream(HOST, &format!("{url}/v2/{HOST}"));
    let child = child.start().unwrap();
    cache(&child, &image);
    world.cluster.wait_complete(&name(&image)).unwrap();
    expect(&child, "check", (0, "1 available"));
    world.stop_source();
    std::thread::sleep(CHECK_EXPIRED);
    expect(&child, "check", (4, "its own source has not confirmed the tag"));
    expect(
        &child,
        &format!("warm {HOST}/app --tags * --highest 1"),
        (0, "some may be missing"),
    );
}

#[test]
#[ignore = "long: 30 s"]
fn source_continues_where_the_parent_fails() {
    let (world, url) = shared(OPEN);
    for (seed, (fault, pauses)) in (1..).zip([
        (LinkFault::Reset, false),
        (LinkFault::Silence, true),
        (LinkFault::CutAfter(100_000), false),
        (LinkFault::SilenceAfter(100_000), true),
    ]) {
        let (relay, image) = (
            Relay::start(url.trim_start_matches("http://")).unwrap(),
            publish(&world, seed),
        );
        let is_within_layer = matches!(fault, LinkFault::CutAfter(_) | LinkFault::SilenceAfter(_));
        relay.set_fault(fault);
        let child = child(&world, &relay.url(), "").start().unwrap();
        cache(&child, &image);
        let mut requests = world.source.requests();
        requests.retain(|request| request.target.contains(image.largest_blob().0.as_str()));
        let has_resumed = requests
            .iter()
            .any(|request| request.header(::http::header::RANGE).is_some());
        assert_eq!(has_resumed, is_within_layer, "{seed}");
        if pauses {
            let next = publish(&world, seed + 10);
            cache(&child, &next);
            assert!(relay.requests(next.largest_blob().0.as_str()).is_empty());
            expect(&child, "status", (0, "come first for a minute"));
        }
    }
    let no_accounts = tempfile::tempdir().unwrap();
    let (_closed, closed_url) = shared(&format!("accounts_dir = {:?}", no_accounts.path()));
    let refused = child(&world, &closed_url, "").start().unwrap();
    cache(&refused, &publish(&world, 30));
    expect(&refused, "status", (0, "wants a valid login"));

    let child = child(&world, &url, "").start().unwrap();
    world.cluster.kill(0).unwrap();
    cache(&child, &publish(&world, 20));
    expect(&child, "status", (0, "(the parent cache)"));
}

#[test]
#[ignore = "long: 5 s"]
fn short_response_of_the_parent_with_wrong_bytes_fails_no_pull() {
    let (runtime, world) = (tokio::runtime::Runtime::new().unwrap(), shared(OPEN).0);
    let parent = runtime.block_on(FakeRegistry::start());
    let image = image("app").random_layer(120_000, 1).build();
    world.source.push(&image);
    parent.push(&image);
    parent.fault(On::blobs(), Fault::FlipByte { at: 1 });
    let child = child(&world, &parent.url(), "").start().unwrap();

    cache(&child, &image);

    assert!(parent.count(&On::blob(image.largest_blob().0)) > 0);
    assert_eq!(n_downloads(&world, &image), 1);
}

#[test]
fn slow_layer_does_not_pause_the_parent() {
    let (runtime, world) = (tokio::runtime::Runtime::new().unwrap(), shared(OPEN).0);
    let parent = runtime.block_on(FakeRegistry::start());
    let [slow, next] = [1, 2].map(|seed| publish(&world, seed));
    [&slow, &next].into_iter().for_each(|image| parent.push(image));
    parent.fault(On::blob(slow.largest_blob().0), Fault::Hang(testkit::Stage::Headers));
    let child = child(&world, &parent.url(), "").start().unwrap();

    cache(&child, &slow);
    cache(&child, &next);

    assert_eq!([n_downloads(&world, &slow), n_downloads(&world, &next)], [1, 0]);
}

#[test]
#[ignore = "long: 10 s"]
fn loop_of_parents_fails_no_pull() {
    let (world, first, second) = (shared(OPEN).0, port(OPEN), port(OPEN));
    let caches =
        [(&first.0, &second.1), (&second.0, &first.1)].map(|(parent, own)| child(&world, parent, own).start().unwrap());
    (1..)
        .zip(&caches)
        .for_each(|(seed, one)| cache(one, &publish(&world, seed)));
}

#[test]
#[ignore = "long: 15 s"]
fn frozen_tag_of_the_parent_binds_only_those_who_ask_it_for_tags() {
    let (mut world, url) = shared(OPEN);
    let (frozen, pushed) = (publish(&world, 1), app("1", 2));
    world.cache(&frozen);
    world.change_rule(&["freeze", &name(&frozen)]);
    world.source.push(&pushed);
    std::thread::sleep(CHECK_EXPIRED);

    assert_eq!(pulled(&url, &name(&frozen)).unwrap(), digests(&frozen));
    assert_serves(
        &Cluster::builder()
            .nodes(1)
            .upstream(HOST, &format!("{url}/v2/{HOST}"))
            .start()
            .unwrap(),
        &frozen,
    );
    let early = child(&world, &url, "").start().unwrap();
    cache(&early, &pushed);
    world.stop_source();
    std::thread::sleep(CHECK_EXPIRED);
    assert_serves(&early, &pushed);
    assert_serves(&child(&world, &url, "").start().unwrap(), &frozen);
}

#[test]
#[ignore = "long: 30 s"]
fn restored_child_refills_from_its_parent_and_outlives_the_loss_of_its_disks() {
    let (url, settings) = port(OPEN);
    let mut world = World::start(|cluster, _| cluster.nodes(1).with_copies().restart(true).settings(&settings));
    let (mut child, image) = (
        child(&world, &url, "").restart(true).start().unwrap(),
        publish(&world, 1),
    );
    let backup = world.cluster.data().join("backup").display().to_string();
    cache(&child, &image);
    expect(&child, &format!("pin {}", name(&image)), (0, ""));
    expect(&child, &format!("backup {backup}"), (0, ""));
    world.cluster.wait_complete(&name(&image)).unwrap();
    world.stop_source();

    child.lose_all_disks().unwrap();
    expect(&child, &format!("restore {backup}"), (0, ""));
    cache(&child, &image);
    expect(&world.cluster, &format!("remove {}", name(&image)), (0, ""));

    world.restart_source();
    world.cluster.lose_all_disks().unwrap();
    cache(&child, &publish(&world, 2));
}

#[test]
#[ignore = "long: 20 s, needs an object store"]
fn parent_and_child_keep_their_blobs_under_two_prefixes() {
    let store = Store::start();
    let (world, url) = shared(&format!("{OPEN}\n{}", store.settings("parent")));
    let (child, image) = (
        child(&world, &url, &store.settings("child")).start().unwrap(),
        publish(&world, 1),
    );
    cache(&child, &image);
    for prefix in ["parent", "child"] {
        let stored =
            || Ok((store.server.objects(&format!("{prefix}/v1/blobs"))?.len() == image.blobs().len()).then_some(()));
        wait::until(RECOVERY_MAX, prefix, stored).unwrap();
    }
    assert_eq!(n_downloads(&world, &image), 1);
}

#[test]
#[ignore = "long: 5 s"]
fn parent_gets_ranges_but_never_the_login_of_a_runtime() {
    let (runtime, world) = (tokio::runtime::Runtime::new().unwrap(), shared(OPEN).0);
    let (parent, image) = (
        runtime.block_on(FakeRegistry::start()),
        image("app").random_layer(40_000_000, 1).build(),
    );
    parent.push(&image);
    let child = child(&world, &parent.url(), "").start().unwrap();
    let url = format!(
        "{}/v2/app/blobs/{}?ns={HOST}",
        child.proxy_url(),
        image.largest_blob().0
    );
    parent.fault(
        On::blobs(),
        Fault::Rate {
            bytes_per_second: 2_000_000,
        },
    );
    let response = http::request(
        "GET",
        &url,
        &[("Authorization", LOGIN), ("Range", "bytes=39999000-39999999")],
    )
    .unwrap();

    assert_eq!(
        response.bytes().unwrap(),
        image.largest_blob().1[39_999_000..40_000_000]
    );
    assert!(
        parent
            .requests()
            .iter()
            .all(|request| request.header(::http::header::AUTHORIZATION).is_none())
    );
    assert_eq!(n_downloads(&world, &image), 0);
}
