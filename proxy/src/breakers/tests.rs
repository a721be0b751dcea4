//! Breakers of nodes and source registries, with tokio's paused time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::*;

fn host() -> SourceHost {
    "quay.io".parse().unwrap()
}

fn breakers() -> Breakers {
    Breakers::new(&[0, 1, 2], Metrics::new())
}

#[tokio::test(start_paused = true)]
async fn breaker_of_a_node_is_open_until_a_ping_is_answered() {
    let breakers = Arc::new(breakers());
    breakers.failed(Backend::Node(1), &host(), Failure::Unreachable, Instant::now());
    assert!(breakers.suspects_node(1) && !breakers.suspects_node(0));
    let pings = AtomicUsize::new(0);
    let probes = breakers.run_probes(|node| {
        assert_eq!(node, 1);
        let n = pings.fetch_add(1, Ordering::Relaxed);
        async move { n == 2 }
    });
    let closed = tokio::time::timeout(Duration::from_secs(20), probes).await;
    assert!(closed.is_err(), "probes run until dropped");
    assert_eq!(pings.load(Ordering::Relaxed), 3, "none after the answer");
    assert!(!breakers.suspects_node(1));
}

#[tokio::test(start_paused = true)]
async fn failed_node_is_probed_soon_even_if_another_is_down_for_long() {
    let breakers = Arc::new(breakers());
    let fail = |node| breakers.failed(Backend::Node(node), &host(), Failure::Unreachable, Instant::now());
    fail(0);
    let probes = breakers.run_probes(|node| async move { node == 1 });
    let scenario = async {
        // Node 0 is now probed every 8 s, next in four.
        tokio::time::sleep(Duration::from_millis(500 + 1000 + 2000 + 4000 + 8000 + 4000)).await;
        fail(1);
        assert!(breakers.suspects_node(1));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!breakers.suspects_node(1) && breakers.suspects_node(0));
    };
    tokio::select! {
        () = probes => unreachable!("probes run until dropped"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_left_is_neither_suspected_nor_probed() {
    let breakers = breakers();
    let fail = |node| breakers.failed(Backend::Node(node), &host(), Failure::Unreachable, Instant::now());
    fail(0);
    fail(1);
    breakers.set_nodes(&[1, 2, 3]);
    fail(0);
    assert!(!breakers.suspects_node(0) && breakers.suspects_node(1) && !breakers.suspects_node(3));
    let probes = breakers.run_probes(|node| async move {
        assert_ne!(node, 0);
        false
    });
    assert!(tokio::time::timeout(Duration::from_secs(20), probes).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn source_timeout_does_not_close_the_breaker_of_a_node() {
    let breakers = breakers();
    breakers.failed(Backend::Node(0), &host(), Failure::Unreachable, Instant::now());
    breakers.failed(Backend::Node(0), &host(), Failure::SourceTimedOut, Instant::now());
    assert!(breakers.suspects_node(0), "it may hang");
}

#[tokio::test(start_paused = true)]
async fn breaker_of_a_node_stays_closed_for_answers_of_any_kind() {
    let breakers = breakers();
    for failure in [
        Failure::CacheMiss,
        Failure::NotFound,
        Failure::Outdated,
        Failure::Denied,
        Failure::SourceFailed,
        Failure::SourceTimedOut,
    ] {
        for _ in 0..5 {
            breakers.failed(Backend::Node(0), &host(), failure, Instant::now());
        }
        assert!(!breakers.suspects_node(0), "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_source_registry_gets_one_request_per_pause() {
    let breakers = breakers();
    breakers.failed(Backend::Upstream, &host(), Failure::Unreachable, Instant::now());
    assert!(breakers.suspects_upstream(&host(), Instant::now()));
    tokio::time::advance(Duration::from_millis(500)).await;
    assert!(!breakers.suspects_upstream(&host(), Instant::now()), "one may try");
    assert!(breakers.suspects_upstream(&host(), Instant::now()), "and no other");
    breakers.answered(Backend::Upstream, &host());
    assert!(!breakers.suspects_upstream(&host(), Instant::now()));
}

#[tokio::test(start_paused = true)]
async fn memory_for_source_registries_is_bounded() {
    let breakers = breakers();
    for n in 0..2 * UPSTREAMS_MAX {
        let host = format!("r{n}.example").parse().unwrap();
        breakers.failed(Backend::Upstream, &host, Failure::Unreachable, Instant::now());
    }
    assert_eq!(breakers.lock().upstreams.len(), UPSTREAMS_MAX);
}
