//! Timeouts with a source that responds to some requests but not to others.

use std::time::Duration;

use crate::rate_limits::one_request_left;
use crate::support::{Node, SOON, fastest_of_three};
use http::Method;
use oci::Digest;
use testkit::{FakeRegistry, Fault, Image, On, Pull, Stage, eventually, image};
use tokio::task::JoinSet;

fn hello(seed: u64) -> Image {
    image("team/hello").tag("1").random_layer(300_000, seed).build()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_pull_waits_for_a_stalled_manifest() {
    let source = FakeRegistry::start().await;
    let (old, new) = (hello(1), hello(2));
    source.push(&old);
    let node = Node::start(&source, "").await;
    node.cache(&old).await;
    source.push(&new);
    // The registry's limits would stop background work, but not the fetch that continues a pull.
    source.fault(On::manifests().method(Method::HEAD), one_request_left());
    let hangs = On::manifest(new.root().as_str()).method(Method::GET);
    let fault_guard = source.fault(hangs.clone(), Fault::Hang(Stage::Headers));
    // The node reuses the source's answer for a second.
    tokio::time::sleep(Duration::from_millis(1100)).await;

    let first = node.pull(&old, "1").manifest().await.unwrap();
    assert_eq!(first.digest(), old.root());
    assert!(fault_guard.hits() > 0, "the node requested the new manifest");
    let next = fastest_of_three(async || {
        let next = node.pull(&old, "1").manifest().await.unwrap();
        assert_eq!(next.digest(), old.root());
    });
    let took = next.await;
    assert!(took < Duration::from_secs(1), "the next pull took {took:?}");
    assert_eq!(fault_guard.hits(), 1, "all pulls share one request");
}

/// Simulates a registry whose CDN accepts connections but never responds.
#[tokio::test(flavor = "multi_thread")]
async fn hanging_registry_leaves_fills_for_other_registries() {
    let (hanging, healthy) = (FakeRegistry::start().await, FakeRegistry::start().await);
    hanging.fault(On::blobs(), Fault::Hang(Stage::Headers));
    let (hanging_image, image) = (hello(1), hello(2));
    healthy.push(&image);
    let settings = format!(
        "upstream.hosts.\"other.example\" = {{ url = \"{}\" }}\nfill.in_flight_max = 16",
        healthy.url()
    );
    let node = Node::start(&hanging, &settings).await;
    let pull = node.pull(&hanging_image, "1");
    let mut requests = JoinSet::new();
    for n in 0..24_u8 {
        let pull = pull.clone();
        requests.spawn(async move { pull.blob(&Digest::sha256(&[n])).await.is_ok() });
    }
    // Downloads have 14 of the slots, and one registry gets half of them until it sends a byte.
    eventually(SOON, "the other requests are queued", || async {
        (node.report("/status").await["load"]["queued_fills"] == 24 - 7).then_some(())
    })
    .await;
    let name = format!("other.example/{}", image.repository());
    let pulled = Pull::new(&node.url, &name, "1").within(SOON).run().await.unwrap();
    assert_eq!(pulled.blobs.len(), image.blobs().len());
    assert!(
        requests.try_join_next().is_none(),
        "no request has ended to free a slot"
    );
}
