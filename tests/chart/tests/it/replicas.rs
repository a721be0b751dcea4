//! Tests of `registry.replicas: null`, which leaves the number of cache nodes to an autoscaler.

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::helm::{Chart, helms};
use super::platforms::installed;

/// Returns the number of cache nodes in the StatefulSet, and in the configuration of the cache nodes.
fn numbers(chart: &Chart) -> (Value, usize) {
    let objects = chart.render();
    let replicas = objects.of("StatefulSet").next().unwrap()["spec"]["replicas"].clone();
    let peers = &objects.configuration("cache-node.toml")["peers"];
    (replicas, peers.as_array().unwrap().len())
}

#[test]
#[ignore = "needs Helm"]
fn an_upgrade_keeps_the_number_that_an_autoscaler_has_set() {
    for chart in helms().into_iter().map(Chart::by) {
        let chart = chart.set("registry.replicas=null");
        let upgrade = |replicas: u32| {
            let cluster = Cluster::new("1.34.0", [installed(&json!({"replicas": replicas}), &json!({}))]);
            numbers(&chart.clone().with_cluster(&cluster))
        };
        assert_eq!(upgrade(5), (json!(5), 5));
        assert_eq!(upgrade(0), (json!(0), 1), "a paused cache stays paused");
        let first_install = numbers(&chart.clone().with_cluster(&Cluster::new("1.34.0", [])));
        assert_eq!(first_install, (json!(3), 3));
        assert_eq!(numbers(&chart), (Value::Null, 1), "GitOps tools leave the field alone");
        let without_volumes = chart.clone().set("registry.persistence.enabled=false").render();
        let strategy = &without_volumes.of("StatefulSet").next().unwrap()["spec"]["updateStrategy"];
        assert_eq!(strategy["type"], "RollingUpdate", "there may be several nodes");
        let warnings = chart.warnings();
        assert!(!warnings.contains("registry.replicas"), "{warnings}");
        assert!(!warnings.contains("pdb"), "{warnings}");
    }
}
