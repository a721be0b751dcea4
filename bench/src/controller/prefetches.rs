//! Creates Prefetches for all nodes, and simulates the kubelets that run their pods: one container a second.

use std::time::Duration;

use serde_json::{Value, json};

use super::Size;
use super::api_server::{ApiServer, PREFETCH_PODS};
use super::objects::NAMESPACE;
use super::store::{Selection, VERSION};

const IMAGES_PER_PREFETCH: u32 = 5;
const CONTAINER_TIME: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(super) async fn run(size: Size, server: &ApiServer) {
    let pod = json!({
        "metadata": {"namespace": NAMESPACE, "labels": {"app.kubernetes.io/component": "prefetch"}},
        "spec": {"containers": [{"image": "kuik.test/kuik:1"}]},
    });
    let metadata = json!({"name": "kuik-prefetch", "uid": "template"});
    let template = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": metadata, "template": pod});
    server
        .collection("podtemplates")
        .load(format!("{NAMESPACE}/kuik-prefetch"), template.to_string());
    for number in 0..size.prefetches {
        let image = |n: u32| format!("models.test/set-{number}/model-{n}:1");
        let name = format!("prefetch-{number}");
        let object = json!({
            "apiVersion": "kuik.enix.io/v1alpha1", "kind": "Prefetch",
            "metadata": {"name": name, "uid": name, "generation": 1, "resourceVersion": VERSION},
            "spec": {"images": (0..IMAGES_PER_PREFETCH).map(image).collect::<Vec<_>>()},
        });
        server.collection("prefetches").put(name, object.to_string());
    }
    let (pods, all_pods) = (server.collection(PREFETCH_PODS), server.collection("pods"));
    loop {
        tokio::time::sleep(CONTAINER_TIME).await;
        for pod in pods.list("", None, usize::MAX, Selection::All).items {
            let mut pod: Value = serde_json::from_str(&pod).unwrap_or_default();
            let key = format!("{NAMESPACE}/{}", pod["metadata"]["name"].as_str().unwrap_or_default());
            // The watch of all pods sees prefetch pods too.
            if run_next_container(&mut pod) {
                drop((
                    pods.put(key.clone(), pod.to_string()),
                    all_pods.put(key, pod.to_string()),
                ))
            } else {
                drop(all_pods.delete(&key))
            }
        }
    }
}

/// Returns whether a container was left to run.
fn run_next_container(pod: &mut Value) -> bool {
    let mut statuses = pod["status"]["initContainerStatuses"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let containers =
        ["initContainers", "containers"].map(|kind| pod["spec"][kind].as_array().cloned().unwrap_or_default());
    let Some(next) = containers.iter().flatten().nth(statuses.len()) else {
        return false;
    };
    let disk = json!({"usedBytes": 1, "totalBytes": 100}).to_string();
    let state = json!({"terminated": {"exitCode": 0, "message": disk}});
    statuses.push(json!({"name": next["name"], "imageID": format!("image@sha256:{:064x}", 7), "state": state}));
    pod["status"]["initContainerStatuses"] = json!(statuses);
    pod["metadata"]["resourceVersion"] = json!(VERSION);
    true
}

/// Returns the number of pairs of a node and an image that the statuses report as done.
pub(super) fn n_pulled(server: &ApiServer) -> u64 {
    let objects = server
        .collection("prefetches")
        .list("", None, usize::MAX, Selection::All)
        .items;
    let objects = objects
        .iter()
        .filter_map(|object| serde_json::from_str::<Value>(object).ok());
    let images = objects.flat_map(|object| object["status"]["images"].as_array().cloned().unwrap_or_default());
    images.filter_map(|image| image["nodes"].as_u64()).sum()
}
