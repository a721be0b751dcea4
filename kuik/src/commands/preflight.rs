//! `kubectl kuik preflight`: checks on each node that the container runtime uses kuik as its mirror.
//!
//! Only a pull proves what a runtime does. So each node gets a pod with an image that exists nowhere, and its proxy says
//! whether it was asked for that image. No container starts.

use std::time::Duration;

use clap::Args;
use daemon::runtime::{Failure, one_line};
use daemon::shutdown::{Ended, Shutdown};
use futures::{StreamExt, stream};
use oci::SourceHost;
use proto::mirror::{MirrorReport, PROBE_PREFIX, REPORT_PATH};
use proto::pod::LABEL_CACHING_POLICY;
use reports::cached_images::Api;
use reports::preflight::{NodeCheck, Preflight, Verdict};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::QueryArguments;
use crate::output::console::Console;
use crate::target::kubectl::Kubectl;
use crate::target::objects::{Phase, Pod};
use crate::target::proxies::{Node, Proxies};
use crate::target::{port_forward, query};

/// The exit code if a node fails; 1 and 2 mean the same as for all commands.
const EXIT_NODE_FAILS: u8 = 3;
const NODES_AT_ONCE: usize = 20;
/// How long a kubelet may take to try the pull. It may pull other images first.
const PULL_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A registry that cannot exist, and for which nobody has a directory.
const PROBE_REGISTRY: &str = "preflight.kuik.invalid";
/// Label of the pods. Its value is the id of the preflight.
const LABEL: &str = "kuik.enix.io/preflight";

#[derive(Debug, Args)]
pub(crate) struct PreflightArguments {
    /// Label selector for the nodes, such as pool=gpu [default: all Linux nodes]
    #[arg(long, value_name = "SELECTOR")]
    nodes: Option<String>,
    /// Check that pulls from this registry use the mirror. The check requests an image that does not exist, also from
    /// the registry itself [default: a made-up registry; with CRI-O, the first of mirror.crio.registries]
    #[arg(long, value_name = "HOST")]
    registry: Option<SourceHost>,
    #[command(flatten)]
    query: QueryArguments,
}

/// One preflight.
struct Probe<'a> {
    kubectl: Kubectl,
    proxies: &'a Proxies,
    registry: Option<SourceHost>,
    id: String,
}

pub(crate) async fn run(PreflightArguments { nodes, registry, query }: PreflightArguments) -> Result<Ended, Failure> {
    if !query.cluster.is_on_kubernetes() {
        return Err(Failure::failed(
            "only Kubernetes has nodes to check: use kubectl kuik preflight",
        ));
    }
    let proxies = Proxies::find(&query.cluster, nodes.as_deref()).await?;
    if proxies.nodes.is_empty() {
        return Err(Failure::failed(
            "no node matches: --nodes takes labels, such as kubernetes.io/hostname=NAME",
        ));
    }
    let probe = Probe {
        kubectl: Kubectl::new(&query.cluster).quiet(),
        proxies: &proxies,
        registry,
        id: format!("{:016x}", fastrand::u64(..)),
    };
    // The pods of a preflight that was killed have failed by their deadline.
    probe
        .delete_pods(&["--selector", LABEL, "--field-selector", "status.phase=Failed"])
        .await?;
    // After Ctrl-C, the pods are still deleted.
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    let console = Console::new();
    let checks = shutdown
        .begun_token()
        .run_until_cancelled_owned(probe.check_all(&console))
        .await;
    console.clear_spinner();
    probe
        .delete_pods(&["--selector", &format!("{LABEL}={}", probe.id)])
        .await?;
    let checks = checks.ok_or_else(|| Failure::failed("interrupted"))?;
    let preflight = Preflight::for_images(checks, Api::list(&probe.kubectl).await.ok().as_deref());
    let done = query::print(&preflight, query.output)?;
    if preflight.has_passed() {
        Ok(done)
    } else {
        Err(Failure::ExitCode(EXIT_NODE_FAILS))
    }
}

impl Probe<'_> {
    async fn check_all(&self, console: &Console) -> Vec<NodeCheck> {
        let (nodes, mut checks) = (&self.proxies.nodes, Vec::new());
        let running =
            stream::iter(0..nodes.len()).map(|at| self.check(&nodes[at], format!("kuik-preflight-{}-{at}", self.id)));
        let mut running = running.buffer_unordered(NODES_AT_ONCE);
        while let Some(check) = running.next().await {
            checks.push(check);
            let detail = format!("{} of {} nodes", checks.len(), nodes.len());
            console.progressing("checking", (checks.len() as u64, nodes.len() as u64), &detail);
        }
        checks
    }

    async fn check(&self, node: &Node, pod: String) -> NodeCheck {
        let failed = |verdict, detail| NodeCheck::without_report(&node.name, &node.platform, verdict, detail);
        let Some(proxy) = &node.proxy else {
            let namespace = &self.proxies.namespace;
            let detail = format!(
                "no proxy is ready: kubectl --namespace {namespace} describe pods tells why; if the node has no such pod, \
                 check proxy.nodeSelector, proxy.affinity and proxy.tolerations"
            );
            return failed(Verdict::NoProxy, detail);
        };
        let repository = format!("{PROBE_PREFIX}{}", self.id);
        let report = self.report_after_pull(node, proxy, &pod, &repository).await;
        // A failure is reported when all pods are deleted at the end.
        self.delete_pods(&[&pod]).await.ok();
        match report {
            Ok(report) => NodeCheck::new(
                &node.name,
                &node.platform,
                report,
                &repository,
                self.registry.as_ref().map(SourceHost::as_str),
            ),
            Err(detail) => failed(Verdict::Unknown, detail),
        }
    }

    /// Lets the node pull `repository`, unless its entries are not written. Returns the proxy's report afterwards.
    async fn report_after_pull(
        &self,
        node: &Node,
        proxy: &str,
        pod: &str,
        repository: &str,
    ) -> Result<MirrorReport, String> {
        let Proxies {
            namespace, admin_port, ..
        } = self.proxies;
        let no_report = |error| format!("the proxy gave no report: {}", one_line(&error));
        let forward = port_forward::forward(&self.kubectl, namespace, proxy, *admin_port)
            .await
            .map_err(no_report)?;
        let ask = async || {
            reports::client::ask::<MirrorReport>(forward.address, REPORT_PATH)
                .await
                .map_err(no_report)
        };
        let before = ask().await?;
        let files = before.files.clone().unwrap_or_default();
        if files.problem.is_some() {
            return Ok(before);
        }
        let of_crio = files.crio_registries.first().filter(|_| node.platform.has_crio());
        let registry = self
            .registry
            .as_ref()
            .map(SourceHost::as_str)
            .or(of_crio.map(String::as_str));
        let image = format!("{}/{repository}:0", registry.unwrap_or(PROBE_REGISTRY));
        let created = self.kubectl.create::<Pod>(&self.pod(pod, &node.name, &image)).await;
        created.map_err(|error| one_line(&error))?;
        let (deadline, selector) = (Instant::now() + PULL_TIMEOUT, format!("metadata.name={pod}"));
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let pods = self
                .kubectl
                .list(Some(namespace), &["pods", "--field-selector", &selector])
                .await;
            let has_tried = has_tried_pull(pods.map_err(|error| one_line(&error))?.first())?;
            let report = ask().await?;
            if has_tried || report.probes.iter().any(|probe| probe == repository) {
                return Ok(report);
            }
        }
        Err(format!("the kubelet has not finished a pull within {PULL_TIMEOUT:?}"))
    }

    /// Returns a pod that every namespace admits, and that an uninstall deletes.
    fn pod(&self, name: &str, node: &str, image: &str) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": name,
                "namespace": self.proxies.namespace,
                "labels": {LABEL: self.id, LABEL_CACHING_POLICY: "ignore"},
                "ownerReferences": [self.proxies.daemon_set.owner_reference()],
            },
            "spec": {
                "nodeName": node,
                "tolerations": [{"operator": "Exists"}],
                "restartPolicy": "Never",
                "activeDeadlineSeconds": 2 * PULL_TIMEOUT.as_secs(),
                "terminationGracePeriodSeconds": 0,
                "automountServiceAccountToken": false,
                "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [{
                    "name": "probe",
                    "image": image,
                    "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                }],
            },
        })
    }

    async fn delete_pods(&self, which: &[&str]) -> Result<(), Failure> {
        let words = [&["pods"], which].concat();
        Ok(self.kubectl.begin_deletion(&self.proxies.namespace, &words).await?)
    }
}

/// Whether the pull of a pod has failed, as it must. The error says why there will be no pull.
fn has_tried_pull(pod: Option<&Pod>) -> Result<bool, String> {
    let pod = pod.ok_or("the pod of the check was deleted")?;
    if pod.status.phase == Phase::Failed {
        let message = pod.status.message.as_deref().unwrap_or_default();
        return Err(format!("the kubelet refused the pod of the check: {message}"));
    }
    let reason = pod.waiting().and_then(|waiting| waiting.reason.as_deref());
    Ok(matches!(
        reason,
        Some("ErrImagePull" | "ImagePullBackOff" | "RegistryUnavailable")
    ))
}
