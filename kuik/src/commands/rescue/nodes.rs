//! Reads the content stores of nodes through short pods, which have neither root nor a token.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use daemon::runtime::{Failure, one_line};
use futures::{StreamExt, TryStreamExt, stream};
use oci::{Digest, MANIFEST_SIZE_BYTES_MAX, ManifestReference, RawManifest, Repository};
use proto::pod::LABEL_CACHING_POLICY;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStdout};
use tokio::time::{Instant, sleep, timeout};
use transfer::{BlobStream, Gaps, Source, TransferError, manifest_of};

use super::content::{END, MOUNT};
use crate::args::ClusterArguments;
use crate::target::installation::Installation;
use crate::target::kubectl::Kubectl;
use crate::target::objects::{Phase, Pod, Workload};
use crate::target::proxies::{self, Node};

/// Label of the pods. Its value is the id of the rescue.
const LABEL: &str = "kuik.enix.io/rescue";
const COMMAND: [&str; 2] = ["kuik", "node-content"];
/// The node has kuik's image already, for its proxy.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The pods of a command that was killed end after this time.
const POD_LIFETIME: Duration = Duration::from_hours(4);
const PIECE_BYTES: usize = 64 << 10;

pub(super) struct ContentStores {
    kubectl: Kubectl,
    proxies: Workload,
    all_nodes: Vec<Node>,
    directory: Option<String>,
    id: String,
    /// The nodes that were tried.
    nodes: BTreeMap<String, Result<(), String>>,
    /// A pod that has each blob, and the blob's size.
    blobs: HashMap<Digest, (String, u64)>,
}

impl ContentStores {
    pub(super) async fn find(cluster: &ClusterArguments, directory: Option<String>) -> Result<Self, Failure> {
        let (kubectl, installation) = (
            Kubectl::new(cluster),
            Installation::find(cluster).await.map_err(Failure::failed)?,
        );
        let proxies = proxies::daemon_set(&kubectl, &installation).await?;
        Ok(Self {
            all_nodes: proxies::nodes(&kubectl, &proxies, None).await?,
            kubectl: kubectl.quiet(),
            proxies,
            directory,
            id: format!("{:016x}", fastrand::u64(..)),
            nodes: BTreeMap::new(),
            blobs: HashMap::new(),
        })
    }

    fn node(&self, name: &str) -> Option<&Node> {
        self.all_nodes.iter().find(|node| node.name == name)
    }

    pub(super) fn architecture(&self, node: &str) -> &str {
        self.node(node).map_or("", |node| &node.architecture)
    }

    /// Adds the blobs of a node.
    pub(super) async fn open(&mut self, node: &str) -> Result<(), String> {
        if !self.nodes.contains_key(node) {
            let pod = format!("kuik-rescue-{}-{}", self.id, self.nodes.len());
            let listed = self.list(node, &pod).await;
            let added = listed.map(|blobs| {
                self.blobs
                    .extend(blobs.into_iter().map(|(digest, size)| (digest, (pod.clone(), size))))
            });
            self.nodes.insert(node.to_owned(), added);
        }
        self.nodes[node].clone()
    }

    async fn list(&self, node: &str, pod: &str) -> Result<Vec<(Digest, u64)>, String> {
        let node = self.node(node).ok_or("the cluster has no such Linux node")?;
        let runtime = &node.platform.container_runtime_version;
        if !runtime.starts_with("containerd") {
            return Err(format!("its runtime {runtime} keeps no layers that kuik can read"));
        }
        self.start_pod(node, pod).await?;
        let list = self
            .kubectl
            .run(None, &self.exec(pod, &[]))
            .await
            .map_err(|error| one_line(&error))?;
        let list = list
            .trim_end()
            .strip_suffix(END)
            .ok_or("its list of blobs has broken off")?;
        let blobs = list.lines().filter_map(|line| line.split_once(' '));
        Ok(blobs
            .filter_map(|(digest, size)| digest.parse().ok().zip(size.parse().ok()))
            .collect())
    }

    fn exec<'a>(&'a self, pod: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
        [
            &["exec", "--namespace", &self.proxies.metadata.namespace, pod, "--"][..],
            &COMMAND,
            arguments,
        ]
        .concat()
    }

    async fn start_pod(&self, node: &Node, name: &str) -> Result<(), String> {
        let directory = self
            .directory
            .clone()
            .unwrap_or_else(|| usual_directory(&node.platform.kubelet_version));
        let mut pod = self
            .kubectl
            .create::<Pod>(&self.pod(name, &node.name, &directory))
            .await;
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let current = pod.map_err(|error| one_line(&error))?;
            match current.status.phase {
                Phase::Running => return Ok(()),
                Phase::Pending if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Phase::Pending => {
                    let why = current.why_not_ready();
                    return Err(format!(
                        "the pod does not start ({why}): if {directory} does not exist, add --content-store"
                    ));
                }
                Phase::Succeeded | Phase::Failed => {
                    let why = current
                        .status
                        .message
                        .as_deref()
                        .unwrap_or("if kuik is older than this plugin, upgrade it");
                    return Err(format!("the pod has ended: {why}"));
                }
            }
            pod = self
                .kubectl
                .get(Some(&self.proxies.metadata.namespace), "pod", name)
                .await;
        }
    }

    /// Returns a pod with the image and the user of a proxy, which an uninstall deletes.
    fn pod(&self, name: &str, node: &str, directory: &str) -> Value {
        let spec = &self.proxies.spec.template.spec;
        let proxy = spec.containers.first();
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": name,
                "namespace": self.proxies.metadata.namespace,
                "labels": {LABEL: self.id, LABEL_CACHING_POLICY: "ignore"},
                "ownerReferences": [self.proxies.owner_reference()],
            },
            "spec": {
                "nodeName": node,
                "tolerations": [{"operator": "Exists"}],
                "restartPolicy": "Never",
                "activeDeadlineSeconds": POD_LIFETIME.as_secs(),
                "terminationGracePeriodSeconds": 0,
                "serviceAccountName": spec.service_account_name,
                "automountServiceAccountToken": false,
                "imagePullSecrets": spec.image_pull_secrets,
                "securityContext": spec.security_context,
                "containers": [{
                    "name": "content",
                    "image": proxy.map(|proxy| &proxy.image),
                    "imagePullPolicy": "IfNotPresent",
                    "command": COMMAND,
                    "args": ["--wait"],
                    "securityContext": proxy.map(|proxy| &proxy.security_context),
                    "volumeMounts": [{"name": "content", "mountPath": MOUNT, "readOnly": true}],
                }],
                "volumes": [{"name": "content", "hostPath": {"path": format!("{directory}/blobs"), "type": "Directory"}}],
            },
        })
    }

    /// Also deletes the ended pods of earlier commands.
    pub(super) async fn delete_pods(&self) -> Result<(), Failure> {
        let (namespace, own) = (&self.proxies.metadata.namespace, format!("{LABEL}={}", self.id));
        let ended = ["pods", "--selector", LABEL, "--field-selector", "status.phase=Failed"];
        self.kubectl.begin_deletion(namespace, &ended).await?;
        Ok(self
            .kubectl
            .begin_deletion(namespace, &["pods", "--selector", &own])
            .await?)
    }
}

fn usual_directory(kubelet_version: &str) -> String {
    let root = match ["k3s", "rke2", "k0s"]
        .into_iter()
        .find(|name| kubelet_version.contains(name))
    {
        Some("k0s") => "/var/lib/k0s".to_owned(),
        Some(name) => format!("/var/lib/rancher/{name}/agent"),
        None => "/var/lib".to_owned(),
    };
    format!("{root}/containerd/io.containerd.content.v1.content")
}

#[async_trait]
impl Source for ContentStores {
    fn name(&self, _: &Repository) -> String {
        "the content store".to_owned()
    }

    fn gaps(&self) -> Gaps {
        Gaps::Any
    }

    async fn manifest(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
    ) -> transfer::Result<Option<RawManifest>> {
        let is_manifest = |digest: &&Digest| {
            self.blobs
                .get(digest)
                .is_some_and(|(_, size)| *size <= MANIFEST_SIZE_BYTES_MAX as u64)
        };
        let Some(digest) = reference.digest().filter(is_manifest) else {
            return Ok(None);
        };
        let pieces: Vec<Bytes> = self.blob(repository, digest, 0).await?.try_collect().await?;
        manifest_of(pieces.concat().into(), digest).map(Some)
    }

    async fn blob(&self, _: &Repository, digest: &Digest, offset: u64) -> transfer::Result<BlobStream> {
        let (pod, size) = self
            .blobs
            .get(digest)
            .ok_or_else(|| TransferError::new("no node has it"))?;
        let (child, output) = self
            .kubectl
            .follow(&self.exec(pod, &[digest.as_str(), &offset.to_string()]))?;
        Ok(stream::try_unfold((child, output, size.saturating_sub(offset)), next_piece).boxed())
    }

    async fn may_have_blob(&self, digest: &Digest) -> transfer::Result<bool> {
        Ok(self.blobs.contains_key(digest))
    }
}

/// `kubectl`, its output, and the number of bytes that are left.
type Reading = (Child, ChildStdout, u64);

async fn next_piece((child, mut output, left_bytes): Reading) -> transfer::Result<Option<(Bytes, Reading)>> {
    if left_bytes == 0 {
        return Ok(None);
    }
    let mut piece = BytesMut::with_capacity(PIECE_BYTES);
    match timeout(SILENCE_MAX, output.read_buf(&mut piece)).await {
        Ok(Ok(n_bytes @ 1..)) => Ok(Some((
            piece.freeze(),
            (child, output, left_bytes.saturating_sub(n_bytes as u64)),
        ))),
        _ => Err(TransferError::temporary("the connection to the node has broken off")),
    }
}
