use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, patch};
use axum::{Json, Router};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::core::Selector;
use serde_json::Value;
use testkit::fake_cache_node::FakeCacheNode;
use tokio::sync::watch;
use tokio::time::sleep;

use super::*;
use crate::cache_nodes::CacheNodes;
use crate::statefulset::availability;
use crate::statefulset::scale::Size;

/// A fake API server with the pods of the cache nodes.
#[derive(Default)]
struct Objects {
    /// The conditions of each pod.
    pods: BTreeMap<String, Vec<Value>>,
    denies: bool,
    n_patches: usize,
}

type Cluster = Arc<Mutex<Objects>>;

async fn list(State(cluster): State<Cluster>) -> Json<Value> {
    let cluster = cluster.lock().unwrap();
    let pod = |(name, conditions): (&String, &Vec<Value>)| {
        let metadata = json!({"name": name, "uid": name});
        json!({"metadata": metadata, "status": {"conditions": conditions}})
    };
    let pods: Vec<Value> = cluster.pods.iter().map(pod).collect();
    Json(json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": pods}))
}

/// Merges conditions by type, as the API server does.
async fn patch_status(
    State(cluster): State<Cluster>,
    Path(name): Path<String>,
    Json(patch): Json<Value>,
) -> (StatusCode, Json<Value>) {
    let mut cluster = cluster.lock().unwrap();
    cluster.n_patches += 1;
    if cluster.denies {
        let status =
            json!({"kind": "Status", "status": "Failure", "reason": "Forbidden", "message": "no", "code": 403});
        return (StatusCode::FORBIDDEN, Json(status));
    }
    assert_eq!(patch["metadata"]["uid"], name.as_str());
    let conditions = cluster.pods.get_mut(&name).unwrap();
    for new in patch["status"]["conditions"].as_array().unwrap() {
        conditions.retain(|condition| condition["type"] != new["type"]);
        conditions.push(new.clone());
    }
    (StatusCode::OK, Json(json!({"metadata": {"name": name}})))
}

fn new_pod() -> Vec<Value> {
    vec![json!({"type": "Ready", "status": "True"})]
}

/// Runs `scenario` on a cluster with three cache nodes while the cache is watched.
async fn while_watching(scenario: impl AsyncFnOnce(&Cluster, &FakeCacheNode)) {
    while_watching_space(async |cluster, node, _| scenario(cluster, node).await).await;
}

/// The same for a scenario that also sets whether the cache needs free space.
async fn while_watching_space(scenario: impl AsyncFnOnce(&Cluster, &FakeCacheNode, watch::Sender<Option<bool>>)) {
    let pods = ["r-0", "r-1", "r-2"].map(|name| (name.to_owned(), new_pod()));
    let cluster = Cluster::new(Mutex::new(Objects {
        pods: pods.into(),
        ..Objects::default()
    }));
    let pods = "/api/v1/namespaces/kuik-system/pods";
    let routes = Router::new()
        .route(pods, get(list))
        .route(&format!("{pods}/{{name}}/status"), patch(patch_status))
        .with_state(Arc::clone(&cluster));
    let reference = ObjectReference {
        namespace: Some("kuik-system".to_owned()),
        ..ObjectReference::default()
    };
    let set = CacheNodeSet {
        awaited_revision: None,
        reference,
        pods: Selector::default(),
        size: Some(Size {
            replicas: 3,
            created_at: 1,
            generation: 1,
        }),
    };
    let (_sets, receiver) = watch::channel(Some(set));
    let (node, (needs_space, space)) = (FakeCacheNode::default(), watch::channel(None));
    let client = Client::new(routes, "default");
    let watching = availability::watch(
        client,
        CacheNodes::of_fakes(&[&node]),
        receiver,
        space,
        watch::Sender::default(),
    );
    tokio::select! {
        never = watching => match never {},
        () = scenario(&cluster, &node, needs_space) => {}
    }
}

fn reasons(cluster: &Cluster) -> Vec<String> {
    reasons_of(REDUNDANT, cluster)
}

/// Returns the distinct reasons of a condition on all pods; an empty one for a pod without it.
fn reasons_of(kind: &str, cluster: &Cluster) -> Vec<String> {
    let cluster = cluster.lock().unwrap();
    let reason = |conditions: &Vec<Value>| {
        assert_eq!(conditions[0]["type"], "Ready", "the conditions of others stay");
        let condition = conditions.iter().find(|condition| condition["type"] == kind);
        condition.map_or_else(String::new, |found| found["reason"].as_str().unwrap().to_owned())
    };
    let mut reasons: Vec<String> = cluster.pods.values().map(reason).collect();
    reasons.dedup();
    reasons
}

#[tokio::test(start_paused = true)]
async fn pods_get_the_condition_and_it_is_written_only_when_it_changes() {
    while_watching(async |cluster, node| {
        node.set_availability(true, 1);
        sleep(Duration::from_secs(600)).await;
        assert_eq!(reasons(cluster), ["Redundant"]);
        assert_eq!(cluster.lock().unwrap().n_patches, 3);

        cluster.lock().unwrap().pods.insert("r-1".to_owned(), new_pod());
        sleep(Duration::from_secs(15)).await;
        assert_eq!(reasons(cluster), ["Redundant"], "the new pod has it too");
        assert_eq!(cluster.lock().unwrap().n_patches, 4);

        node.set_availability(true, 0);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(reasons(cluster), ["NoRedundancy"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn election_changes_nothing_and_a_lost_quorum_does() {
    while_watching(async |cluster, node| {
        node.set_availability(true, 1);
        sleep(Duration::from_secs(15)).await;
        node.set_availability(false, 0);
        sleep(Duration::from_secs(20)).await;
        assert_eq!(reasons(cluster), ["Redundant"]);
        sleep(Duration::from_secs(40)).await;
        assert_eq!(reasons(cluster), ["NoQuorum"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn pods_say_that_the_cache_is_full_only_if_it_stays_so() {
    while_watching_space(async |cluster, node, needs_space| {
        node.set_availability(true, 1);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(reasons_of(FULL, cluster), [""], "unknown");
        for (is_short, minutes, expected) in [
            (false, 1, "HasRoom"),
            (true, 10, "HasRoom"),
            (true, 10, "ImagesInUse"),
            (false, 1, "HasRoom"),
        ] {
            needs_space.send_replace(Some(is_short));
            sleep(Duration::from_secs(minutes * 60)).await;
            assert_eq!(reasons_of(FULL, cluster), [expected]);
        }
        assert_eq!(reasons(cluster), ["Redundant"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn missing_permission_causes_few_requests_and_works_once_it_is_granted() {
    while_watching(async |cluster, node| {
        node.set_availability(true, 1);
        cluster.lock().unwrap().denies = true;
        sleep(Duration::from_secs(300)).await;
        assert_eq!(cluster.lock().unwrap().n_patches, 1);
        cluster.lock().unwrap().denies = false;
        sleep(Duration::from_secs(600)).await;
        assert_eq!(reasons(cluster), ["Redundant"]);
    })
    .await;
}

#[test]
fn cache_with_a_majority_on_one_machine_is_not_redundant() {
    let finding = |machines: [&str; 3]| {
        let pod = |(ordinal, machine)| {
            let metadata = json!({"name": format!("r-{ordinal}"), "namespace": "kuik"});
            serde_json::from_value(json!({"metadata": metadata, "spec": {"nodeName": machine, "containers": []}}))
                .unwrap()
        };
        let pods: Vec<Pod> = machines.into_iter().enumerate().map(pod).collect();
        Finding::of_machines(Some(Availability::Tolerates(1)), &pods)
    };
    assert_eq!(finding(["a", "b", "c"]), None);
    let shared = finding(["b", "b", "c"]).unwrap();
    assert_eq!((shared.status, shared.reason), ("False", "SharedMachine"));
    assert!(
        shared.message.ends_with("--namespace kuik delete pod r-1"),
        "{shared:?}"
    );
}

#[test]
fn transition_time_changes_only_with_the_status() {
    let at = |second| Timestamp::from_second(second).unwrap();
    let mut pod = Pod::default();
    let mut written = |availability, replicas, second| {
        let condition = Finding::of(availability, replicas).missing_on(&pod, at(second))?;
        let found = (
            condition.status.clone(),
            condition.last_transition_time.clone().unwrap().0,
        );
        pod.status.get_or_insert_default().conditions = Some(vec![condition]);
        Some(found)
    };
    let [positive, negative, unknown] = ["True", "False", "Unknown"].map(str::to_owned);
    let tolerates = |tolerance| Some(Availability::Tolerates(tolerance));
    assert_eq!(written(tolerates(2), 5, 1), Some((positive.clone(), at(1))));
    assert_eq!(written(tolerates(2), 5, 2), None);
    assert_eq!(written(tolerates(1), 5, 3), Some((positive, at(1))), "another message");
    assert_eq!(written(tolerates(0), 5, 4), Some((negative.clone(), at(4))));
    assert_eq!(
        written(Some(Availability::NoQuorum), 5, 5),
        Some((negative.clone(), at(4)))
    );
    assert_eq!(
        written(tolerates(0), 1, 6),
        Some((negative, at(4))),
        "a single cache node"
    );
    assert_eq!(written(None, 1, 7), Some((unknown, at(7))));
}
