//! Peer exchange. Each pull compares every byte, so a rollout that succeeds has delivered no wrong one.

use std::thread;

use e2e::rollout::{PeerFault, WorkerSettings};
use e2e::{FIRST_RELEASE, SECOND_RELEASE, released, wait};
use meta::placement;
use testkit::{Fault, On, Stage};

use super::*;
use crate::page::browser::{Browser, Input};

fn failures(workers: &[Worker], cause: &str) -> u64 {
    total(workers, &format!("peer_failures_total{{cause=\"{cause}\""))
}

#[test]
fn nodes_serve_one_another_a_layer_that_is_still_being_fetched() {
    let world = World::start(1);
    let workers = world.workers(4);
    world.source.limit_rate(Some(LAYER_BYTES / 2));
    world.rollout().run(&workers).unwrap();
    assert_eq!(world.source.bytes_sent(world.image.largest_blob().0), LAYER_BYTES);
    let from_peers = received(&workers, "peer");
    assert!(from_peers > LAYER_BYTES, "{from_peers}");
    wait::until(SOON, "the cache node to count the bytes from peers", || {
        let report = world
            .cache
            .document(0, "explain?image=registry.test/library/app:latest")?;
        let from_cache = 4 * LAYER_BYTES - from_peers;
        let counts = [
            format!("\"peer_bytes\":{from_peers}"),
            format!("\"cache_node_bytes\":{from_cache}"),
        ];
        anyhow::ensure!(
            counts.iter().all(|count| report.contains(count)),
            "{counts:?}: {report}"
        );
        Ok(Some(()))
    })
    .unwrap();
}

#[test]
#[ignore = "long: 15 s, needs a browser"]
fn page_shows_the_bytes_from_peers() {
    let world = World::start(1);
    let workers = world.workers(3);
    world.rollout().run(&workers).unwrap();
    let from_peers = proto::units::size(received(&workers, "peer"));
    let ((_page, url), browser) = (world.cache.serve_page().unwrap(), Browser::start(Input::Mouse));
    browser.open(&url);
    browser.expect(&[&format!("peers sent {from_peers}")]);
    browser.open(&format!("{url}/#/image?name=registry.test/library/app:latest"));
    browser.expect(&[&format!("Nodes got {from_peers} from each other")]);
}

#[test]
fn pulls_survive_a_parent_that_dies_hangs_lies_or_cancels_in_an_outage() {
    let mut world = World::start(1);
    let (alone, workers) = ([Worker::start(world.settings(9, None)).unwrap()], world.workers(3));
    for fault in [PeerFault::Dies, PeerFault::Hangs, PeerFault::Lies, PeerFault::Cancels] {
        // On a busy machine, the fault may come before the first child does.
        wait::until(SOON * 2, "a rollout in which the faulty worker has a child", || {
            // Each repository has its own swarm, so no worker has finished this layer before.
            let repository = format!("library/app-{}", fastrand::u32(..));
            world.image = testkit::image(&repository)
                .random_layer(LAYER_BYTES as usize, 1)
                .build();
            world.source.push(&world.image);
            world.quick_rollout().run(&alone).unwrap();
            world.stop_source();
            let faults = [(0, fault)];
            let outcome = Rollout {
                faults: &faults,
                // The fault comes before the tracker moves a child to the idle cache node.
                bytes_per_second: LAYER_BYTES * 2 / 3,
                ..world.rollout()
            }
            .run(&workers)
            .unwrap();
            world.runtime.block_on(world.source.restart()).unwrap();
            let is_noticed = fault != PeerFault::Lies || failures(&workers, "wrong_bytes") > 0;
            Ok((outcome.sent_by_faulty > 0 && is_noticed).then_some(()))
        })
        .unwrap();
    }
}

#[test]
#[ignore = "long: 20 s"]
fn rollout_continues_when_its_cache_node_dies_and_then_when_all_do() {
    let mut world = World::start(3);
    let (workers, image) = (world.workers(3), world.image.clone());
    let rollout = Rollout {
        image: &image,
        bytes_per_second: LAYER_BYTES / 4,
        stagger: Duration::from_millis(100),
        login: None,
        faults: &[],
    };
    let owner = placement::rank(0..3, &placement::digest_key(image.largest_blob().0))[0] as usize;
    for victims in [vec![owner], (0..3).filter(|node| *node != owner).collect()] {
        let before = received(&workers, "peer");
        thread::scope(|scope| {
            let pulls = scope.spawn(|| rollout.run(&workers));
            wait::until(SOON, "bytes from peers", || {
                Ok((received(&workers, "peer") > before).then_some(()))
            })
            .unwrap();
            victims
                .iter()
                .for_each(|node| world.cache.processes[*node].kill().unwrap());
            pulls.join().unwrap().unwrap();
        });
    }
}

#[test]
#[ignore = "long: 12 s"]
fn pause_of_the_source_does_not_dissolve_the_swarm() {
    let world = World::start(1);
    let (workers, halfway) = (
        world.workers(3),
        Stage::Body {
            after_bytes: LAYER_BYTES / 2,
        },
    );
    let on = On::blob(world.image.largest_blob().0);
    world.source.fault(on, Fault::Pause(halfway, Duration::from_secs(7)));
    world.rollout().run(&workers).unwrap();
    assert_eq!(total(&workers, "peer_failures_total"), 0);
    assert!(received(&workers, "peer") > LAYER_BYTES);
}

#[test]
fn wrong_layer_from_the_source_completes_on_no_node() {
    let world = World::start(1);
    let workers = world.workers(3);
    let (digest, _) = world.image.largest_blob();
    world
        .source
        .fault(On::blob(digest), Fault::FlipByte { at: LAYER_BYTES / 2 });
    world.source.limit_rate(Some(LAYER_BYTES / 2));
    thread::scope(|scope| {
        for worker in workers.chunks(1) {
            scope.spawn(|| {
                let error = world.rollout().run(worker).unwrap_err();
                assert!(
                    !error.is::<e2e::image::WrongBytes>(),
                    "a complete response was wrong: {error:#}"
                );
            });
        }
    });
    assert!(received(&workers, "peer") > 0);
}

#[test]
#[ignore = "long: 20 s"]
fn proxy_that_reaches_no_peer_pauses_the_exchange_and_completes_its_pulls() {
    let world = World::start(1);
    let start = |number| {
        Worker::start(WorkerSettings {
            is_unreachable: true,
            ..world.settings(number, Some(1))
        })
    };
    let workers = [0, 1, 2, 3].map(|number| start(number).unwrap());
    wait::until(SOON * 2, "a pause", || {
        world.rollout().run(&workers).unwrap();
        Ok((total(&workers, "peer_pauses_total") > 0).then_some(()))
    })
    .unwrap();
    assert!(failures(&workers, "unreachable") >= 3);
    assert_eq!(received(&workers, "peer"), 0);
}

#[test]
fn private_layer_goes_only_to_nodes_with_a_login() {
    let mut world = World::private();
    let workers = world.workers(4);
    let with = |login| Rollout {
        login,
        ..world.rollout()
    };
    thread::scope(|scope| {
        let pulls = scope.spawn(|| with(Some(RIGHT_LOGIN)).run(&workers[..3]));
        wait::until(SOON, "bytes from peers", || {
            Ok((received(&workers, "peer") > 0).then_some(()))
        })
        .unwrap();
        let (digest, _) = world.image.largest_blob();
        let url = format!(
            "http://127.0.0.1:{}/v2/library/app/blobs/{digest}?ns=registry.test",
            workers[3].port
        );
        assert_eq!(e2e::http::get(&url).unwrap().status, 401);
        let refused = e2e::http::request("GET", &url, &[("Authorization", WRONG_LOGIN)]).unwrap();
        assert!(refused.status >= 400, "{}", refused.status);
        pulls.join().unwrap().unwrap();
    });
    assert_eq!(total(&workers[3..], "sent_bytes_total"), 0);
    world.stop_source();
    let with = |login| Rollout {
        login,
        ..world.quick_rollout()
    };
    with(Some(RIGHT_LOGIN)).run(&workers[3..]).unwrap();
    for login in [None, Some(WRONG_LOGIN)] {
        with(login).run(&workers[3..]).unwrap_err();
    }
}

#[test]
#[ignore = "long: 30 s, needs earlier releases"]
fn old_and_new_proxies_and_cache_nodes_work_together() {
    for commit in [FIRST_RELEASE, SECOND_RELEASE] {
        let old = released(commit).unwrap();
        let world = World::of(1, Auth::Anonymous, &old);
        let workers = world.workers(3);
        world.rollout().run(&workers).unwrap();
        assert_eq!(received(&workers, "peer"), 0);
        assert!(received(&workers, "node") >= 3 * LAYER_BYTES);

        let world = World::start(1);
        let mut workers = world.workers(3);
        let settings = WorkerSettings {
            programs: old,
            ..world.settings(9, None)
        };
        workers.insert(1, Worker::start(settings).unwrap());
        world.rollout().run(&workers).unwrap();
        assert!(received(&workers, "peer") > 0 && received(&workers[1..2], "node") >= LAYER_BYTES);
    }
}
