//! `kuik-controller self-test`: checks that an install works. `helm test` runs it.
//!
//! It checks that the API server calls the webhook for a new pod (by a dry run, which creates no pod), that the cache nodes
//! and proxies are ready, that the cache has a quorum, and in mirror mode that the container runtime of its node is
//! configured. Each check is retried for a minute, because the
//! components need a moment after an install.

use std::net::SocketAddr;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use kube::api::PostParams;
use kube::core::NamespaceResourceScope;
use kube::{Api, Client, Resource, ResourceExt};
use proto::mirror::{self, MirrorReport};
use proto::pod::LABEL_MANAGED;
use proto::report::{NO_QUORUM, NodeStatus};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::kubernetes::object_name::ObjectName;

/// Time for each check with its retries. `helm test` gives up after five minutes.
const DEADLINE: Duration = Duration::from_secs(60);
/// Pause between two attempts.
const RETRY: Duration = Duration::from_secs(1);
/// Timeout for one response of the proxy.
const ANSWER: Duration = Duration::from_secs(5);
/// Maximum number of bytes read from the proxy's response. More than a status line needs.
const ANSWER_BYTES_MAX: u64 = 4096;
/// Maximum number of bytes read from a cache node's response. More than its status needs.
const STATUS_BYTES_MAX: u64 = 1 << 20;

/// A check that failed.
#[derive(Debug, thiserror::Error)]
pub enum SelfTestError {
    /// The API server refused the request or did not respond.
    #[error("API server request for namespace {namespace} failed")]
    Api {
        /// The namespace of the request.
        namespace: String,
        /// The API server's error.
        source: Box<kube::Error>,
    },
    /// The webhook did not change the pod.
    #[error("the API server does not call the webhook for a pod in namespace {0}")]
    NotCalled(String),
    /// Some pods are unavailable or not ready.
    #[error("{ready} of {wanted} {parts} are ready: kubectl --namespace {namespace} describe pods tells why")]
    NotReady {
        /// The component: cache nodes or proxies.
        parts: &'static str,
        /// Number of ready pods.
        ready: i32,
        /// Number of pods that should be ready.
        wanted: i32,
        /// Namespace of the component.
        namespace: String,
    },
    /// The cache nodes are ready, but have no quorum and so cannot record anything.
    #[error("{NO_QUORUM}; kubectl kuik status shows which cache nodes are missing")]
    NoQuorum,
    /// The container runtime of this node does not know the proxy.
    #[error("kuik is not the mirror of this node: {0}; kubectl kuik preflight checks all nodes")]
    NoMirror(String),
    /// The proxy does not respond, or not as a registry does.
    #[error("proxy at {address}: {reason}")]
    Proxy {
        /// Host and port of the proxy.
        address: String,
        /// The error, or the unexpected response.
        reason: String,
    },
}

/// The components to check, besides the webhook.
#[derive(Debug, Clone, Default)]
pub struct SelfTestTargets {
    /// StatefulSet of the cache nodes.
    pub cache_nodes: Option<ObjectName>,
    /// DaemonSet of the proxies. When it is `None`, the proxy on the local node is checked instead.
    pub proxies: Option<ObjectName>,
    /// Port of the proxy on the local node.
    pub proxy_port: u16,
    /// Address of the cache nodes' admin ports, `host:port`, where the name has an address for each node.
    pub cache_status: Option<String>,
    /// Whether the webhook is not checked, because it rewrites no pods.
    pub skips_webhook: bool,
    /// The admin port of this node's proxy, in mirror mode.
    pub mirror_report: Option<SocketAddr>,
}

/// The result of the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SelfTestReport {
    /// Number of cache nodes that can still be lost. `None` if their status was not checked, or cannot be reached from
    /// here, for example because of a network policy.
    pub failure_tolerance: Option<u32>,
    /// Whether this node's container runtime has used the proxy as its mirror. `None` if that was not checked, or the
    /// proxy cannot be reached from here.
    pub is_mirror_used: Option<bool>,
}

/// Runs all checks. `namespace` must be one whose pods the webhook rewrites.
///
/// # Errors
/// [`SelfTestError`] of the last attempt, after a minute.
pub async fn self_test(
    client: &Client,
    namespace: &str,
    targets: &SelfTestTargets,
) -> Result<SelfTestReport, SelfTestError> {
    if !targets.skips_webhook {
        retry(|| check_webhook(client, namespace)).await?;
    }
    match &targets.proxies {
        Some(daemon_set) => retry(|| check_proxies(client, daemon_set)).await?,
        None => retry(|| check_proxy(targets.proxy_port)).await?,
    }
    if let Some(stateful_set) = &targets.cache_nodes {
        retry(|| check_cache_nodes(client, stateful_set)).await?;
    }
    let failure_tolerance = match &targets.cache_status {
        Some(address) => retry(|| check_quorum(address)).await?,
        None => None,
    };
    let is_mirror_used = match targets.mirror_report {
        Some(address) => retry(|| check_mirror(address)).await?,
        None => None,
    };
    Ok(SelfTestReport {
        failure_tolerance,
        is_mirror_used,
    })
}

/// Returns whether the container runtime has used the proxy with this admin port; `None` if the port does not respond.
async fn check_mirror(proxy: SocketAddr) -> Result<Option<bool>, SelfTestError> {
    let Some(report) = document::<MirrorReport>(proxy, mirror::REPORT_PATH).await else {
        return Ok(None);
    };
    match report.files.and_then(|files| files.problem) {
        Some(problem) => Err(SelfTestError::NoMirror(problem)),
        None => Ok(Some(report.used)),
    }
}

/// Returns how many cache nodes can be lost, according to the nodes that see a quorum.
async fn check_quorum(address: &str) -> Result<Option<u32>, SelfTestError> {
    let nodes = tokio::net::lookup_host(address).await.into_iter().flatten();
    let mut answered = false;
    let mut survived = None;
    for node in nodes {
        let Some(status) = document::<NodeStatus>(node, "/status").await else {
            continue;
        };
        answered = true;
        if !status.degraded.iter().any(|reason| reason == NO_QUORUM) {
            survived = survived.max(Some(status.failure_tolerance.unwrap_or(0)));
        }
    }
    if answered && survived.is_none() {
        Err(SelfTestError::NoQuorum)
    } else {
        Ok(survived)
    }
}

/// Reads a JSON document from an admin port. `None` if the port does not respond with one in time.
async fn document<T: DeserializeOwned>(server: SocketAddr, path: &str) -> Option<T> {
    let answer = tokio::time::timeout(ANSWER, exchange(&server.to_string(), path, STATUS_BYTES_MAX)).await;
    serde_json::from_str(answer.ok()?.ok()?.split_once("\r\n\r\n")?.1).ok()
}

async fn check_cache_nodes(client: &Client, stateful_set: &ObjectName) -> Result<(), SelfTestError> {
    let found: StatefulSet = get(client, stateful_set).await?;
    let wanted = found.spec.and_then(|spec| spec.replicas).unwrap_or(1);
    let ready = found.status.and_then(|status| status.ready_replicas).unwrap_or(0);
    check_ready("cache nodes", ready, wanted, &stateful_set.namespace)
}

async fn check_proxies(client: &Client, daemon_set: &ObjectName) -> Result<(), SelfTestError> {
    let found: DaemonSet = get(client, daemon_set).await?;
    let (ready, wanted) = found
        .status
        .map_or((0, 1), |status| (status.number_ready, status.desired_number_scheduled));
    check_ready("proxies", ready, wanted.max(1), &daemon_set.namespace)
}

async fn get<K>(client: &Client, object: &ObjectName) -> Result<K, SelfTestError>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let objects = Api::<K>::namespaced(client.clone(), &object.namespace);
    objects.get(&object.name).await.map_err(|source| SelfTestError::Api {
        namespace: object.namespace.clone(),
        source: Box::new(source),
    })
}

fn check_ready(parts: &'static str, ready: i32, wanted: i32, namespace: &str) -> Result<(), SelfTestError> {
    if ready >= wanted {
        Ok(())
    } else {
        Err(SelfTestError::NotReady {
            parts,
            ready,
            wanted,
            namespace: namespace.to_owned(),
        })
    }
}

async fn retry<T, F: Future<Output = Result<T, SelfTestError>>>(
    mut check: impl FnMut() -> F,
) -> Result<T, SelfTestError> {
    let end = Instant::now() + DEADLINE;
    loop {
        match check().await {
            Err(_) if Instant::now() < end => tokio::time::sleep(RETRY).await,
            answered => return answered,
        }
    }
}

async fn check_webhook(client: &Client, namespace: &str) -> Result<(), SelfTestError> {
    let parameters = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let created = pods.create(&parameters, &sample()).await;
    let created = created.map_err(|source| SelfTestError::Api {
        namespace: namespace.to_owned(),
        source: Box::new(source),
    })?;
    match created.labels().get(LABEL_MANAGED) {
        Some(_) => Ok(()),
        None => Err(SelfTestError::NotCalled(namespace.to_owned())),
    }
}

/// Returns a pod that every namespace admits. Its image is on the node itself, so that the cache asks no registry for it.
fn sample() -> Pod {
    let pod = json!({
        "metadata": { "name": "kuik-self-test" },
        "spec": {
            "securityContext": { "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{
                "name": "test",
                "image": "localhost/kuik-self-test:1",
                "resources": { "requests": { "cpu": "1m", "memory": "1Mi" }, "limits": { "cpu": "1m", "memory": "1Mi" } },
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
            }],
        },
    });
    serde_json::from_value(pod).expect("the sample is a pod")
}

async fn check_proxy(port: u16) -> Result<(), SelfTestError> {
    let address = format!("localhost:{port}");
    let answer = tokio::time::timeout(ANSWER, status_line(&address)).await;
    let reason = match answer {
        Ok(Ok(line)) if line.starts_with("HTTP/1.1 200 ") => return Ok(()),
        Ok(Ok(line)) => format!("unexpected response {line:?}"),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "timed out".to_owned(),
    };
    Err(SelfTestError::Proxy { address, reason })
}

async fn status_line(address: &str) -> std::io::Result<String> {
    let answer = exchange(address, "/v2/", ANSWER_BYTES_MAX).await?;
    Ok(answer.lines().next().unwrap_or_default().to_owned())
}

/// Sends one GET request and returns the response with its headers, at most `bytes_max`.
async fn exchange(address: &str, path: &str, bytes_max: u64) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(bytes_max).read_to_end(&mut answer).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

#[cfg(test)]
mod tests {
    use axum::routing;
    use axum::{Json, Router};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the result of the check against a server that gives this response to one request.
    async fn asked(answer: &str) -> Result<(), SelfTestError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 512];
            let n_bytes = stream.read(&mut request).await.unwrap();
            assert!(request[..n_bytes].starts_with(b"GET /v2/ "));
            stream.write_all(answer.as_bytes()).await.unwrap();
        };
        tokio::join!(serve, check_proxy(port)).1
    }

    #[tokio::test]
    async fn only_a_registry_passes_the_proxy_check() {
        asked("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
        let error = asked("HTTP/1.1 404 Not Found\r\n\r\n").await.unwrap_err().to_string();
        assert!(error.contains("404"), "{error}");
        assert!(asked("").await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn unready_cache_nodes_are_counted() {
        for (ready, is_fine) in [(3, true), (2, false)] {
            let found = serde_json::json!({
                "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "kuik-registry"},
                "spec": {"replicas": 3, "selector": {}, "template": {}, "serviceName": "peers"},
                "status": {"replicas": 3, "readyReplicas": ready},
            });
            let answer = routing::get(async move || Json(found));
            let routes = Router::new().route("/apis/apps/v1/namespaces/kuik/statefulsets/kuik-registry", answer);
            let result = check_cache_nodes(&Client::new(routes, "kuik"), &"kuik/kuik-registry".parse().unwrap()).await;
            let message = result.map_err(|error| error.to_string());
            assert_eq!(message.is_ok(), is_fine, "{message:?}");
            assert!(message.is_ok() || message.unwrap_err().starts_with("2 of 3 cache nodes are ready"));
        }
    }

    /// Returns the result of the check against a cache node with this status.
    async fn checked(degraded: &[&str], failure_tolerance: u32) -> Result<Option<u32>, SelfTestError> {
        let status = serde_json::json!({
            "ordinal": 0, "role": "leader", "term": 1, "last_log_index": 1, "applied_index": 1, "voters": [1], "learners": [],
            "blobs": {"count": 0, "bytes": 0}, "copies": {"expected": 0, "missing": 0}, "fills": [],
            "disk": {"free_bytes": 1, "total_bytes": 2}, "degraded": degraded, "failure_tolerance": failure_tolerance,
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let routes = Router::new().route("/status", routing::get(async move || Json(status)));
        tokio::select! {
            served = axum::serve(listener, routes) => panic!("{served:?}"),
            result = check_quorum(&address) => result,
        }
    }

    #[tokio::test]
    async fn cache_without_a_quorum_fails_the_test() {
        assert_eq!(checked(&["disk full"], 1).await.unwrap(), Some(1));
        let error = checked(&[NO_QUORUM], 0).await.unwrap_err().to_string();
        assert!(error.starts_with("no quorum"), "{error}");
        assert_eq!(check_quorum("127.0.0.1:1").await.unwrap(), None, "a network policy");
    }

    #[tokio::test]
    async fn mirror_that_is_not_written_fails_the_test() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let report = json!({"files": {"problem": "the disk is read-only"}});
        let routes = Router::new().route(mirror::REPORT_PATH, routing::get(async move || Json(report)));
        let error = tokio::select! {
            served = axum::serve(listener, routes) => panic!("{served:?}"),
            result = check_mirror(address) => result.unwrap_err().to_string(),
        };
        assert!(error.contains("the disk is read-only"), "{error}");
    }

    #[test]
    fn object_name_needs_a_namespace() {
        for wrong in ["kuik-registry", "/kuik-registry", "kuik/", "a/b/c", ""] {
            assert!(wrong.parse::<ObjectName>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_sample_is_a_pod() {
        assert_eq!(sample().name_any(), "kuik-self-test");
    }
}
