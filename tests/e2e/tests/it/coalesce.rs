//! Tests that many clients request the same uncached blob at the same time.

use std::io::Read;
use std::thread;

use e2e::{Cluster, Relay, SourceRegistry, http, image};

const HOST: &str = "registry.test";
const CLIENTS: usize = 64;
const BUFFER_BYTES: usize = 256 * 1024;
/// Attempts for a test that needs responsive nodes. An attempt does not count if a node was considered unresponsive.
const ATTEMPTS: usize = 3;

#[test]
#[ignore = "long: 30 s"]
fn the_source_sees_one_download_from_64_clients() {
    assert!(
        (0..ATTEMPTS).any(|_| has_one_download()),
        "a node was unresponsive in each attempt"
    );
}

/// Returns whether the source sent the blob once. More is only allowed if a node was considered unresponsive.
fn has_one_download() -> bool {
    let source = SourceRegistry::start().unwrap();
    let relay = Relay::start(&source.authority()).unwrap();
    let (digest, _) = image::largest_blob(&source.url(), "library/big:1").unwrap();
    let blob = http::get_bytes(&format!("{}/v2/library/big/blobs/{digest}", source.url())).unwrap();
    let cluster = Cluster::builder().upstream(HOST, &relay.url()).start().unwrap();
    relay.set_rate(Some(20_000_000));
    let n_unresponsive = cluster.n_unresponsive();

    let nodes = cluster.nodes().iter().map(|node| node.url.clone());
    let urls: Vec<String> = nodes.chain([cluster.proxy_url().to_owned()]).collect();
    thread::scope(|scope| {
        let blob = &blob;
        for n in 0..CLIENTS {
            let url = format!("{}/v2/{HOST}/library/big/blobs/{digest}", urls[n % urls.len()]);
            scope.spawn(move || download(&url, blob));
        }
    });

    // Parallel ranges may overlap with what the sockets of the first request hold.
    let n_downloads = relay.answer_bytes() as f64 / blob.len() as f64;
    let is_one = n_downloads < 1.2;
    assert!(is_one || cluster.n_unresponsive() > n_unresponsive, "{n_downloads}");
    is_one
}

/// Compares the bytes with the source's. If all clients hashed them, the nodes would get too little CPU time to respond.
fn download(url: &str, blob: &[u8]) {
    let mut response = http::get(url).unwrap();
    assert_eq!(response.status, 200, "{url}");
    let mut buffer = vec![0; BUFFER_BYTES];
    for (number, expected) in blob.chunks(BUFFER_BYTES).enumerate() {
        let received = &mut buffer[..expected.len()];
        response.body.read_exact(received).unwrap();
        assert!(received == expected, "wrong bytes in piece {number} of {url}");
    }
    assert_eq!(response.body.read(&mut buffer).unwrap(), 0, "{url} is too long");
}
