//! Generates the objects of a large cluster. They need a few bytes in memory, and their JSON is as large as that of
//! real objects.

use proto::pod::{ANNOTATION_REWRITE_IMAGES, ImageField, LABEL_MANAGED, original_image_key};
use serde_json::{Value, json};

use super::store::{Object, VERSION};

/// The namespace of kuik.
pub(crate) const NAMESPACE: &str = "kuik-system";
const CREATED: &str = "2026-01-01T00:00:00Z";
/// Number of images in the status of a node.
const IMAGES_OF_NODE: usize = 50;
/// Number of namespaces with deployments.
const NAMESPACES: u32 = 500;
/// One of this many images is private.
const PRIVATE_EVERY: u32 = 5;
/// The registry of private images.
const PRIVATE_HOST: &str = "private.test";

/// The stage in the lifecycle of a pod.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Pending,
    Scheduled,
    Creating,
    Running,
    Ready,
    Terminating,
    Ended,
}

/// A deployment, which determines the image and namespace of its pods.
#[derive(Clone, Copy)]
pub(crate) struct Deployment {
    pub(crate) number: u32,
    /// Number of images in the cluster, which the deployments share.
    pub(crate) n_images: u32,
}

/// A pod of a deployment.
#[derive(Clone, Copy)]
pub(crate) struct Pod {
    pub(crate) deployment: Deployment,
    pub(crate) number: u32,
    pub(crate) node: u32,
    pub(crate) stage: Stage,
}

/// A Kubernetes node.
#[derive(Clone, Copy)]
pub(crate) struct Node {
    pub(crate) number: u32,
    pub(crate) heartbeat: u32,
}

impl Deployment {
    fn name(self) -> String {
        format!("deployment-{:05}", self.number)
    }

    pub(crate) fn key(self) -> String {
        format!("{}/{}", self.namespace(), self.name())
    }

    pub(crate) fn namespace(self) -> String {
        format!("team-{:03}", self.number % NAMESPACES)
    }

    /// Returns the image's repository, with its registry.
    pub(crate) fn repository(self) -> String {
        let image = self.number % self.n_images;
        let host = if self.is_private() { PRIVATE_HOST } else { "docker.io" };
        format!("{host}/company/application-{image:05}")
    }

    pub(crate) fn image(self) -> String {
        format!("{}:1.27.3", self.repository())
    }

    pub(crate) fn is_private(self) -> bool {
        (self.number % self.n_images).is_multiple_of(PRIVATE_EVERY)
    }

    fn pull_secrets(self) -> Value {
        if self.is_private() {
            json!([{"name": "registry"}])
        } else {
            json!([])
        }
    }

    /// Returns typical containers: an application with its settings, and the sidecar of a service mesh.
    fn containers(self, prefix: &str) -> Value {
        let variables: Vec<Value> = (0..20)
            .map(|n| json!({"name": format!("APPLICATION_SETTING_{n:02}"), "value": format!("https://service-{n}.example.test/path")}))
            .collect();
        let probe = json!({
            "httpGet": {"path": "/healthz", "port": 8080, "scheme": "HTTP"}, "initialDelaySeconds": 5,
            "timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3,
        });
        let container = |name: &str, image: &str| {
            json!({
                "name": name, "image": format!("{prefix}{image}"), "env": variables, "livenessProbe": probe, "readinessProbe": probe,
                "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}],
                "resources": {"limits": {"memory": "512Mi"}, "requests": {"cpu": "100m", "memory": "256Mi"}},
                "volumeMounts": [{"name": "token", "readOnly": true, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}],
                "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File", "imagePullPolicy": "IfNotPresent",
            })
        };
        json!([container("application", &self.image()), container("mesh", MESH)])
    }
}

/// The image of the sidecar in all pods.
pub(crate) const MESH: &str = "docker.io/mesh/proxy:1.24.0";

impl Object for Deployment {
    fn json(&self, version: u64) -> String {
        let (name, namespace) = (self.name(), self.namespace());
        let labels = json!({"app.kubernetes.io/name": name});
        let object = json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {
                "name": name, "namespace": namespace, "uid": format!("deployment-{}", self.number), "labels": labels,
                "resourceVersion": version.to_string(), "generation": 3, "creationTimestamp": CREATED,
                "managedFields": managed_fields("deployment-controller"),
            },
            "spec": {
                "replicas": 10, "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {
                        "containers": self.containers(""), "imagePullSecrets": self.pull_secrets(), "serviceAccountName": "default",
                        "restartPolicy": "Always", "terminationGracePeriodSeconds": 30, "dnsPolicy": "ClusterFirst",
                    },
                },
            },
            "status": {"observedGeneration": 3, "replicas": 10, "updatedReplicas": 10, "readyReplicas": 10, "availableReplicas": 10},
        });
        object.to_string()
    }
}

impl Pod {
    pub(crate) fn key(self) -> String {
        format!("{}/{}", self.deployment.namespace(), self.name())
    }

    fn name(self) -> String {
        format!("{}-5d4f8c7b9d-{:06x}", self.deployment.name(), self.number)
    }

    pub(crate) fn node_name(self) -> String {
        node_name(self.node)
    }

    fn status(self) -> Value {
        if self.stage < Stage::Creating {
            return json!({"phase": "Pending", "qosClass": "Burstable"});
        }
        let (is_ready, runs) = (
            self.stage == Stage::Ready,
            self.stage >= Stage::Running && self.stage < Stage::Ended,
        );
        let state = match (runs, self.stage) {
            (true, _) => json!({"running": {"startedAt": CREATED}}),
            (false, Stage::Ended) => {
                json!({"terminated": {"exitCode": 0, "reason": "Completed", "finishedAt": CREATED}})
            }
            (false, _) => json!({"waiting": {"reason": "ContainerCreating"}}),
        };
        let container = |name: &str, image: &str| {
            let id = if self.stage >= Stage::Running {
                format!("{image}@sha256:{:064x}", 7)
            } else {
                String::new()
            };
            json!({
                "name": name, "state": state, "lastState": {}, "ready": is_ready, "restartCount": 0, "started": runs,
                "image": image, "imageID": id, "containerID": format!("containerd://{:064x}", self.number),
            })
        };
        let condition = |kind: &str, holds: bool| {
            json!({
                "type": kind, "status": if holds { "True" } else { "False" }, "lastProbeTime": null, "lastTransitionTime": CREATED,
            })
        };
        json!({
            "phase": if self.is_pending() { "Pending" } else { "Running" },
            "conditions": [
                condition("PodReadyToStartContainers", runs), condition("Initialized", true), condition("Ready", is_ready),
                condition("ContainersReady", is_ready), condition("PodScheduled", true),
            ],
            "hostIP": "10.1.2.3", "podIP": "10.2.3.4", "podIPs": [{"ip": "10.2.3.4"}], "startTime": CREATED,
            "containerStatuses": [container("application", &self.deployment.image()), container("mesh", MESH)],
            "qosClass": "Burstable",
        })
    }
}

impl Object for Pod {
    fn is_pending(&self) -> bool {
        self.stage < Stage::Running
    }

    fn json(&self, version: u64) -> String {
        let deployment = self.deployment;
        let original = |name: &str| original_image_key(ImageField::Container, name);
        let mut object = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {
                "name": self.name(), "namespace": deployment.namespace(), "uid": format!("00000000-0000-4000-8000-{:012x}", self.number),
                "resourceVersion": version.to_string(), "creationTimestamp": CREATED,
                "labels": {"app.kubernetes.io/name": deployment.name(), "pod-template-hash": "5d4f8c7b9d", LABEL_MANAGED: "true"},
                "annotations": {
                    ANNOTATION_REWRITE_IMAGES: "true", original("application"): deployment.image(), original("mesh"): MESH,
                    "prometheus.io/scrape": "true", "prometheus.io/port": "15020", "prometheus.io/path": "/stats/prometheus",
                },
                "ownerReferences": [{
                    "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": deployment.name(), "uid": "r", "controller": true,
                    "blockOwnerDeletion": true,
                }],
                "managedFields": managed_fields("kubelet"),
            },
            "spec": {
                "containers": deployment.containers("localhost:7439/"), "imagePullSecrets": deployment.pull_secrets(),
                "serviceAccountName": "default", "serviceAccount": "default", "restartPolicy": "Always", "priority": 0,
                "terminationGracePeriodSeconds": 30, "dnsPolicy": "ClusterFirst", "schedulerName": "default-scheduler",
                "volumes": [{"name": "token", "projected": {"defaultMode": 420, "sources": [
                    {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
                    {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                ]}}],
                "tolerations": [
                    {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
                    {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
                ],
            },
            "status": self.status(),
        });
        if self.stage > Stage::Pending {
            object["spec"]["nodeName"] = json!(self.node_name());
        }
        if self.stage >= Stage::Terminating {
            object["metadata"]["deletionTimestamp"] = json!(CREATED);
        }
        object.to_string()
    }
}

impl Node {
    pub(crate) fn key(self) -> String {
        node_name(self.number)
    }

    /// Returns the key and the JSON of the node's proxy.
    pub(crate) fn proxy(self) -> (String, String) {
        let name = format!("kuik-proxy-{}", self.key());
        let labels = json!({"app.kubernetes.io/component": "proxy"});
        let pod = json!({
            "metadata": {"name": name, "namespace": NAMESPACE, "resourceVersion": VERSION, "labels": labels},
            "spec": {"nodeName": self.key(), "containers": [{"name": "proxy", "image": "kuik.test/kuik:1"}]},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        });
        (format!("{NAMESPACE}/{name}"), pod.to_string())
    }
}

impl Object for Node {
    fn json(&self, version: u64) -> String {
        let image = |n: usize| {
            let name = format!("localhost:7439/docker.io/company/application-{n:05}");
            json!({"names": [format!("{name}@sha256:{n:064x}"), format!("{name}:1.27.3")], "sizeBytes": 123_456_789})
        };
        let name = self.key();
        let object = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {
                "name": name, "uid": name, "resourceVersion": version.to_string(), "creationTimestamp": CREATED,
                "labels": {"kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64", "kubernetes.io/hostname": name},
                "managedFields": managed_fields("kubelet"),
            },
            "spec": {"podCIDR": "10.2.3.0/24", "providerID": format!("cloud:///{name}")},
            "status": {
                "capacity": {"cpu": "32", "memory": "128Gi", "pods": "110"},
                "conditions": [{
                    "type": "Ready", "status": "True", "reason": "KubeletReady", "message": "kubelet is posting ready status",
                    "lastHeartbeatTime": format!("2026-01-01T00:00:{:02}Z", self.heartbeat % 60), "lastTransitionTime": CREATED,
                }],
                "images": (0..IMAGES_OF_NODE).map(image).collect::<Vec<_>>(),
            },
        });
        object.to_string()
    }
}

fn node_name(number: u32) -> String {
    format!("node-{number:04}")
}

/// Returns the managed fields, which are a third of a real object's size.
fn managed_fields(manager: &str) -> Value {
    let fields: serde_json::Map<String, Value> = (0..40)
        .map(|n| {
            (
                format!("f:aFieldOfTheObject{n:02}"),
                json!({"f:name": {}, "f:value": {}}),
            )
        })
        .collect();
    json!([{
        "manager": manager, "operation": "Update", "apiVersion": "v1", "time": CREATED, "fieldsType": "FieldsV1",
        "fieldsV1": {"f:spec": fields},
    }])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_as_large_as_real_ones() {
        let deployment = Deployment {
            number: 5,
            n_images: 100,
        };
        let pod = Pod {
            deployment,
            number: 1,
            node: 1,
            stage: Stage::Ready,
        };
        for (json, least) in [
            (pod.json(1), 8_000),
            (deployment.json(1), 6_000),
            (
                Node {
                    number: 1,
                    heartbeat: 1,
                }
                .json(1),
                10_000,
            ),
        ] {
            assert!(json.len() > least && json.len() < 2 * least, "{}: {json}", json.len());
        }
    }
}
