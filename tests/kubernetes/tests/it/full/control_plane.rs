//! Tests without an API server and after a power failure.

use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Fixture, Pod, Source};

use crate::full::{CACHED, READY, RUNNING};

#[test]
#[ignore = "long: 30 s, needs the test cluster"]
fn pulls_work_while_the_api_server_is_down() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let known = fixture.must(infra.publish(Source::Public, "no-api-known:1"));
    let unknown = fixture.must(infra.publish(Source::Public, "no-api-unknown:1"));
    let nodes = fixture.must(cluster.nodes());
    fixture.must(cluster.start(&Pod::new("no-api", &known).on(&nodes[0]), RUNNING));
    fixture.must(cluster.wait_cached(&known, CACHED));
    fixture.must(infra.stop_apiserver());
    let pulled: Vec<_> = [&unknown, &known]
        .into_iter()
        .flat_map(|image| nodes.iter().map(move |node| (node, image)))
        .map(|(node, image)| infra.pull(node, &format!("localhost:7439/{image}")))
        .collect();
    fixture.must(infra.start_apiserver());
    for pull in pulled {
        fixture.must(pull);
    }
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));
    fixture.must(cluster.kubectl(&["delete", "pods", "--all"]));
}

#[test]
#[ignore = "long: 180 s, needs the test cluster"]
fn cluster_recovers_from_a_power_failure_while_all_sources_are_down() {
    let mut fixture = Fixture::own_with_values(&["--set", "registry.persistence.enabled=true"]);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = fixture.must(infra.publish(Source::Public, "blackout:1"));
    let nodes = fixture.must(cluster.nodes());
    fixture.must(cluster.start(&Pod::new("blackout", &image).on(&nodes[0]), RUNNING));
    fixture.must(cluster.wait_cached(&image, CACHED));
    fixture.must(infra.stop_sources());
    fixture.must(infra.blackout());
    fixture.must(infra.end_blackout());
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));
    fixture.must(cluster.wait_running(&Pod::new("blackout", &image), RUNNING));
    let pod = Pod::new("blackout-elsewhere", &image).on(&nodes[1]);
    fixture.must(cluster.start(&pod, RUNNING));
    let found = fixture.must(cluster.pod(&pod));
    assert_eq!(fixture.must(image_of(&found)), format!("localhost:7439/{image}"));
    fixture.must(infra.start_sources());
    fixture.must(cluster.kubectl(&["delete", "pods", "--all"]));
    fixture.remove_kuik();
}
