//! Tests with network faults between cache and source: cached images are served in time, and never with a wrong byte.

use std::time::Duration;

use e2e::{Cluster, Fault, Relay, SourceRegistry, http, image, wait};
use tokio::time::Instant;

const HOST: &str = "registry.test";
const APP: &str = "registry.test/library/app:1";
/// Maximum time for a cached tag. It is served without its source after 2 s, and in any case long before a cold pull
/// would time out.
const STALE_MAX: Duration = Duration::from_secs(15);
/// Timeout for the recovery of a source. A source that was down for a while is only checked every few seconds.
const RECOVERY_MAX: Duration = Duration::from_secs(40);

struct Fixture {
    source: SourceRegistry,
    relay: Relay,
    cluster: Cluster,
}

fn start(n_nodes: u8) -> Fixture {
    start_with(n_nodes, "")
}

fn start_with(n_nodes: u8, settings: &str) -> Fixture {
    let source = SourceRegistry::start().unwrap();
    let relay = Relay::start(&source.authority()).unwrap();
    let cluster = Cluster::builder()
        .nodes(n_nodes)
        .upstream(HOST, &relay.url())
        .settings(settings);
    let cluster = cluster.start().unwrap();
    Fixture { source, relay, cluster }
}

impl Fixture {
    fn digests(&self) -> anyhow::Result<image::ImageDigests> {
        image::digests(self.cluster.proxy_url(), APP)
    }

    fn largest_blob_url(&self) -> (String, String) {
        let (digest, _) = image::largest_blob(&self.source.url(), "library/app:1").unwrap();
        (
            format!("{}/v2/{HOST}/library/app/blobs/{digest}", self.cluster.proxy_url()),
            digest,
        )
    }

    fn tag_url(&self, tag: &str) -> String {
        format!("{}/v2/{HOST}/library/app/manifests/{tag}", self.cluster.proxy_url())
    }
}

#[test]
fn cached_tag_is_served_in_time_during_network_faults() {
    let fixture = start(3);
    let expected = fixture.digests().unwrap();
    fixture.cluster.wait_complete(APP).unwrap();
    for fault in [
        Fault::Silence,
        Fault::Reset,
        Fault::CutAfter(0),
        Fault::SilenceAfter(20),
    ] {
        fixture.relay.set_fault(fault);
        let started = Instant::now();
        let manifest = http::get_bytes(&fixture.tag_url("1")).unwrap();
        assert!(started.elapsed() < STALE_MAX, "{fault:?}: {:?}", started.elapsed());
        assert_eq!(oci::Digest::sha256(&manifest).to_string(), expected.top, "{fault:?}");
        assert_eq!(fixture.digests().unwrap(), expected, "{fault:?}");
    }
}

#[test]
fn cold_pull_from_a_hanging_source_times_out_and_sooner_for_a_mirror() {
    let fixture = start_with(3, "[upstream]\nheader_timeout_ms = 10000");
    fixture.relay.set_fault(Fault::Silence);
    let started = Instant::now();
    let mirrored = format!("{}/v2/library/app/manifests/1?ns={HOST}", fixture.cluster.proxy_url());
    let status = http::get(&mirrored).unwrap().status;
    assert!(status == 404 || status >= 500, "{status}");
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
    let started = Instant::now();
    let status = http::get(&fixture.tag_url("1")).unwrap().status;
    assert!(status >= 400 && status != 429, "{status}");
    assert!(started.elapsed() >= Duration::from_secs(10), "{:?}", started.elapsed());
    assert!(started.elapsed() < Duration::from_secs(40), "{:?}", started.elapsed());
}

#[test]
fn flipped_bit_from_the_source_never_makes_a_complete_response() {
    let fixture = start(3);
    let expected = image::digests(&fixture.source.url(), "library/app:1").unwrap();
    let (url, digest) = fixture.largest_blob_url();
    http::get_bytes(&fixture.tag_url("1")).unwrap();
    fixture.relay.set_fault(Fault::FlipBitAt(1_000_000));
    if let Ok(found) = http::digest_of(&url) {
        assert_eq!(found, digest, "a complete body with wrong bytes");
    }
    fixture.relay.set_fault(Fault::None);
    // A pull would join a download that has already got the flipped bit.
    let is_idle = |node| anyhow::Ok(fixture.cluster.node_status(node)?.fills.is_empty());
    wait::until(RECOVERY_MAX, "the end of the damaged downloads", || {
        Ok((is_idle(0)? && is_idle(1)? && is_idle(2)?).then_some(()))
    })
    .unwrap();
    assert_eq!(fixture.digests().unwrap(), expected);
}

#[test]
fn download_resumes_if_the_source_closes_connections() {
    let fixture = start(1);
    let (url, digest) = fixture.largest_blob_url();
    http::get_bytes(&fixture.tag_url("1")).unwrap();
    fixture.relay.set_fault(Fault::CutAfter(3_000_000));
    assert_eq!(http::digest_of(&url).unwrap(), digest);
}

#[test]
fn next_pull_sees_a_moved_tag_and_the_old_image_is_served_if_the_source_fails_halfway() {
    let mut fixture = start(1);
    fixture.source.tag("library/app:1", "library/app:latest").unwrap();
    let latest = format!("{HOST}/library/app:latest");
    let old = image::digests(fixture.cluster.proxy_url(), &latest).unwrap();
    fixture.cluster.wait_complete(&latest).unwrap();
    fixture.source.tag("library/app:2", "library/app:latest").unwrap();
    fixture.relay.set_rate(Some(500_000));
    // Answers of the source are reused for a second.
    wait::until(RECOVERY_MAX, "the new image to be served", || {
        let manifest = http::get_bytes(&fixture.tag_url("latest"))?;
        Ok((oci::Digest::sha256(&manifest).to_string() != old.top).then_some(()))
    })
    .unwrap();
    fixture.source.stop();
    fixture.relay.set_fault(Fault::Reset);
    wait::until(RECOVERY_MAX, "the old image to be served again", || {
        let manifest = http::get_bytes(&fixture.tag_url("latest"))?;
        Ok((oci::Digest::sha256(&manifest).to_string() == old.top).then_some(()))
    })
    .unwrap();
    assert_eq!(image::digests(fixture.cluster.proxy_url(), &latest).unwrap(), old);
}

#[test]
fn flipped_bit_on_disk_never_reaches_a_client() {
    let fixture = start(3);
    let expected = fixture.digests().unwrap();
    fixture.cluster.wait_copies_made().unwrap();
    let (_, digest) = fixture.largest_blob_url();
    for node in 0..3 {
        let copies = fixture.cluster.flip_stored_bit(node, &digest).unwrap();
        assert!(copies > 0, "node {node} has a copy");
        assert_eq!(fixture.digests().unwrap(), expected);
    }
}
