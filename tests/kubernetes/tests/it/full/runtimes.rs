//! Tests of container runtimes that cannot pull through the proxy.

use std::time::Duration;

use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Fixture, Pod};

use crate::full::{RUNNING, cached_image};

/// How long pulls fail before the controllers restore the original image, with some reserve.
const RESTORED: Duration = Duration::from_secs(100);

const HOSTS: &str = "/etc/containerd/certs.d/localhost:7439";

/// CRI-O does this by default.
#[test]
#[ignore = "long: 180 s, needs the test cluster"]
fn original_image_is_restored_if_the_runtime_requires_tls_for_localhost() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = cached_image(&fixture, "wants-tls");
    // Not the first node, which has the image already.
    let node = fixture.must(cluster.nodes()).remove(2);
    let url = "https://localhost:7439";
    let wants_tls = format!(
        "mkdir -p {HOSTS} && printf 'server = \"%s\"\\n[host.\"%s\"]\\ncapabilities = [\"pull\", \"resolve\"]\\n' {url} {url} \
         > {HOSTS}/hosts.toml"
    );
    fixture.must(infra.exec(&node, &["sh", "-c", &wants_tls]));
    let pod = Pod::new("wants-tls-first", &image).on(&node);
    let took = fixture.must(cluster.start(&pod, RESTORED + RUNNING));
    println!("running {:.1} s after it was created", took.as_secs_f64());
    let found = fixture.must(cluster.pod(&pod));
    assert_eq!(fixture.must(image_of(&found)), image);
    let reason = found["metadata"]["annotations"]["kuik.enix.io/restored"]
        .as_str()
        .unwrap();
    assert!(reason.contains("insecure = true"), "{reason}");
    let next = Pod::new("wants-tls-next", &image).on(&node);
    let next_took = fixture.must(cluster.start(&next, RESTORED + RUNNING));
    println!("the next pod: {:.1} s", next_took.as_secs_f64());
    assert!(next_took < took / 2, "the next pod on the node should not wait again");
    fixture.must(infra.exec(&node, &["rm", "-r", HOSTS]));
    fixture.must(cluster.kubectl(&["delete", "pods", "--all"]));
}
