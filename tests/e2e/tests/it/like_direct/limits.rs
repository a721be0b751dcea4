//! The cache's own requests leave a registry's limits to pulls.

use std::thread;
use std::time::Duration;

use e2e::{http, image, wait};
use testkit::{Fault, Limits, On, Stage};

use super::{CHECK_SHARED_FOR, Fixture, HOST, SOON};

fn requests(n_requests: usize, seconds: u64) -> Limits {
    Limits {
        requests: Some((n_requests, Duration::from_secs(seconds))),
        ..Limits::default()
    }
}

#[test]
fn check_waits_for_a_rate_limit_and_reaches_the_last_image() {
    let fixture = Fixture::start(1);
    (0..12).for_each(|n| fixture.cache(&fixture.push(&format!("team/app{n:02}"), 1000, n)));
    fixture.registry.remove("team/app11");
    fixture.registry.set_limits(requests(20, 2));

    let output = fixture.cluster.kuik_output(&["check"]).unwrap();

    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.code() == Some(3) && text.contains("11 available"),
        "{output:?}"
    );
    if fixture.registry.n_refusals() > 0 {
        let status = String::from_utf8(fixture.cluster.kuik_text(&["status"]).unwrap()).unwrap();
        assert!(
            status.contains("requests a minute; pulls are not held back"),
            "{status}"
        );
    }
}

#[test]
fn warm_and_check_finish_at_a_limit_of_connections() {
    for command in ["warm", "check"] {
        let fixture = Fixture::start(1);
        let names: Vec<String> = (0..8).map(|n| format!("{HOST}/team/app{n}")).collect();
        (0..8).for_each(|n| drop(fixture.push(&format!("team/app{n}"), 1000, n)));
        fixture.registry.fault(
            On::manifests(),
            Fault::Pause(Stage::Headers, Duration::from_millis(300)),
        );
        fixture.registry.set_limits(Limits {
            downloads: Some(2),
            ..Limits::default()
        });
        let arguments: Vec<&str> = [command].into_iter().chain(names.iter().map(String::as_str)).collect();

        let output = fixture.cluster.kuik_output(&arguments).unwrap();

        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() || text.contains("8 available"), "{output:?}");
        assert!(fixture.registry.n_refusals() > 0);
    }
}

#[test]
#[ignore = "long: 50 s"]
fn check_of_one_image_outlasts_a_call() {
    let fixture = Fixture::start(1);
    let layers = (0..30).fold(testkit::image("team/app"), |image, seed| image.random_layer(100, seed));
    let image = layers.build();
    fixture.registry.push(&image);
    fixture.cache(&image);
    fixture.registry.set_limits(requests(12, 15));
    fixture.registry.forget_requests();

    let text = String::from_utf8(fixture.cluster.kuik_text(&["check"]).unwrap()).unwrap();

    assert!(text.contains("1 available"), "{text}");
    let n_accepted = fixture.registry.requests().len() - fixture.registry.n_refusals();
    assert!(n_accepted <= image.blobs().len() + 3, "{n_accepted} requests");
}

#[test]
#[ignore = "long: 30 s"]
fn moved_tags_are_current_beside_a_large_layer_at_a_limit_of_connections() {
    let fixture = Fixture::start(1);
    let model = fixture.push("team/model", 40 << 20, 1);
    fixture.cache(&fixture.push("team/app", 1000, 0));
    let bytes_per_second = 1 << 20;
    fixture
        .registry
        .fault(On::blob(model.largest_blob().0), Fault::Rate { bytes_per_second });
    fixture.registry.set_limits(Limits {
        downloads: Some(6),
        ..Limits::default()
    });
    thread::scope(|scope| {
        let large = scope.spawn(|| image::digests(fixture.cluster.proxy_url(), &format!("{HOST}/team/model:latest")));
        for seed in (2..).take_while(|_| !large.is_finished()) {
            let moved = fixture.push("team/app", 1000, seed);
            thread::sleep(CHECK_SHARED_FOR);
            assert_eq!(fixture.digest_of("team/app/manifests/latest"), *moved.root());
        }
        large.join().unwrap().unwrap();
    });
    assert!(
        fixture.registry.n_refusals() > 0,
        "the ranges have not reached the limit"
    );
}

/// The proxy, three cache nodes and the client in each of them all repeat requests. ADR 53 lists these layers.
#[test]
fn retries_of_all_layers_together_are_bounded() {
    // Each node tries the nodes that rank before it, and then the registry: six fills of nine requests, and the proxy's three.
    const REQUESTS_MAX: usize = 57;
    let fixture = Fixture::start(3);
    for (seed, fault) in (1..).zip([
        Fault::Status(500),
        Fault::Reset(Stage::Headers),
        Fault::Truncate { after_bytes: 0 },
    ]) {
        let image = fixture.push(&format!("team/app{seed}"), 1000, seed);
        let failing = fixture
            .registry
            .fault(On::blobs().repository(image.repository().as_str()), fault.clone());
        assert!(http::get_bytes(&fixture.layer_url(&image)).is_err(), "{fault:?}");
        let has_no_fills = |node| {
            fixture
                .cluster
                .node_status(node)
                .is_ok_and(|status| status.fills.is_empty())
        };
        wait::until(SOON, "the end of all fills", || {
            Ok((0..3).all(has_no_fills).then_some(()))
        })
        .unwrap();
        assert!(failing.hits() <= REQUESTS_MAX, "{fault:?}: {} requests", failing.hits());
    }
}
