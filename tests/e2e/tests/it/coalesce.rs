//! Tests that many clients request the same uncached blob at the same time.

use std::io::Read;
use std::thread;
use std::time::Duration;

use e2e::{Cluster, Fault, Relay, SourceRegistry, http, image};

const HOST: &str = "registry.test";
const CLIENTS: usize = 64;
const BUFFER_BYTES: usize = 256 * 1024;
/// Attempts for a test that needs responsive nodes. An attempt does not count if a node was considered unresponsive.
const ATTEMPTS: usize = 3;

struct Cold {
    _source: SourceRegistry,
    relay: Relay,
    cluster: Cluster,
    n_unresponsive: usize,
    digest: String,
    blob: Vec<u8>,
}

/// Starts a cluster without the image, behind a relay with limited bandwidth.
fn cold(repository: &str, bytes_per_second: u64) -> Cold {
    let source = SourceRegistry::start().unwrap();
    let relay = Relay::start(&source.authority()).unwrap();
    let (digest, _) = image::largest_blob(&source.url(), &format!("{repository}:1")).unwrap();
    let blob = http::get_bytes(&format!("{}/v2/{repository}/blobs/{digest}", source.url())).unwrap();
    let cluster = Cluster::builder().upstream(HOST, &relay.url()).start().unwrap();
    relay.set_rate(Some(bytes_per_second));
    Cold {
        _source: source,
        relay,
        n_unresponsive: cluster.n_unresponsive(),
        cluster,
        digest,
        blob,
    }
}

impl Cold {
    /// Downloads the blob with many clients from the proxy and all nodes while `action` runs.
    fn download_from_all_nodes(&self, repository: &str, action: impl FnOnce()) {
        let nodes = self.cluster.nodes().iter().map(|node| node.url.clone());
        let urls: Vec<String> = nodes.chain([self.cluster.proxy_url().to_owned()]).collect();
        thread::scope(|scope| {
            for n in 0..CLIENTS {
                let url = format!("{}/v2/{HOST}/{repository}/blobs/{}", urls[n % urls.len()], self.digest);
                scope.spawn(move || self.download(&url));
            }
            action();
        });
    }

    /// Compares the bytes with the source's. If all clients hashed them, the nodes would get too little CPU time to respond.
    fn download(&self, url: &str) {
        let mut response = http::get(url).unwrap();
        assert_eq!(response.status, 200, "{url}");
        let mut buffer = vec![0; BUFFER_BYTES];
        for (number, expected) in self.blob.chunks(BUFFER_BYTES).enumerate() {
            let received = &mut buffer[..expected.len()];
            response.body.read_exact(received).unwrap();
            assert!(received == expected, "wrong bytes in piece {number} of {url}");
        }
        assert_eq!(response.body.read(&mut buffer).unwrap(), 0, "{url} is too long");
    }

    /// Whether the source received one GET. More are only allowed if a node was considered unresponsive.
    fn saw_one_get(&self) -> bool {
        let seen = self.relay.timed_requests(&self.digest);
        let gets = seen.iter().filter(|(_, line)| line.starts_with("GET")).count();
        assert!(
            gets == 1 || self.cluster.n_unresponsive() > self.n_unresponsive,
            "{seen:#?}"
        );
        gets == 1
    }
}

#[test]
#[ignore = "long: 30 s"]
fn the_source_sees_one_download_from_64_clients() {
    let has_one_download = || {
        let cold = cold("library/big", 20_000_000);
        cold.download_from_all_nodes("library/big", || {});
        // Parallel ranges may overlap with what the sockets of the first request hold.
        let n_downloads = cold.relay.answer_bytes() as f64 / cold.blob.len() as f64;
        let is_one = n_downloads < 1.2;
        assert!(
            is_one || cold.cluster.n_unresponsive() > cold.n_unresponsive,
            "{n_downloads}"
        );
        is_one
    };
    assert!(
        (0..ATTEMPTS).any(|_| has_one_download()),
        "a node was unresponsive in each attempt"
    );
}

#[test]
#[ignore = "long: 30 s"]
fn source_that_hangs_for_20_seconds_still_gets_one_request() {
    let has_one_get = || {
        let cold = cold("library/app", 2_000_000);
        cold.download_from_all_nodes("library/app", || {
            cold.relay.set_fault(Fault::SilenceAfter(cold.blob.len() as u64 / 2));
            thread::sleep(Duration::from_secs(20));
            cold.relay.set_fault(Fault::None);
        });
        cold.saw_one_get()
    };
    assert!(
        (0..ATTEMPTS).any(|_| has_one_get()),
        "a node was unresponsive in each attempt"
    );
}
