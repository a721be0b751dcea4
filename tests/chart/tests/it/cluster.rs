//! A fake API server with the objects of a test. It supports the read requests of Helm.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{Value, json};

/// The kinds that the chart looks up or creates: version, kind, name in paths, and whether they are namespaced.
const KINDS: [(&str, &str, &str, bool); 25] = [
    ("v1", "ConfigMap", "configmaps", true),
    ("v1", "Namespace", "namespaces", false),
    ("v1", "Node", "nodes", false),
    ("v1", "PersistentVolume", "persistentvolumes", false),
    ("v1", "PersistentVolumeClaim", "persistentvolumeclaims", true),
    ("v1", "Pod", "pods", true),
    ("v1", "ResourceQuota", "resourcequotas", true),
    ("v1", "Service", "services", true),
    ("v1", "ServiceAccount", "serviceaccounts", true),
    (
        ADMISSION,
        "MutatingWebhookConfiguration",
        "mutatingwebhookconfigurations",
        false,
    ),
    (
        DEFINITIONS,
        "CustomResourceDefinition",
        "customresourcedefinitions",
        false,
    ),
    ("apps/v1", "DaemonSet", "daemonsets", true),
    ("apps/v1", "Deployment", "deployments", true),
    ("apps/v1", "StatefulSet", "statefulsets", true),
    ("batch/v1", "CronJob", "cronjobs", true),
    ("batch/v1", "Job", "jobs", true),
    ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", true),
    ("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", true),
    (RIGHTS, "ClusterRole", "clusterroles", false),
    (RIGHTS, "ClusterRoleBinding", "clusterrolebindings", false),
    (RIGHTS, "Role", "roles", true),
    (RIGHTS, "RoleBinding", "rolebindings", true),
    ("storage.k8s.io/v1", "StorageClass", "storageclasses", false),
    ("auto.gke.io/v1", "WorkloadAllowlist", "workloadallowlists", false),
    (
        "security.openshift.io/v1",
        "SecurityContextConstraints",
        "securitycontextconstraints",
        false,
    ),
];
const ADMISSION: &str = "admissionregistration.k8s.io/v1";
const DEFINITIONS: &str = "apiextensions.k8s.io/v1";
const RIGHTS: &str = "rbac.authorization.k8s.io/v1";
/// The versions above that only some platforms have.
const ADDED: [&str; 2] = ["auto.gke.io/v1", "security.openshift.io/v1"];

/// Timeout of a request, also on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A running server, which stops when it is dropped.
pub(super) struct Cluster {
    pub(super) version: String,
    /// The additional APIs of the platform, as `version` and `version/kind`.
    pub(super) added: Vec<String>,
    kubeconfig: tempfile::NamedTempFile,
    address: SocketAddr,
    is_ending: Arc<AtomicBool>,
    server: Option<JoinHandle<()>>,
}

/// The content of the server.
struct State {
    version: String,
    versions: BTreeSet<String>,
    /// Objects by their path.
    objects: BTreeMap<String, Value>,
}

impl Cluster {
    /// Starts a server for a version of Kubernetes with these objects and the namespace `default`. It has the APIs of
    /// OpenShift or GKE if one of the objects belongs to them.
    pub(super) fn new(version: &str, objects: impl IntoIterator<Item = Value>) -> Self {
        let default = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}});
        let objects: Vec<Value> = objects.into_iter().chain([default]).collect();
        let has = |version: &str| objects.iter().any(|object| object["apiVersion"] == version);
        let added = KINDS.iter().filter(|kind| ADDED.contains(&kind.0) && has(kind.0));
        let added: Vec<_> = added.collect();
        let own = KINDS
            .iter()
            .map(|kind| kind.0)
            .filter(|version| !ADDED.contains(version));
        let state = State {
            version: format!("v{version}"),
            versions: own.chain(added.iter().map(|kind| kind.0)).map(str::to_owned).collect(),
            objects: objects.into_iter().map(|object| (path(&object), object)).collect(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("address");
        let is_ending = Arc::new(AtomicBool::new(false));
        let ending = Arc::clone(&is_ending);
        let server = std::thread::spawn(move || {
            let connections = listener.incoming().take_while(|_| !ending.load(Ordering::SeqCst));
            std::thread::scope(|answers| {
                for connection in connections.flatten() {
                    // Fails if the client has closed the connection.
                    let state = &state;
                    answers.spawn(move || answer(&connection, state).is_ok());
                }
            });
        });
        Self {
            version: version.to_owned(),
            added: added
                .iter()
                .flat_map(|(version, kind, ..)| [(*version).to_owned(), format!("{version}/{kind}")])
                .collect(),
            kubeconfig: kubeconfig(address),
            address,
            is_ending,
            server: Some(server),
        }
    }

    pub(super) fn kubeconfig(&self) -> &Path {
        self.kubeconfig.path()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.is_ending.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(self.address);
        if let Some(server) = self.server.take() {
            let _ = server.join();
        }
    }
}

fn kubeconfig(address: SocketAddr) -> tempfile::NamedTempFile {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": format!("http://{address}")}}],
        "users": [{"name": "test", "user": {}}],
    });
    let file = tempfile::NamedTempFile::new().expect("file");
    std::fs::write(file.path(), config.to_string()).expect("write");
    file
}

/// Returns the path of an API version.
fn root(version: &str) -> String {
    format!("/{}/{version}", if version == "v1" { "api" } else { "apis" })
}

fn path(object: &Value) -> String {
    let kind = KINDS.iter().find(|(_, kind, ..)| object["kind"] == *kind);
    let (version, _, plural, is_namespaced) = kind.expect("a kind of the table");
    let metadata = |key: &str| object["metadata"][key].as_str().expect("a name").to_owned();
    let namespace = is_namespaced.then(|| format!("/namespaces/{}", metadata("namespace")));
    let namespace = namespace.unwrap_or_default();
    format!("{}{namespace}/{plural}/{}", root(version), metadata("name"))
}

fn answer(connection: &TcpStream, state: &State) -> std::io::Result<()> {
    connection.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut lines = BufReader::new(connection).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    for line in lines {
        if line?.is_empty() {
            break;
        }
    }
    let target = request.split(' ').nth(1).unwrap_or_default();
    let path = target.split('?').next().unwrap_or_default();
    let found = state.objects.get(path).cloned();
    let missing = json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404});
    let (status, body) = match found.or_else(|| state.description(path)).or_else(|| state.list(path)) {
        Some(body) => ("200 OK", body.to_string()),
        None => ("404 Not Found", missing.to_string()),
    };
    let length = body.len();
    write!(
        &*connection,
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
}

impl State {
    /// Returns the discovery documents: the server's version, the API versions, and the kinds of each.
    fn description(&self, path: &str) -> Option<Value> {
        if path == "/version" {
            return Some(json!({"major": "1", "minor": "34", "gitVersion": self.version}));
        }
        if path == "/api" {
            return Some(json!({"kind": "APIVersions", "versions": ["v1"]}));
        }
        if path == "/apis" {
            let groups = self.versions.iter().filter_map(|name| {
                let (group, version) = name.split_once('/')?;
                let version = json!({"groupVersion": name, "version": version});
                Some(json!({"name": group, "versions": [version], "preferredVersion": version}))
            });
            let groups: Vec<Value> = groups.collect();
            return Some(json!({"apiVersion": "v1", "kind": "APIGroupList", "groups": groups}));
        }
        let version = self.versions.iter().find(|version| path == root(version))?;
        let kinds = KINDS.iter().filter(|kind| kind.0 == version);
        let resource = |(_, kind, plural, is_namespaced): &(&str, &str, &str, bool)| json!({"name": plural, "singularName": "", "kind": kind, "namespaced": is_namespaced, "verbs": ["get", "list"]});
        let resources: Vec<Value> = kinds.map(resource).collect();
        Some(json!({"kind": "APIResourceList", "groupVersion": version, "resources": resources}))
    }

    /// Returns a list of all objects of a kind that is not namespaced.
    fn list(&self, path: &str) -> Option<Value> {
        let mut kinds = KINDS.iter();
        let (version, kind, ..) =
            kinds.find(|(version, _, plural, _)| path == format!("{}/{plural}", root(version)))?;
        let is_listed = |object: &str| object.rsplit_once('/').is_some_and(|(list, _)| list == path);
        let listed = self.objects.iter().filter(|(object, _)| is_listed(object));
        let items: Vec<&Value> = listed.map(|(_, object)| object).collect();
        Some(json!({"apiVersion": version, "kind": format!("{kind}List"), "metadata": {}, "items": items}))
    }
}
