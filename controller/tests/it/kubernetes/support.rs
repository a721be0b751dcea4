//! Shared setup of the tests against a real API server.

mod api_server;
mod relay;
mod rights;

use std::fmt::Debug;
use std::time::Duration;

use controller::{Config, crd};
use daemon::readiness::Readiness;
use daemon::shutdown::{Cause, Shutdown};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use testkit::fake_cache_node::{Behaviour, FakeCacheNode};

pub(crate) use relay::Relay;

const DEADLINE: Duration = Duration::from_secs(20);

/// A cluster for one test: an API server without nodes, a fake cache node, and controllers that the test starts.
pub(crate) struct TestCluster {
    server: api_server::ApiServer,
    /// A client with all permissions.
    pub(crate) client: Client,
    /// A client with the permissions that the chart gives the controllers.
    pub(crate) controllers: Client,
    pub(crate) cache_node: FakeCacheNode,
    pub(crate) namespace: String,
    config: Config,
    running: Vec<Shutdown>,
}

impl TestCluster {
    /// Starts a test in its own namespaces.
    pub(crate) async fn new(name: &str) -> Self {
        Self::with_settings(name, "").await
    }

    /// Like [`TestCluster::new`], with more settings of the controller.
    pub(crate) async fn with_settings(name: &str, settings: &str) -> Self {
        let server = api_server::ApiServer::start();
        let client = server.client().await;
        let cache_node = FakeCacheNode::start(Behaviour::AdmitsAll).await;
        cache_node.set_needs_room(Some(false));
        let address = cache_node.address();
        let namespace = format!("kuik-{name}");
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!(
            "namespace = \"{namespace}\"\nfullname = \"f\"\nproxy_namespace = \"{namespace}-proxy\"\n\
             nodes = [ {{ ordinal = 0, grpc = \"http://{address}\" }} ]\n{settings}\n"
        );
        std::fs::write(file.path(), text).unwrap();
        let config = Config::load(file.path()).unwrap();
        let mut cluster = Self {
            server,
            controllers: client.clone(),
            client,
            cache_node,
            namespace,
            config,
            running: Vec::new(),
        };
        for name in [cluster.namespace.clone(), format!("{}-proxy", cluster.namespace)] {
            cluster.create::<Namespace>(json!({"metadata": {"name": name}})).await;
        }
        for definition in crd::all_definitions(true) {
            cluster
                .apply::<CustomResourceDefinition>(&definition.name_any(), &definition)
                .await;
        }
        cluster
            .until("the CRDs are served", async || {
                Api::<crd::CachedImage>::all(cluster.client.clone())
                    .list(&Default::default())
                    .await
                    .ok()
                    .map(drop)
            })
            .await;
        cluster.controllers = cluster.restricted().await;
        cluster
    }

    /// Starts a controller with this identity for the leader election.
    pub(crate) fn start(&mut self, identity: &str) -> Shutdown {
        let shutdown = Shutdown::new();
        self.start_as(self.controllers.clone(), identity, &shutdown);
        shutdown
    }

    /// Stops all running controllers, and starts a new one without their state.
    pub(crate) async fn switch_leader(&mut self) {
        for shutdown in self.running.drain(..) {
            shutdown.begin(Cause::Requested("another controller leads"));
            shutdown.run(Duration::from_secs(5)).await;
        }
        self.start("the next");
    }

    /// Starts a controller that uses this client for the API server.
    pub(crate) fn start_as(&mut self, client: Client, identity: &str, shutdown: &Shutdown) -> Readiness {
        let readiness = Readiness::new(shutdown);
        controller::start(self.config.clone(), client, identity, shutdown, &readiness);
        self.running.push(shutdown.clone());
        readiness
    }

    /// Starts a relay to the API server on which connections can die.
    pub(crate) async fn relay(&self) -> Relay {
        Relay::to(self.server.port()).await
    }

    /// Starts a controller behind a relay. It renews watches often, and soon gives up a silent connection.
    pub(crate) async fn start_behind(&mut self, relay: &Relay, identity: &str) {
        let client = self.server.client_through(relay.port, Duration::from_secs(4)).await;
        self.config.watch_lasts = Duration::from_secs(2);
        self.start_as(client, identity, &Shutdown::new());
    }

    /// Returns a client without any permissions.
    pub(crate) async fn nobody(&self) -> Client {
        self.server.client_of("nobody").await
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Creates a cluster-wide object.
    pub(crate) async fn create<K>(&self, object: Value) -> K
    where
        K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Serialize,
    {
        let api: Api<K> = Api::all(self.client.clone());
        api.create(&PostParams::default(), &typed(object)).await.unwrap()
    }

    /// Creates an object in the test's namespace.
    pub(crate) async fn create_in<K>(&self, object: Value) -> K
    where
        K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>
            + Clone
            + DeserializeOwned
            + Debug
            + Serialize,
    {
        self.inside::<K>()
            .create(&PostParams::default(), &typed(object))
            .await
            .unwrap()
    }

    pub(crate) fn inside<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    pub(crate) fn all<K: Resource<DynamicType = ()>>(&self) -> Api<K> {
        Api::all(self.client.clone())
    }

    async fn apply<K>(&self, name: &str, object: &K)
    where
        K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Serialize,
    {
        let api: Api<K> = Api::all(self.client.clone());
        api.patch(name, &PatchParams::apply("test").force(), &Patch::Apply(object))
            .await
            .unwrap();
    }

    /// Creates a node that pods can be assigned to by name.
    pub(crate) async fn node(&self, name: &str) {
        let labels = json!({"kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"});
        self.create::<Node>(json!({"metadata": {"name": name, "labels": labels}}))
            .await;
    }

    /// Sets the status of a pod, as a kubelet would.
    pub(crate) async fn pod_status(&self, name: &str, status: Value) {
        let patch = Patch::Merge(json!({"status": status}));
        self.inside::<Pod>()
            .patch_status(name, &PatchParams::default(), &patch)
            .await
            .unwrap();
    }

    /// Waits until `what` happens, and fails with its name after a timeout.
    pub(crate) async fn until<T>(&self, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        loop {
            if let Some(found) = look().await {
                return found;
            }
            assert!(tokio::time::Instant::now() < deadline, "timed out waiting for: {what}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Stops all controllers gracefully.
    pub(crate) async fn end(self) {
        for shutdown in &self.running {
            shutdown.begin(Cause::Requested("the test ends"));
            shutdown.run(Duration::from_secs(5)).await;
        }
    }
}

fn typed<K: DeserializeOwned + Resource<DynamicType = ()>>(mut object: Value) -> K {
    object["apiVersion"] = json!(K::api_version(&()));
    object["kind"] = json!(K::kind(&()));
    serde_json::from_value(object).unwrap()
}
