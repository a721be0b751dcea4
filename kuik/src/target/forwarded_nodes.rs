//! The cache nodes on Kubernetes, each behind a `kubectl port-forward`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use daemon::task::TaskSet;
use futures::future::join_all;
use reports::client::RequestError;
use reports::status::{ClusterStatus, Proxies};
use reports::{Node, Nodes, ReportError};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use crate::args::ClusterArguments;
use crate::target::installation::Installation;
use crate::target::port_forward::Forward;

/// How often the forwards of an open view are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the installation is read again: to see a new number of pods, and while a pod has no forward.
const REFRESH_INTERVAL: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(4);

/// The forwards end when this is dropped.
pub(crate) struct ForwardedNodes {
    pub(crate) arguments: ClusterArguments,
    state: Mutex<State>,
}

struct State {
    installation: Installation,
    /// By the name of the pod.
    forwards: BTreeMap<String, Result<Forward, RequestError>>,
    /// Read when a status first needs them. `None` if the caller may not get pods.
    machines: Arc<OnceCell<Option<Machines>>>,
    /// Also read when they are first needed.
    proxies: Arc<OnceCell<Proxies>>,
}

/// The name of each pod, and its machine.
type Machines = Vec<(String, String)>;

impl ForwardedNodes {
    pub(super) async fn open(installation: Installation, arguments: ClusterArguments) -> Self {
        let state = State {
            installation: installation.clone(),
            forwards: BTreeMap::new(),
            machines: Arc::default(),
            proxies: Arc::default(),
        };
        let nodes = Self {
            arguments,
            state: Mutex::new(state),
        };
        nodes.forward(installation).await;
        nodes
    }

    pub(super) fn installation(&self) -> Installation {
        self.lock().installation.clone()
    }

    /// Keeps the forwards up to date in `tasks`, since a forward ends with its pod.
    pub(super) fn follow(self: Arc<Self>, tasks: &TaskSet) {
        let stop = tasks.stop_token();
        let following = async move {
            let mut refreshed_at = Instant::now();
            loop {
                sleep(CHECK_INTERVAL).await;
                let interval = if self.are_all_forwarded() {
                    REFRESH_INTERVAL
                } else {
                    RETRY_INTERVAL
                };
                if refreshed_at.elapsed() >= interval {
                    // While the API server fails, the forwards that work stay.
                    if let Ok(installation) = Installation::find(&self.arguments).await {
                        self.forward(installation).await;
                    }
                    refreshed_at = Instant::now();
                }
            }
        };
        tasks.spawn("port forwards", async move {
            stop.run_until_cancelled_owned(following).await;
        });
    }

    fn are_all_forwarded(&self) -> bool {
        let mut state = self.lock();
        for forward in state.forwards.values_mut() {
            if forward.as_mut().is_ok_and(Forward::has_ended) {
                *forward = Err(RequestError::Unreachable(
                    "the connection to its pod was lost".to_owned(),
                ));
            }
        }
        state.forwards.values().all(Result::is_ok)
    }

    /// Forwards to the pods of `installation` that have no forward.
    async fn forward(&self, installation: Installation) {
        let lacks_forward = |pod: &&String| !self.lock().forwards.get(*pod).is_some_and(Result::is_ok);
        let opening = installation
            .pods
            .iter()
            .filter(lacks_forward)
            .map(|pod| async { (pod.clone(), installation.forward_to(pod, &self.arguments).await) });
        // An open view must never wait for the API server, so it gets the machines and the proxies in advance.
        let machines = Arc::new(OnceCell::new());
        let proxies = Arc::new(OnceCell::new());
        let reading = async {
            if self.arguments.is_quiet {
                tokio::join!(
                    machines.get_or_init(|| installation.machines(&self.arguments)),
                    proxies.get_or_init(|| installation.proxies(&self.arguments)),
                );
            }
        };
        let (opened, ()) = tokio::join!(join_all(opening), reading);
        let mut state = self.lock();
        state.forwards.extend(opened);
        state.forwards.retain(|pod, _| installation.pods.contains(pod));
        (state.installation, state.machines) = (installation, machines);
        state.proxies = proxies;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Nodes for ForwardedNodes {
    async fn list(&self) -> Result<Vec<Node>, ReportError> {
        let state = self.lock();
        let node = |pod: &String| {
            let forward = state.forwards.get(pod)?.as_ref();
            Some(Node {
                name: pod.clone(),
                admin: forward.map(|forward| forward.address).map_err(RequestError::clone),
            })
        };
        Ok(state.installation.pods.iter().filter_map(node).collect())
    }

    fn name(&self) -> String {
        let namespace = self.installation().namespace;
        match &self.arguments.context {
            Some(context) => format!("{context} ({namespace})"),
            None => format!("namespace {namespace}"),
        }
    }

    fn none_responds(&self, reason: RequestError) -> ReportError {
        let namespace = self.installation().namespace;
        ReportError::new(format!(
            "no cache node responds ({reason}): check their pods with kubectl get pods --namespace {namespace}"
        ))
    }

    async fn proxies(&self) -> Option<Proxies> {
        let installation = self.installation();
        let proxies = Arc::clone(&self.lock().proxies);
        Some(
            proxies
                .get_or_init(|| installation.proxies(&self.arguments))
                .await
                .clone(),
        )
    }

    /// Adds the machines of the pods, and the chart's warning about their volumes.
    async fn complete(&self, status: &mut ClusterStatus) {
        let installation = self.installation();
        let machines = Arc::clone(&self.lock().machines);
        match machines.get_or_init(|| installation.machines(&self.arguments)).await {
            Some(machines) => status.check_machines(machines, &installation.namespace),
            None => {
                let warning = "cache nodes may share a machine: kubectl get pods failed";
                status.warnings.push(warning.to_owned());
            }
        }
        status.warnings.extend(installation.warning);
    }
}
