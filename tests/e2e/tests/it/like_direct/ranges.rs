//! Ranges, as containerd, podman and the SOCI snapshotter request them.

use std::io::Read;

use ::http::Method;
use e2e::http;
use e2e::parallel::{for_each, pull_in_ranges};
use testkit::{Fault, On, Stage};

use super::Fixture;

const PART_BYTES: usize = 1 << 20;
const N_PARTS: usize = 8;

#[test]
fn parallel_ranges_do_not_wait_for_one_connection_and_the_layer_is_cached() {
    let mut fixture = Fixture::start(1);
    let image = fixture.push("team/app", N_PARTS * PART_BYTES, 1);
    let ((digest, layer), url) = (image.largest_blob(), fixture.layer_url(&image));
    // The first connection is so slow that it delivers nothing beyond the first part.
    let after_bytes = PART_BYTES as u64;
    let first = On::blob(digest).method(Method::GET).times(1);
    let slow = fixture.registry.fault(first, Fault::Hang(Stage::Body { after_bytes }));
    // containerd requests everything after an offset, and closes the connection after one part.
    let read_part = |number: usize| {
        let (start, mut part) = (number * PART_BYTES, vec![0; PART_BYTES]);
        let mut response = http::request("GET", &url, &[("Range", &format!("bytes={start}-"))]).unwrap();
        response.body.read_exact(&mut part).unwrap();
        assert!(part == layer[start..start + PART_BYTES], "part {number}");
    };
    read_part(0);
    std::thread::sleep(std::time::Duration::from_millis(200));
    std::thread::scope(|scope| {
        for number in 2..N_PARTS {
            scope.spawn(move || read_part(number));
        }
    });
    let requests = fixture.registry.requests().into_iter();
    let mut ranges = requests.filter_map(|request| Some(request.header(::http::header::RANGE)?.to_owned()));
    assert!(ranges.any(|range| range.starts_with(&format!("bytes={}-", 7 * PART_BYTES))));
    slow.lift();
    fixture.cache(&image);
    fixture.runtime.block_on(fixture.registry.stop());
    assert_eq!(http::digest_of(&url).unwrap(), digest.as_str());
}

#[test]
fn several_ranges_get_only_their_bytes_whether_the_layer_is_cached_or_not() {
    let fixture = Fixture::start(1);
    let image = fixture.push("team/app", 4 * PART_BYTES, 1);
    let ((_, layer), url) = (image.largest_blob(), fixture.layer_url(&image));
    let starts: Vec<usize> = (0..20).map(|n| n * 200_000).collect();
    let ranges: Vec<_> = starts.iter().map(|start| format!("{start}-{}", start + 99)).collect();
    let assert_parts = || {
        let response = http::request("GET", &url, &[("Range", &format!("bytes={}", ranges.join(",")))]).unwrap();
        assert_eq!(response.status, 206);
        assert!(
            response
                .header("content-type")
                .unwrap()
                .starts_with("multipart/byteranges")
        );
        let body = response.bytes().unwrap();
        assert!(body.len() < 10_000);
        for (start, range) in starts.iter().zip(&ranges) {
            let head = format!("bytes {range}/{}\r\n\r\n", layer.len());
            let part = [head.as_bytes(), &layer[*start..start + 100]].concat();
            assert!(body.windows(part.len()).any(|window| window == part), "{range}");
        }
    };
    assert_parts();
    fixture.cache(&image);
    fixture.registry.fault(On::everything(), Fault::Status(503));
    assert_parts();
}

#[test]
fn clients_with_parallel_ranges_share_one_download_through_any_node() {
    let fixture = Fixture::start(3);
    let image = fixture.push("team/app", 4 * PART_BYTES, 1);
    let (digest, layer) = image.largest_blob();
    // One connection would need 100 s.
    let bytes_per_second = 40_000;
    fixture
        .registry
        .fault(On::blob(digest), Fault::Rate { bytes_per_second });
    let (proxy, url) = (fixture.cluster.proxy_url(), fixture.layer_url(&image));
    let listeners = fixture
        .cluster
        .nodes()
        .iter()
        .map(|node| node.url.as_str())
        .chain([proxy; 2]);
    let began_at = tokio::time::Instant::now();

    for_each(listeners, 5, |listener| {
        pull_in_ranges(&url.replace(proxy, listener), layer, 40, 20)
    })
    .unwrap();

    assert!(began_at.elapsed() < 2 * super::SOON, "{:?}", began_at.elapsed());
    fixture.cache(&image);
    let n_downloads = fixture.registry.bytes_sent(digest) as f64 / layer.len() as f64;
    assert!(n_downloads <= 1.2, "{n_downloads}");
}
