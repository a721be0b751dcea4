use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::{Json, Router};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::core::Selector;
use serde_json::{Value, json};
use testkit::fake_cache_node::FakeCacheNode;

use super::*;
use crate::statefulset::scale::Size;

/// A fake API server with three cache nodes. The pods of the first ones wait for volumes on a machine `gone`; the others
/// are ready.
#[derive(Default)]
struct Objects {
    n_waiting: usize,
    machine_exists: bool,
    /// Claims and pods that were deleted.
    deleted: Vec<String>,
    /// Reasons and texts of all events.
    events: Vec<(String, String)>,
    /// The last message to the cache nodes.
    told: Option<proto::v1::LostVolumes>,
}

type Cluster = Arc<Mutex<Objects>>;

impl Objects {
    fn pod(&self, ordinal: usize) -> Value {
        let name = format!("r-{ordinal}");
        let condition = if ordinal < self.n_waiting {
            json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"})
        } else {
            json!({"type": "Ready", "status": "True"})
        };
        let claim = json!({"claimName": format!("kuik-data-{name}")});
        let volumes = json!([{"name": "kuik-data", "persistentVolumeClaim": claim}]);
        json!({
            "metadata": {"name": name, "uid": format!("uid of {name}")}, "spec": {"containers": [], "volumes": volumes},
            "status": {"conditions": [condition]},
        })
    }

    fn get(&self, resource: &str, name: &str) -> Option<Value> {
        let exists = !self.deleted.iter().any(|deleted| deleted == name);
        let affinity = json!([{"key": "kubernetes.io/hostname", "operator": "In", "values": ["gone"]}]);
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": affinity}]}});
        match (resource, name) {
            ("pods", _) => Some(list((0..3).map(|ordinal| self.pod(ordinal)).collect())),
            ("nodes", _) => Some(list(vec![
                json!({"metadata": {"name": "n"}});
                usize::from(self.machine_exists)
            ])),
            ("persistentvolumes", _) => Some(json!({"metadata": {"name": name}, "spec": {"nodeAffinity": affinity}})),
            (_, claim) => exists.then(|| {
                let spec = json!({"volumeName": format!("volume-of-{claim}")});
                json!({"metadata": {"name": claim, "uid": format!("uid of {claim}")}, "spec": spec})
            }),
        }
    }
}

fn list(items: Vec<Value>) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items})
}

async fn answer(State(cluster): State<Cluster>, method: Method, uri: Uri, body: String) -> (StatusCode, Json<Value>) {
    let path: Vec<&str> = uri.path().trim_start_matches('/').split('/').collect();
    let (resource, name) = match path[..] {
        ["api", "v1", "namespaces", _, resource, name] | ["api", "v1", resource, name] => (resource, name),
        [.., resource] => (resource, ""),
        [] => unreachable!("a path has parts"),
    };
    let mut cluster = cluster.lock().unwrap();
    let body: Value = serde_json::from_str(&body).unwrap_or_default();
    if method == Method::POST {
        let text = |key: &str| body[key].as_str().unwrap().to_owned();
        cluster.events.push((text("reason"), text("note")));
        return (StatusCode::CREATED, Json(body));
    }
    if method == Method::DELETE {
        assert_eq!(body["preconditions"]["uid"], format!("uid of {name}"));
        cluster.deleted.push(name.to_owned());
        return (StatusCode::OK, Json(json!({"kind": "Status", "status": "Success"})));
    }
    match cluster.get(resource, name) {
        Some(object) => (StatusCode::OK, Json(object)),
        None => {
            let status =
                json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "message": "", "code": 404});
            (StatusCode::NOT_FOUND, Json(status))
        }
    }
}

/// Returns what happened to this cluster within some minutes.
async fn after(minutes: u64, objects: Objects, has_quorum: bool, replaces: bool) -> Objects {
    let cluster = Cluster::new(Mutex::new(objects));
    let client = Client::new(
        Router::new().fallback(answer).with_state(Arc::clone(&cluster)),
        "kuik-system",
    );
    let node = FakeCacheNode::default();
    node.set_availability(has_quorum, 0);
    let set = CacheNodeSet {
        awaited_revision: None,
        reference: ObjectReference::default(),
        pods: Selector::default(),
        size: Some(Size {
            replicas: 3,
            created_at: 1,
            generation: 1,
        }),
    };
    let (_sets, receiver) = watch::channel(Some(set));
    let install = Install {
        namespace: "kuik-system".to_owned(),
        fullname: "kuik".to_owned(),
        proxy_namespace: "kuik-system-proxy".to_owned(),
        cluster_domain: "cluster.local".to_owned(),
    };
    let watch = Watch::new(client, &install, CacheNodes::of_fakes(&[&node]), replaces);
    let found = watch.found();
    tokio::select! {
        () = watch.run(receiver) => panic!("it ended"),
        () = sleep(Duration::from_secs(60 * minutes)) => {}
    }
    let mut objects = std::mem::take(&mut *cluster.lock().unwrap());
    objects.told = found.borrow().clone();
    objects
}

fn waiting(n_waiting: usize) -> Objects {
    Objects {
        n_waiting,
        ..Objects::default()
    }
}

#[tokio::test(start_paused = true)]
async fn volume_on_a_lost_machine_is_reported_and_kept_by_default() {
    let objects = after(25, waiting(1), true, false).await;
    let [(reason, text)] = &objects.events[..] else {
        panic!("{:?}", objects.events)
    };
    assert_eq!(reason, "VolumeLost");
    for part in [
        "pod r-0 ",
        "volume-of-kuik-data-r-0 ",
        "on gone,",
        "delete --wait=false pvc/kuik-data-r-0 pod/r-0",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(objects.deleted, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn cache_nodes_are_told_of_lasting_losses_and_of_none_once_that_is_certain() {
    assert_eq!(after(0, waiting(1), true, false).await.told, None);
    assert_eq!(after(1, waiting(0), true, false).await.told.unwrap().volumes, []);
    let told = after(3, waiting(1), true, false).await.told.unwrap();
    let [lost] = &told.volumes[..] else { panic!("{told:?}") };
    assert_eq!((lost.pod.as_str(), lost.machine.as_str()), ("r-0", "gone"));
    assert!(
        lost.replacement
            .contains("delete --wait=false pvc/kuik-data-r-0 pod/r-0")
    );
}

#[tokio::test(start_paused = true)]
async fn pod_that_waits_for_an_existing_machine_is_no_problem() {
    let drained = Objects {
        machine_exists: true,
        ..waiting(1)
    };
    let objects = after(25, drained, true, true).await;
    assert!(
        objects.events.is_empty() && objects.deleted.is_empty(),
        "{:?}",
        objects.events
    );
}

#[tokio::test(start_paused = true)]
async fn lost_volume_is_replaced_after_ten_minutes_if_configured() {
    assert_eq!(after(9, waiting(1), true, true).await.deleted, [""; 0]);
    let objects = after(12, waiting(1), true, true).await;
    assert_eq!(objects.deleted, ["kuik-data-r-0", "r-0"]);
    assert_eq!(objects.events.last().unwrap().0, "VolumeReplaced");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_without_a_quorum_or_while_another_cache_node_is_missing() {
    for (n_waiting, has_quorum) in [(1, false), (2, true)] {
        let objects = after(25, waiting(n_waiting), has_quorum, true).await;
        assert_eq!(
            (objects.events.len(), objects.deleted.len()),
            (n_waiting, 0),
            "{:?}",
            objects.events
        );
    }
}
