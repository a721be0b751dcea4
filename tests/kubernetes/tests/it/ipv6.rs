//! A test on a cluster without IPv4.

use std::time::Duration;

use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Fixture, Pod, Source};

/// Timeout for a pod that pulls through the cache, and for its image to be completely cached.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "long: 50 s, needs the test cluster"]
fn default_install_works_without_ipv4() {
    let fixture = Fixture::own_without_ipv4();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = fixture.must(infra.publish(Source::Public, "ipv6:1"));
    let nodes = fixture.must(cluster.nodes());
    let first = Pod::new("ipv6-first", &image).on(&nodes[0]);
    fixture.must(cluster.start(&first, TIMEOUT));
    let found = fixture.must(cluster.pod(&first));
    assert!(
        found["status"]["podIP"].as_str().unwrap().contains(':'),
        "{}",
        found["status"]
    );
    assert_eq!(fixture.must(image_of(&found)), format!("localhost:7439/{image}"));
    fixture.must(cluster.wait_cached(&image, TIMEOUT));
    fixture.must(infra.stop_sources());
    fixture.must(cluster.start(&Pod::new("ipv6-second", &image).on(&nodes[1]), TIMEOUT));
}
