//! The facts about a pod that the controller keeps: a few hundred bytes, whatever the pod's size.

mod not_rewritten;
pub(super) mod object;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::discovery::ApiResource;
use oci::rewritten::{Origin, name_end};
use proto::mirror::ANNOTATION_ADMIN_PORT;
use proto::pod::{ANNOTATION_FALLBACK, ANNOTATION_RESTORED, ImageField, LABEL_DRILL, original_image_key};

use super::{partial, prefetch_pod};
use crate::config::Config;
use crate::crd::FINALIZER_POD_V1;
use crate::image::Image;

use self::object::{Container, ContainerState, ContainerStatus, PodStatus};

pub(crate) use self::not_rewritten::Reason;
pub(crate) use self::object::Pod;

/// Returns the API resource of pods.
pub(crate) fn resource() -> ApiResource {
    ApiResource::erase::<k8s_openapi::api::core::v1::Pod>(&())
}

/// Namespace and name of a pod. Clones share the text, because every index contains a clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PodKey(Arc<PodName>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PodName {
    pub(crate) namespace: Box<str>,
    pub(crate) name: Box<str>,
}

impl PodKey {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        Self(Arc::new(PodName {
            namespace: namespace.into(),
            name: name.into(),
        }))
    }

    /// Returns the reference to the pod for its events.
    pub(crate) fn reference(&self, uid: &str) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: Some(self.namespace.to_string()),
            name: Some(self.name.to_string()),
            uid: Some(uid.to_owned()),
            ..ObjectReference::default()
        }
    }
}

impl std::ops::Deref for PodKey {
    type Target = PodName;

    fn deref(&self) -> &PodName {
        &self.0
    }
}

impl std::fmt::Display for PodKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}/{}", self.namespace, self.name)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PodFacts {
    /// Distinguishes the pod from a later one of the same name.
    pub(crate) uid: String,
    /// Resource version. A patch names it, and fails if the pod has changed since.
    pub(crate) version: u64,
    /// Node of the pod; empty before it is scheduled. Shared by the pods of a node.
    pub(crate) node: Arc<str>,
    /// Shared by the pods of a workload.
    pub(crate) secret_refs: Arc<PullSecretRefs>,
    /// Whether the pod succeeded or failed. It pulls no more images.
    pub(crate) finished: bool,
    /// Whether the pod has finished, and keeps a finalizer that should be gone: that of Jobs, or any while it is deleted.
    pub(crate) is_held: bool,
    /// Whether it is in one of kuik's namespaces.
    pub(crate) is_ours: bool,
    /// Whether it is a proxy of kuik, and whether it is a ready one.
    pub(crate) is_proxy: bool,
    pub(crate) is_ready_proxy: bool,
    pub(crate) images: Vec<PodImage>,
    /// Shared by the pods that have none of these facts.
    pub(crate) rare: Arc<RareFacts>,
}

/// The facts that few pods have.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RareFacts {
    /// Where a proxy reports on its mirror.
    pub(crate) mirror_report: Option<SocketAddr>,
    /// Why original images were restored before, by container.
    pub(crate) restored: BTreeMap<String, String>,
    /// Why containers fell back to the cache before, by container.
    pub(crate) fallbacks: BTreeMap<String, String>,
    /// All finalizers if v1's is among them, otherwise none.
    pub(crate) finalizers: Vec<String>,
}

impl PodFacts {
    /// Whether both are equal except for the resource version, as after a probe.
    pub(crate) fn has_same_facts(&self, other: &Self) -> bool {
        let Self {
            uid,
            version: _,
            node,
            secret_refs,
            finished,
            is_held,
            is_ours,
            is_proxy,
            is_ready_proxy,
            images,
            rare,
        } = self;
        (uid, node, secret_refs, is_held) == (&other.uid, &other.node, &other.secret_refs, &other.is_held)
            && (finished, is_ours, is_ready_proxy) == (&other.finished, &other.is_ours, &other.is_ready_proxy)
            && (images, is_proxy, rare) == (&other.images, &other.is_proxy, &other.rare)
    }

    /// Returns the images that the pod does not pull through the cache, each with the reason of its first container.
    pub(crate) fn not_rewritten(&self) -> BTreeMap<&Image, &Reason> {
        let mut reasons = BTreeMap::new();
        for named in &self.images {
            if let (Some(image), Some(reason)) = (&named.image, &named.not_rewritten) {
                reasons.entry(image).or_insert(reason);
            }
        }
        reasons
    }
}

/// The pull secrets and the service account that a pod names.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PullSecretRefs {
    /// The pod's service account, whose pull secrets apply if the pod names none.
    pub(crate) service_account: String,
    /// The pull secrets that the pod itself names.
    pub(crate) pull_secrets: Vec<String>,
}

/// One image of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodImage {
    /// Shared by the pods of a workload.
    pub(crate) named: Arc<NamedImage>,
    /// Whether the container waits for this image.
    pub(crate) waiting: Waiting,
    /// Whether the container runtime has refused the image because of its signature.
    pub(crate) has_bad_signature: bool,
    /// Whether kuik has refused the image, because it is recalled.
    pub(crate) is_recalled: bool,
    /// Whether the container has `imagePullPolicy: Always`.
    pub(crate) is_always_pulled: bool,
    /// The image that the container got; `None` until it has started.
    pub(crate) image_id: Option<ShortDigest>,
}

/// The first 32 bits of a digest. They distinguish the images of a tag, and fit into the padding of a [`PodImage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ShortDigest(NonZeroU32);

impl ShortDigest {
    /// Reads a digest, or a name that ends with one.
    pub(crate) fn of(text: &str) -> Option<Self> {
        let (_, hex) = text.rsplit_once(':')?;
        let bits = u32::from_str_radix(hex.get(..8)?, 16).ok()?;
        Some(Self(NonZeroU32::new(bits).unwrap_or(NonZeroU32::MIN)))
    }
}

/// An image as a pod names it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamedImage {
    /// Whether it belongs to a container, an init container, an ephemeral container or a volume.
    pub(crate) field: ImageField,
    /// Name of the container or volume.
    pub(crate) name: String,
    /// The original image, as the user wrote it.
    pub(crate) original: String,
    /// The parsed reference. `None` if it is invalid, or names an image that the cache cannot fetch.
    pub(crate) image: Option<Image>,
    /// Whether the pod names it through the proxy.
    pub(crate) rewritten: bool,
    /// Why it is not rewritten; `None` if it is.
    not_rewritten: Option<Reason>,
}

impl std::ops::Deref for PodImage {
    type Target = NamedImage;

    fn deref(&self) -> &NamedImage {
        &self.named
    }
}

impl PodImage {
    #[cfg(test)]
    pub(crate) fn new(field: ImageField, name: &str, original: String, rewritten: bool) -> Self {
        let used = original.clone();
        Self::with_reason(field, name, original, &used, (!rewritten).then(Reason::not_reviewed))
    }

    /// `used` is the image whose CachedImage the pod keeps.
    fn with_reason(field: ImageField, name: &str, original: String, used: &str, not_rewritten: Option<Reason>) -> Self {
        let image = Image::parse(used).ok().filter(|image| !image.is_node_local());
        let named = NamedImage {
            field,
            name: name.to_owned(),
            original,
            image,
            rewritten: not_rewritten.is_none(),
            not_rewritten,
        };
        Self {
            named: Arc::new(named),
            waiting: Waiting::No,
            has_bad_signature: false,
            is_recalled: false,
            is_always_pulled: false,
            image_id: None,
        }
    }
}

/// Whether a container waits for its image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiting {
    /// The container is running, has run, or waits for something else.
    No,
    /// The container has not started, and no problem is known.
    Creating,
    /// The image could not be pulled.
    PullFailed,
}

/// How to recognise kuik's proxies, and images that are pulled through them.
#[derive(Debug, Clone)]
pub(crate) struct Proxies {
    /// Namespace of the proxy pods. Their label `app.kubernetes.io/instance` is not checked, as there is one set of
    /// proxies there.
    pub(crate) namespace: String,
    /// Namespace of kuik's other components.
    pub(crate) release_namespace: String,
    /// Port of the proxies on every node.
    pub(crate) port: u16,
}

impl Proxies {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            namespace: config.install.proxy_namespace.clone(),
            release_namespace: config.install.namespace.clone(),
            port: config.proxy_port,
        }
    }
}

/// Annotation of mirror pods, which a kubelet creates for its static pods.
const ANNOTATION_MIRROR: &str = "kubernetes.io/config.mirror";
/// The finalizer that the Job controller removes once it has counted a finished pod.
const FINALIZER_JOB: &str = "batch.kubernetes.io/job-tracking";
/// Label with the kuik component of a pod.
pub(crate) const LABEL_COMPONENT: &str = "app.kubernetes.io/component";
/// Value of that label for proxies.
const COMPONENT: &str = "proxy";

/// Extracts the facts of a pod. Returns `None` if it has no name or no specification, and for a prefetch pod: that uses
/// no image, and must never pull from a source registry.
pub(crate) fn reduce(pod: &Pod, proxies: &Proxies) -> Option<(PodKey, PodFacts)> {
    let metadata = &pod.metadata;
    let key = PodKey::new(metadata.namespace.as_deref()?, metadata.name.as_deref()?);
    let spec = pod.spec.as_ref()?;
    let status = pod.status.as_ref();
    let phase = status.and_then(|status| status.phase.as_deref()).unwrap_or_default();
    let labels = metadata.labels.as_ref();
    let component = labels
        .and_then(|labels| labels.get(LABEL_COMPONENT))
        .map(String::as_str);
    if *key.namespace == *proxies.release_namespace && component == Some(prefetch_pod::COMPONENT) {
        return None;
    }
    let is_beside_proxies = *key.namespace == *proxies.namespace;
    let is_proxy = is_beside_proxies && component == Some(COMPONENT);
    let finalizers = metadata.finalizers.clone().unwrap_or_default();
    let of_v1 = finalizers.iter().any(|finalizer| finalizer == FINALIZER_POD_V1);
    let secret_refs = PullSecretRefs {
        service_account: spec.service_account_name.clone().unwrap_or_default(),
        pull_secrets: spec
            .image_pull_secrets
            .iter()
            .flatten()
            .map(|secret| secret.name.clone())
            // The API server accepts empty names, which refer to nothing.
            .filter(|name| !name.is_empty())
            .collect(),
    };
    let finished = matches!(phase, "Succeeded" | "Failed");
    let is_due = |finalizer: &String| finalizer == FINALIZER_JOB || metadata.deletion_timestamp.is_some();
    let facts = PodFacts {
        uid: metadata.uid.clone().unwrap_or_default(),
        version: partial::version(pod),
        node: spec.node_name.as_deref().unwrap_or_default().into(),
        secret_refs: Arc::new(secret_refs),
        finished,
        is_held: finished && finalizers.iter().any(is_due),
        is_ours: is_beside_proxies || *key.namespace == *proxies.release_namespace,
        is_proxy,
        is_ready_proxy: is_proxy && is_ready(status) && metadata.deletion_timestamp.is_none(),
        images: images(pod, proxies.port),
        rare: Arc::new(RareFacts {
            mirror_report: if is_proxy { mirror_report(pod) } else { None },
            restored: reasons(pod, ANNOTATION_RESTORED),
            fallbacks: reasons(pod, ANNOTATION_FALLBACK),
            finalizers: if of_v1 { finalizers } else { Vec::new() },
        }),
    };
    Some((key, facts))
}

fn mirror_report(pod: &Pod) -> Option<SocketAddr> {
    let port = pod
        .metadata
        .annotations
        .as_ref()?
        .get(ANNOTATION_ADMIN_PORT)?
        .parse()
        .ok()?;
    let address = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
    Some(SocketAddr::new(address, port))
}

fn is_ready(status: Option<&PodStatus>) -> bool {
    let conditions = status.and_then(|status| status.conditions.as_ref());
    conditions.is_some_and(|all| all.iter().any(|one| one.kind == "Ready" && one.status == "True"))
}

/// Reads an annotation with reasons by container. Returns an empty map if someone else changed it to something invalid.
fn reasons(pod: &Pod, key: &str) -> BTreeMap<String, String> {
    let annotations = pod.metadata.annotations.as_ref();
    let annotation = annotations.and_then(|all| all.get(key));
    annotation
        .and_then(|annotation| serde_json::from_str(annotation).ok())
        .unwrap_or_default()
}

fn images(pod: &Pod, proxy_port: u16) -> Vec<PodImage> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let status = pod.status.as_ref();
    let statuses = |of: fn(&PodStatus) -> &Option<Vec<ContainerStatus>>| {
        status.and_then(|status| of(status).as_deref()).unwrap_or_default()
    };
    let init_statuses = statuses(|status| &status.init_container_statuses);
    let main_statuses = statuses(|status| &status.container_statuses);
    let image = |field, name: &str, written: &str| image(pod, field, name, written, proxy_port);
    let container = |field, container: &Container, statuses: &[ContainerStatus]| {
        let image = image(field, &container.name, container.image.as_deref()?);
        let waiting = waiting_for(pod, &container.name, statuses);
        let failure = || failure_texts(&container.name, statuses);
        let status = statuses.iter().find(|status| status.name == container.name);
        Some(PodImage {
            waiting,
            image_id: status.and_then(|status| ShortDigest::of(&status.image_id)),
            has_bad_signature: failure().any(|text| text.contains("SignatureValidationFailed")),
            is_recalled: failure().any(|text| proto::reason::Reason::Recalled.is_in(text)),
            is_always_pulled: container.pull_policy.as_deref() == Some("Always"),
            ..image
        })
    };
    let init = spec.init_containers.iter().flatten();
    let mut images: Vec<PodImage> = Vec::new();
    images.extend(init.filter_map(|one| container(ImageField::InitContainer, one, init_statuses)));
    images.extend(
        spec.containers
            .iter()
            .flatten()
            .filter_map(|one| container(ImageField::Container, one, main_statuses)),
    );
    for ephemeral in spec.ephemeral_containers.iter().flatten() {
        let written = ephemeral.image.as_deref();
        images.extend(written.map(|written| image(ImageField::EphemeralContainer, &ephemeral.name, written)));
    }
    for volume in spec.volumes.iter().flatten() {
        let Some(source) = &volume.image else { continue };
        images.extend(source.reference.as_deref().map(|written| PodImage {
            is_always_pulled: source.pull_policy.as_deref() == Some("Always"),
            ..image(ImageField::Volume, &volume.name, written)
        }));
    }
    images
}

fn image(pod: &Pod, field: ImageField, name: &str, written: &str, proxy_port: u16) -> PodImage {
    let annotations = pod.metadata.annotations.as_ref();
    let annotation = annotations.and_then(|all| all.get(&original_image_key(field, name)));
    let original = Origin::of(written, annotation.map(String::as_str), proxy_port).likeliest();
    let not_rewritten = original.is_none().then(|| Reason::of(pod, field, name));
    let original = original.as_deref().unwrap_or(written);
    let is_of_drill = pod
        .metadata
        .labels
        .iter()
        .any(|labels| labels.contains_key(LABEL_DRILL));
    let used = match original.split_once('@') {
        // A drill adds the digest only so that the tag does not move on the node. It must not leave a CachedImage.
        Some((tagged, _)) if is_of_drill && name_end(tagged) < tagged.len() => tagged,
        _ => original,
    };
    PodImage::with_reason(field, name, original.to_owned(), used, not_rewritten)
}

/// Whether the pod has not started yet, so that missing container statuses mean nothing.
fn nothing_began(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    phase.is_none_or(|phase| phase == "Pending")
}

fn waiting_for(pod: &Pod, container: &str, statuses: &[ContainerStatus]) -> Waiting {
    // A mirror pod stands for a file on its node, which cannot be changed through the API.
    let annotations = pod.metadata.annotations.as_ref();
    if annotations.is_some_and(|all| all.contains_key(ANNOTATION_MIRROR)) {
        return Waiting::No;
    }
    let status = statuses.iter().find(|status| status.name == container);
    let state = status.and_then(|status| status.state.as_ref());
    match status {
        None if nothing_began(pod) => Waiting::Creating,
        status => waiting(state, status.is_some_and(|status| status.image_id.is_empty())),
    }
}

/// Returns the reason and the message of a waiting container. Between two attempts to pull, the reason is
/// `ImagePullBackOff`, and newer kubelets quote the last failure in the message.
fn failure_texts<'a>(container: &str, statuses: &'a [ContainerStatus]) -> impl Iterator<Item = &'a String> + use<'a> {
    let status = statuses.iter().find(|status| status.name == container);
    let waiting = status.and_then(|status| status.state.as_ref()?.waiting.as_ref());
    waiting
        .into_iter()
        .flat_map(|waiting| [&waiting.reason, &waiting.message])
        .flatten()
}

fn waiting(state: Option<&ContainerState>, never_ran: bool) -> Waiting {
    let waiting = state.and_then(|state| state.waiting.as_ref());
    match waiting.and_then(|waiting| waiting.reason.as_deref()) {
        Some(
            "ErrImagePull"
            | "ImagePullBackOff"
            | "InvalidImageName"
            | "RegistryUnavailable"
            | "SignatureValidationFailed",
        ) => Waiting::PullFailed,
        Some("ContainerCreating" | "PodInitializing") if never_ran => Waiting::Creating,
        _ => Waiting::No,
    }
}

#[cfg(test)]
mod tests;
