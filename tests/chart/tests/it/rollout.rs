//! Tests of how an upgrade replaces cache nodes.

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::helm::{Chart, NAMESPACE, helms};
use super::platforms::installed;

/// The ConfigMap of cache nodes of this version.
const CURRENT: &str = "kuik-kube-image-keeper-config-4";

/// The ConfigMap of cache nodes of the first release.
const EARLIER: &str = "kuik-kube-image-keeper-config";

/// The storage of the cache nodes.
#[derive(Clone, Copy)]
enum Storage {
    Volumes,
    EmptyDirs,
}

/// Starts a fake cluster whose cache nodes are ready or not, by ordinal.
fn cluster(ready: &[bool], storage: Storage) -> Cluster {
    let n_ready = ready.iter().filter(|ready| **ready).count();
    let claim = json!({"metadata": {"name": "kuik-data"}, "spec": {"resources": {"requests": {"storage": "20Gi"}}}});
    let claims = match storage {
        Storage::Volumes => json!([claim]),
        Storage::EmptyDirs => Value::Null,
    };
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}});
    let spec = json!({"replicas": ready.len(), "updateStrategy": rolling, "volumeClaimTemplates": claims});
    let set = installed(&spec, &json!({"replicas": ready.len(), "readyReplicas": n_ready}));
    let pods = ready.iter().enumerate().map(|(ordinal, ready)| {
        let status = if *ready { "True" } else { "False" };
        let mut pod = pod(ordinal, 1, CURRENT);
        pod["status"] = json!({"conditions": [{"type": "Ready", "status": status}]});
        pod
    });
    Cluster::new("1.34.0", pods.chain([set]))
}

/// Returns the pod of a cache node that was created at this second and has this ConfigMap.
fn pod(ordinal: usize, second: u32, config: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": format!("kuik-kube-image-keeper-registry-{ordinal}"),
            "namespace": NAMESPACE,
            "creationTimestamp": format!("2026-01-31T10:59:{second:02}Z"),
        },
        "spec": {"volumes": [{"name": "config", "configMap": {"name": config}}]},
    })
}

fn strategy(chart: &Chart) -> Value {
    let objects = chart.render();
    objects.of("StatefulSet").next().unwrap()["spec"]["updateStrategy"].clone()
}

fn rolling(partition: usize) -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition}})
}

/// Kubernetes replaces the cache node with the highest ordinal first, even if another one is down.
#[test]
#[ignore = "long: 25 s, needs Helm"]
fn upgrade_does_not_stop_a_node_that_the_quorum_needs() {
    const DOWN: bool = false;
    const READY: bool = true;
    let table: [(&[bool], bool); 10] = [
        (&[READY, READY, READY], true),
        (&[DOWN, READY, READY], false),
        (&[READY, DOWN, READY], false),
        // The upgrade replaces the node that is down, which repairs it, for example after an image that does not start.
        (&[READY, READY, DOWN], true),
        // The quorum is lost already.
        (&[DOWN, DOWN, READY], true),
        (&[DOWN], true),
        // Of two nodes only one votes, and it may be either.
        (&[DOWN, READY], false),
        (&[READY, DOWN], true),
        (&[DOWN, READY, READY, READY, READY], true),
        (&[DOWN, DOWN, READY, READY, READY], false),
    ];
    for chart in helms().into_iter().map(Chart::by) {
        for (nodes, is_replaced) in table {
            let cluster = cluster(nodes, Storage::Volumes);
            let replicas = format!("registry.replicas={}", nodes.len());
            let chart = chart.clone().set(&replicas).with_cluster(&cluster);
            // The partition is always set, because Helm only removes fields of the last successful upgrade.
            let partition = if is_replaced { 0 } else { nodes.len() };
            assert_eq!(strategy(&chart), rolling(partition), "{nodes:?}");
            let warnings = chart.warnings();
            assert_eq!(
                warnings.contains("replaces none of them"),
                !is_replaced,
                "{nodes:?}: {warnings}"
            );
        }
    }
}

/// Kubernetes 1.37 deletes all outdated pods that are not ready at once.
#[test]
#[ignore = "needs Helm"]
fn upgrade_does_not_delete_several_empty_dirs_together() {
    const CRASHED: (&str, &str) = ("False", "2026-01-31T12:00:00Z");
    const NEVER_READY: (&str, &str) = ("False", "2026-01-31T11:00:00Z");
    const READY: (&str, &str) = ("True", "2026-01-31T11:00:20Z");
    for chart in helms().into_iter().map(Chart::by) {
        for (conditions, partition) in [
            ([CRASHED, CRASHED, CRASHED], 3),
            ([READY, CRASHED, CRASHED], 3),
            ([NEVER_READY, NEVER_READY, NEVER_READY], 0),
            ([NEVER_READY, NEVER_READY, CRASHED], 0),
        ] {
            let n_ready = conditions.iter().filter(|condition| **condition == READY).count();
            let set = installed(
                &json!({"replicas": 3}),
                &json!({"replicas": 3, "readyReplicas": n_ready}),
            );
            let pods = conditions.iter().enumerate().map(|(ordinal, (status, since))| {
                let mut pod = pod(ordinal, 1, CURRENT);
                let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
                pod["status"] = json!({"startTime": "2026-01-31T11:00:00Z", "conditions": [ready]});
                pod
            });
            let cluster = Cluster::new("1.34.0", pods.chain([set]));
            let chart = chart
                .clone()
                .set("registry.persistence.enabled=false")
                .with_cluster(&cluster);
            assert_eq!(strategy(&chart), rolling(partition), "{conditions:?}");
            assert_eq!(chart.warnings().contains("one at a time"), partition > 0);
        }
    }
}

/// `helm upgrade --wait` may time out while a cache node copies its blobs, and is then repeated.
#[test]
#[ignore = "needs Helm"]
fn repeated_upgrade_continues_where_kubernetes_waits_for_a_pod() {
    for chart in helms().into_iter().map(Chart::by) {
        let chart = chart.set("registry.persistence.enabled=false,image.registry=registry.test");
        let objects = chart.render();
        let template = &objects.of("StatefulSet").next().unwrap()["spec"]["template"];
        let running = |revisions: [&str; 3], unready: usize| {
            let spec = json!({"replicas": 3, "template": template});
            let status = json!({"replicas": 3, "readyReplicas": 2, "updateRevision": "new"});
            let pods = revisions.into_iter().enumerate().map(|(ordinal, revision)| {
                let name = format!("kuik-kube-image-keeper-registry-{ordinal}");
                let labels = json!({"controller-revision-hash": revision});
                let ready = if ordinal == unready { "False" } else { "True" };
                json!({
                    "apiVersion": "v1",
                    "kind": "Pod",
                    "metadata": {
                        "name": name,
                        "namespace": NAMESPACE,
                        "labels": labels,
                        "creationTimestamp": "2026-01-31T10:00:00Z",
                    },
                    "spec": template["spec"],
                    "status": {"conditions": [{"type": "Ready", "status": ready}]},
                })
            });
            Cluster::new("1.34.0", pods.chain([installed(&spec, &status)]))
        };
        for (revisions, unready, partition) in [
            (["old", "new", "new"], 1, 0),
            (["old", "old", "new"], 0, 3),
            (["old", "old", "new"], 1, 0),
            (["new", "new", "new"], 0, 0),
        ] {
            let cluster = running(revisions, unready);
            let chart = chart.clone().with_cluster(&cluster);
            assert_eq!(
                strategy(&chart),
                rolling(partition),
                "{revisions:?}, {unready} is not ready"
            );
            // Another image outdates all pods.
            let newer = chart.set("image.tag=newer");
            assert_eq!(strategy(&newer), rolling(3), "{revisions:?}, {unready} is not ready");
        }
    }
}

#[test]
#[ignore = "needs Helm"]
fn cache_nodes_without_volumes_are_replaced_one_after_the_other() {
    for chart in helms().into_iter().map(Chart::by) {
        let chart = chart.set("registry.persistence.enabled=false,image.registry=registry.test");
        assert_eq!(strategy(&chart), rolling(0), "a new installation, or Argo CD");
        for (first, partition) in [(true, 0), (false, 3)] {
            let running = cluster(&[first, true, true], Storage::EmptyDirs);
            assert_eq!(strategy(&chart.clone().with_cluster(&running)), rolling(partition));
        }
    }
}

/// Cache nodes of the first release do not give the vote of a lost disk to another one.
#[test]
#[ignore = "needs Helm"]
fn upgrade_from_the_first_release_waits_if_a_vote_was_lost() {
    let running = |last: &str, seconds: [u32; 3]| {
        let set = installed(&json!({"replicas": 3}), &json!({"replicas": 3, "readyReplicas": 3}));
        let pods = (0..).zip([EARLIER, EARLIER, last]).zip(seconds);
        let pods = pods.map(|((ordinal, config), second)| pod(ordinal, second, config));
        Cluster::new("1.34.0", pods.chain([set]))
    };
    for chart in helms().into_iter().map(Chart::by) {
        for (last, seconds, has_lost_vote) in [
            (EARLIER, [1, 1, 2], false),
            (EARLIER, [1, 30, 1], true),
            // An upgrade has begun, and the new cache node can continue the cluster.
            (CURRENT, [1, 1, 30], false),
        ] {
            let cluster = running(last, seconds);
            let chart = chart.clone().with_cluster(&cluster);
            let expected = if has_lost_vote {
                json!({"type": "OnDelete"})
            } else {
                rolling(0)
            };
            assert_eq!(strategy(&chart), expected, "{last} {seconds:?}");
            let forced = chart.clone().set("registry.updateStrategy.rollingUpdate.partition=0");
            assert_eq!(strategy(&forced), rolling(0));
            assert_eq!(chart.warnings().contains("with it a vote"), has_lost_vote);
        }
    }
}

#[test]
#[ignore = "needs Helm"]
fn upgrade_does_not_delete_the_only_copies() {
    for chart in helms().into_iter().map(Chart::by) {
        let one = chart.set("registry.replicas=1");
        let without_volume = one.clone().set("registry.persistence.enabled=false");
        assert_eq!(strategy(&without_volume), json!({"type": "OnDelete"}));
        let wanted = without_volume
            .clone()
            .set("registry.updateStrategy.rollingUpdate.partition=0");
        assert_eq!(strategy(&wanted), rolling(0));
        assert_eq!(strategy(&one.set("registry.persistence.enabled=true")), rolling(0));
        let running = cluster(&[true], Storage::EmptyDirs);
        let warnings = without_volume.with_cluster(&running).warnings();
        assert!(warnings.contains("upgrade with registry.replicas=3"), "{warnings}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn update_strategy_in_the_values_overrides_the_protection() {
    let one_down = cluster(&[false, true, true], Storage::Volumes);
    for chart in helms().into_iter().map(Chart::by) {
        let chart = chart.set("registry.persistence.enabled=true");
        assert_eq!(strategy(&chart), rolling(0));
        let by_hand = chart.clone().set("registry.updateStrategy.type=OnDelete");
        let forced = chart.set("registry.updateStrategy.rollingUpdate.partition=0");
        for (chart, expected) in [(by_hand, json!({"type": "OnDelete"})), (forced, rolling(0))] {
            assert_eq!(strategy(&chart), expected);
            assert_eq!(strategy(&chart.with_cluster(&one_down)), expected);
        }
    }
}

#[test]
#[ignore = "needs Helm"]
fn another_number_of_cache_nodes_restarts_no_pod() {
    let chart = super::chart();
    let templates = |replicas: u32| {
        let objects = chart.clone().set(&format!("registry.replicas={replicas}")).render();
        let workloads = ["StatefulSet", "DaemonSet", "Deployment"].map(|kind| {
            let templates = objects.of(kind).map(|workload| workload["spec"]["template"].clone());
            templates.collect::<Vec<_>>()
        });
        assert_eq!(workloads.each_ref().map(Vec::len), [1, 1, 2]);
        workloads
    };
    assert_eq!(templates(3), templates(5));
}

#[test]
#[ignore = "needs Helm"]
fn number_of_cache_nodes_changes_only_when_no_earlier_release_runs() {
    for chart in helms().into_iter().map(Chart::by) {
        let running = |config: &str, pods: [&str; 3]| {
            let volumes = json!([{"name": "config", "configMap": {"name": config}}]);
            let spec = json!({"replicas": 3, "template": {"spec": {"volumes": volumes}}});
            let set = installed(&spec, &json!({"replicas": 3, "readyReplicas": 3}));
            let pods = (0..).zip(pods).map(|(ordinal, config)| pod(ordinal, 1, config));
            Cluster::new("1.34.0", pods.chain([set]))
        };
        let current = running(CURRENT, [CURRENT; 3]);
        let updating = running(CURRENT, [EARLIER, CURRENT, CURRENT]);
        let earlier = running(EARLIER, [EARLIER; 3]);
        let upgrade = |cluster: &Cluster, replicas: u32| {
            let chart = chart.clone().set(&format!("registry.replicas={replicas}"));
            chart.with_cluster(cluster).text().err().unwrap_or_default()
        };
        for replicas in [1, 5] {
            assert_eq!(upgrade(&current, replicas), "");
            for unfinished in [&earlier, &updating] {
                assert!(upgrade(unfinished, replicas).contains("upgrade first, with registry.replicas=3"));
            }
        }
        assert_eq!(upgrade(&earlier, 3), "");
    }
}
