//! The actions that a plan consists of.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use proto::pod::ImageField;
use proto::v1::{ChangeDesiredRequest, PlaceRequest};

use crate::crd::{CachedImageStatus, PrefetchStatus, RepositoryStatus};
use crate::kubernetes::events::Notice;
use crate::kubernetes::pod::{PodImage, PodKey};
use crate::kubernetes::prefetch_pod::Task;
use crate::kubernetes::tainted_node::TaintedNode;
use crate::state::{GrantKey, SecretName};

/// Timeout of an action. Every call within an action has its own, shorter timeout.
const DEADLINE: Duration = Duration::from_secs(60);
/// Timeout of an update. Long enough for the cache nodes to give up on a thousand images at a source registry that
/// hangs. Nothing waits for an update.
const UPDATE_DEADLINE: Duration = Duration::from_secs(10 * 60);

/// One thing to do. All actions are idempotent.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    CreateRepository {
        name: String,
        /// `host/name`.
        repository: String,
    },
    CreateImage {
        name: String,
        source_image: String,
        owner: Owner,
    },
    /// Adds our label and owner to an object that someone else created.
    AdoptImage {
        name: String,
        owner: Owner,
    },
    RemoveFinalizers {
        object: ObjectKind,
        name: String,
        /// The resource version that this decision is based on.
        version: String,
        /// The finalizers that stay.
        kept: Vec<String>,
    },
    ImageStatus {
        name: String,
        uid: String,
        /// Boxed, as it is much larger than the other fields.
        status: Box<CachedImageStatus>,
        notices: Vec<Notice>,
    },
    RepositoryStatus {
        name: String,
        /// Without the time of the last check, which [`Action::Update`] writes.
        status: Box<RepositoryStatus>,
        notices: Vec<Notice>,
    },
    DeleteImage {
        name: String,
        uid: String,
        /// The resource version that this decision is based on.
        version: String,
        notice: Notice,
    },
    /// Asks the cache to check the image at its source registry, then removes the annotation that requested the check.
    ForceUpdate {
        name: String,
        image: String,
    },
    /// Sends the images that the cache should keep.
    ChangeDesired(ChangeDesiredRequest),
    /// Asks the cache to try a namespace's pull secrets for a repository.
    Grant {
        key: GrantKey,
        /// Images to try with, the most promising first.
        images: Vec<String>,
        secrets: Vec<SecretName>,
        /// Service accounts of the namespace whose pull secrets are also tried.
        accounts: Vec<String>,
    },
    /// Requests the list of grants from the cache.
    ListGrants {
        /// Value of `Grants::n_invalidated` at the time of the request.
        n_invalidated: u64,
    },
    /// Deletes a grant from the cache.
    Revoke {
        key: GrantKey,
    },
    /// Sends which nodes run pods of private repositories.
    SetNodeAccess(PlaceRequest),
    /// Asks the cache to check a Repository's images at their source registry, because its update interval has passed.
    Update {
        name: String,
        images: Vec<String>,
    },
    /// Removes the startup taint from a node.
    Untaint {
        node: Box<TaintedNode>,
        notice: Notice,
    },
    /// Restores the original images of a pod.
    Restore(Restoration),
    /// Lets containers that cannot pull their original images use the cache, if the webhook agrees.
    FallBack(Fallback),
    /// Switches one of kuik's pods to another source for kuik's own image, because the pod cannot pull the image.
    PullOwnImage(OwnImagePull),
    /// Writes an event about a Repository or a CachedImage.
    WriteEvent {
        about: Box<ObjectReference>,
        notice: Notice,
    },
    /// Removes v1's finalizer from a pod.
    ReleasePod {
        pod: PodKey,
        version: String,
        kept: Vec<String>,
    },
    Prefetch(PrefetchAction),
}

/// One thing to do for Prefetches.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum PrefetchAction {
    /// One action creates all pods, so that no plan misses a pod that is being created.
    CreatePods(Vec<Task>),
    DeletePod {
        name: String,
        uid: String,
        /// Does not wait for the kubelet, which will not respond.
        force: bool,
    },
    Status {
        name: String,
        uid: String,
        /// Without the time of the last refresh, which [`PrefetchAction::Refresh`] writes.
        status: Box<PrefetchStatus>,
        notices: Vec<Notice>,
    },
    /// Asks the cache to check the tags of a Prefetch at their source registries.
    Refresh {
        name: String,
        uid: String,
        images: Vec<String>,
    },
}

/// A new source for the image of one of kuik's pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnImagePull {
    pub(crate) pod: PodKey,
    pub(crate) uid: String,
    /// The resource version that this decision is based on.
    pub(crate) version: String,
    pub(crate) node: String,
    pub(crate) images: Vec<RestoredImage>,
}

/// The original images to restore in a pod.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Restoration {
    pub(crate) pod: PodKey,
    pub(crate) uid: String,
    /// The resource version that this decision is based on.
    pub(crate) version: String,
    pub(crate) images: Vec<RestoredImage>,
    /// Why other images were restored before, by container. These entries stay in the annotation.
    pub(crate) before: BTreeMap<String, String>,
    /// Why the images are restored, for the annotation and the event.
    pub(crate) reason: String,
}

/// The containers of a pod that should fall back to the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fallback {
    pub(crate) pod: PodKey,
    pub(crate) uid: String,
    /// The resource version that this decision is based on.
    pub(crate) version: String,
    /// Each container with its image behind the proxy, and its original image.
    pub(crate) images: Vec<(RestoredImage, String)>,
    /// Why original images were restored before, by container.
    pub(crate) restored: BTreeMap<String, String>,
    /// Why containers fell back before, by container.
    pub(crate) before: BTreeMap<String, String>,
}

/// A container and its new image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RestoredImage {
    pub(crate) field: ImageField,
    pub(crate) container: String,
    pub(crate) image: String,
}

impl RestoredImage {
    /// Returns `None` for volumes and ephemeral containers: in an existing pod, Kubernetes allows new images only for
    /// containers and init containers.
    pub(crate) fn of(image: &PodImage) -> Option<Self> {
        matches!(image.field, ImageField::Container | ImageField::InitContainer).then(|| Self {
            field: image.field,
            container: image.name.clone(),
            image: image.original.clone(),
        })
    }
}

/// A Repository that owns CachedImages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// Kinds of objects that may have a finalizer of v1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ObjectKind {
    CachedImage,
    Repository,
}

/// The subject of an action. Two actions with the same key never run at the same time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ActionKey {
    Image(String),
    ImageStatus(String),
    Repository(String),
    RepositoryStatus(String),
    ForceUpdate(String),
    Desired,
    GrantList,
    Grant(GrantKey),
    NodeAccess,
    Node(String),
    Pod(PodKey),
    /// Separate from `Pod`, so that the backoff after a declined fallback does not delay a restoration.
    Fallback(PodKey),
    Update(String),
    Event(String),
    NewPrefetchPods,
    PrefetchPod(String),
    PrefetchStatus(String),
    PrefetchRefresh(String),
}

impl Action {
    pub(crate) fn key(&self) -> ActionKey {
        match self {
            Self::CreateRepository { name, .. } => ActionKey::Repository(name.clone()),
            Self::CreateImage { name, .. } | Self::AdoptImage { name, .. } | Self::DeleteImage { name, .. } => {
                ActionKey::Image(name.clone())
            }
            Self::ForceUpdate { name, .. } => ActionKey::ForceUpdate(name.clone()),
            Self::RemoveFinalizers {
                object: ObjectKind::CachedImage,
                name,
                ..
            } => ActionKey::Image(name.clone()),
            Self::RemoveFinalizers {
                object: ObjectKind::Repository,
                name,
                ..
            } => ActionKey::Repository(name.clone()),
            Self::ImageStatus { name, .. } => ActionKey::ImageStatus(name.clone()),
            Self::RepositoryStatus { name, .. } => ActionKey::RepositoryStatus(name.clone()),
            Self::ChangeDesired(_) => ActionKey::Desired,
            Self::ListGrants { .. } => ActionKey::GrantList,
            Self::Grant { key, .. } | Self::Revoke { key } => ActionKey::Grant(key.clone()),
            Self::SetNodeAccess(_) => ActionKey::NodeAccess,
            Self::WriteEvent { about, .. } => ActionKey::Event(about.name.clone().unwrap_or_default()),
            Self::Update { name, .. } => ActionKey::Update(name.clone()),
            Self::Restore(Restoration { pod, .. })
            | Self::ReleasePod { pod, .. }
            | Self::PullOwnImage(OwnImagePull { pod, .. }) => ActionKey::Pod(pod.clone()),
            Self::Untaint { node, .. } => ActionKey::Node(node.name.clone()),
            Self::FallBack(fallback) => ActionKey::Fallback(fallback.pod.clone()),
            Self::Prefetch(PrefetchAction::CreatePods(_)) => ActionKey::NewPrefetchPods,
            Self::Prefetch(PrefetchAction::DeletePod { name, .. }) => ActionKey::PrefetchPod(name.clone()),
            Self::Prefetch(PrefetchAction::Status { name, .. }) => ActionKey::PrefetchStatus(name.clone()),
            Self::Prefetch(PrefetchAction::Refresh { name, .. }) => ActionKey::PrefetchRefresh(name.clone()),
        }
    }

    /// Returns the timeout of the action.
    pub(crate) fn deadline(&self) -> Duration {
        match self {
            Self::Update { .. } | Self::Prefetch(PrefetchAction::Refresh { .. }) => UPDATE_DEADLINE,
            _ => DEADLINE,
        }
    }
}
