//! The fields of a CachedImage that reports use. All are optional, since the controllers may be of another release.

use std::collections::BTreeMap;

use oci::ImageReference;
use proto::object_names::ANNOTATION_FORCE_UPDATE;
use proto::reason::Reason;
use proto::report::{HeldBack, Image, OnlyCopy, OnlyCopyReason, TagHistory, TagVersion};
use proto::tag_rules::REASON_OVERDUE;
use serde::{Deserialize, Serialize};

use crate::condition::Condition;
use crate::outlook::{Cause, Outlook, Risk};
use crate::proxy_name;
use crate::tags::STAYS_FROZEN;

/// One object, read from its JSON form.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct CachedImage {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    name: String,
    annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    source_image: String,
    retain: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: Option<String>,
    is_cached: Option<bool>,
    digest: Option<String>,
    up_to_date: Option<bool>,
    available_upstream: Option<bool>,
    copies: Option<String>,
    unused_since: Option<String>,
    expires_at: Option<String>,
    used_by: UsedBy,
    not_rewritten: NotRewritten,
    tag: Option<TagStatus>,
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TagStatus {
    versions: Vec<Version>,
    frozen: bool,
    freshness: Option<String>,
    cool_down: Option<String>,
    held_back: Option<String>,
    held_back_until: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Version {
    digest: String,
    since: Option<String>,
    cached: bool,
}

/// The users of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsedBy {
    /// Number of pods.
    pub count: u64,
    /// The first few pods.
    pub pods: Vec<Named>,
    /// The first few workloads.
    pub workloads: Vec<Named>,
}

/// A pod or a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Named {
    /// The kind of a workload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// `namespace/name`.
    #[serde(rename(deserialize = "namespacedName"))]
    pub name: String,
}

/// The pods that use an image, but pull it directly from its source registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotRewritten {
    /// Number of pods.
    pub count: u64,
    pub reasons: Vec<NotRewrittenReason>,
}

/// The pods that are not rewritten for one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotRewrittenReason {
    /// The reason in one word, such as `NoGrant`.
    pub reason: String,
    /// The reason for people.
    pub message: String,
    /// Number of pods.
    pub count: u64,
    /// The first few pods.
    pub pods: Vec<Named>,
}

impl CachedImage {
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// Returns the image of the object; `None` if it is malformed.
    pub fn image(&self) -> Option<ImageReference> {
        Some(proxy_name::without_proxy(self.spec.source_image.parse().ok()?, &[]))
    }

    pub(super) fn is_of(&self, image: &ImageReference) -> bool {
        self.image().is_some_and(|own| own.canonical() == image.canonical())
    }

    /// Describes the image as a private one, of unknown size. `None` if the cache serves nothing for it.
    pub(crate) fn as_private(&self) -> Option<Image> {
        let (image, served) = (self.image()?, self.status.digest.as_ref()?);
        let tag = self.status.tag.as_ref();
        // A recalled image does not count as cached, but its replicas are still counted.
        let has_replicas = self.replicas().is_some_and(|(replicas, _)| replicas > 0);
        Some(Image {
            repository: image.repository.to_string(),
            tag: image.manifest().tag().map(ToString::to_string).unwrap_or_default(),
            digest: image
                .digest
                .map_or_else(|| format!("sha256:{served}"), |digest| digest.to_string()),
            complete: self.status.is_cached == Some(true) || self.is_recalled() && has_replicas,
            stale: self.status.available_upstream == Some(false),
            desired: true,
            private: true,
            pinned: self.is_retained(),
            outdated: self.is_outdated(),
            frozen: tag.is_some_and(|tag| tag.frozen),
            cooling_down: tag.is_some_and(|tag| tag.held_back.is_some() && !tag.frozen),
            overdue: self.is_overdue(),
            only_copy: self.only_copy(),
            // An image in the object store needs no replicas.
            replicas: self
                .replicas()
                .map(|(replicas, _)| replicas)
                .filter(|replicas| *replicas > 0),
            ..Image::default()
        })
    }

    /// Returns how many replicas there are, and how many there should be.
    pub(crate) fn replicas(&self) -> Option<(u32, u32)> {
        let (replicas, wanted) = self.status.copies.as_ref()?.split_once('/')?;
        Some((replicas.parse().ok()?, wanted.parse().ok()?))
    }

    pub fn is_retained(&self) -> bool {
        self.spec.retain == Some(true)
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.status.unused_since.is_some()
    }

    /// Returns when the image expires unless it is used, in the format of RFC 3339.
    pub fn expires_at(&self) -> Option<&str> {
        self.status.expires_at.as_deref()
    }

    pub fn used_by(&self) -> &UsedBy {
        &self.status.used_by
    }

    pub fn not_rewritten(&self) -> &NotRewritten {
        &self.status.not_rewritten
    }

    /// Returns what the controllers know against new pods getting the image. The cache nodes report moved tags and
    /// missing replicas sooner.
    pub(crate) fn risks(&self) -> Vec<Risk> {
        let reported = self.condition(Outlook::CONDITION).and_then(|condition| {
            let cause = Cause::ALL.iter().find(|cause| cause.name() == condition.reason)?;
            (![Cause::OlderImage, Cause::OneReplica].contains(cause)).then(|| cause.because(&condition.message))
        });
        let direct_pods = Risk::of_direct_pods(self.not_rewritten().count);
        direct_pods.into_iter().chain(reported).collect()
    }

    /// Whether a check at the source registry is pending.
    pub fn is_being_checked(&self) -> bool {
        let value = self.metadata.annotations.get(ANNOTATION_FORCE_UPDATE);
        value.is_some_and(|value| value == "true")
    }

    /// Whether the image that pulls get is cached.
    pub fn is_current(&self) -> bool {
        self.status.is_cached == Some(true) && !self.is_outdated()
    }

    /// Whether pulls get a newer image than the cached image.
    fn is_outdated(&self) -> bool {
        self.status.up_to_date == Some(false) && self.status.tag.as_ref().is_none_or(|tag| tag.held_back.is_none())
    }

    fn is_overdue(&self) -> bool {
        self.status
            .conditions
            .iter()
            .any(|condition| condition.reason == REASON_OVERDUE)
    }

    fn condition(&self, kind: &str) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| condition.r#type == kind)
    }

    pub(super) fn only_copy(&self) -> Option<OnlyCopy> {
        let condition = self.condition(OnlyCopyReason::CONDITION)?;
        Some(OnlyCopy {
            reason: OnlyCopyReason::named(&condition.reason)?,
            since_ms: milliseconds(condition.last_transition_time.as_deref()),
        })
    }

    /// Returns the history of the tag; `None` for a digest, and if the cache serves nothing for the image.
    pub fn history(&self) -> Option<TagHistory> {
        let Some(tag) = &self.status.tag else {
            let image = self.as_private().filter(|image| !image.tag.is_empty())?;
            let only = TagVersion {
                digest: image.digest,
                since_ms: None,
                cached: image.complete && !self.is_recalled(),
            };
            return Some(TagHistory {
                versions: vec![only],
                ..TagHistory::default()
            });
        };
        let version = |version: &Version| TagVersion {
            digest: version.digest.clone(),
            since_ms: milliseconds(version.since.as_deref()),
            cached: version.cached,
        };
        let until_ms = milliseconds(tag.held_back_until.as_deref());
        Some(TagHistory {
            versions: tag.versions.iter().map(version).collect(),
            frozen: tag.frozen,
            freshness: tag.freshness.clone(),
            cool_down: tag.cool_down.clone(),
            held_back: tag.held_back.clone().map(|digest| HeldBack { digest, until_ms }),
            overdue: self.is_overdue(),
        })
    }

    /// Returns why the image cannot be removed, if so: `stays, since Deployment shop/web uses it`.
    pub fn why_it_stays(&self) -> Option<String> {
        let users = self.used_by();
        if let Some(user) = users.workloads.first().or(users.pods.first()) {
            let kind = user.kind.as_deref().unwrap_or("Pod");
            return Some(format!("stays, since {kind} {} uses it", user.name));
        }
        if self.status.tag.as_ref().is_some_and(|tag| tag.frozen) {
            return Some(STAYS_FROZEN.to_owned());
        }
        let pinned = || {
            format!(
                "stays, since it is pinned by CachedImage {}: unpin it first",
                self.name()
            )
        };
        self.is_retained().then(pinned)
    }

    /// Returns why the image cannot be fetched, if so.
    pub fn error(&self) -> Option<&str> {
        let ready = self.condition("Ready")?;
        (self.status.phase.as_deref() == Some("ErrImagePull")).then_some(ready.message.as_str())
    }

    pub(super) fn is_recalled(&self) -> bool {
        self.error().is_some_and(|error| Reason::Recalled.is_in(error))
    }

    /// Whether the error is a lack of free space.
    pub fn lacks_space(&self) -> bool {
        self.error().is_some_and(|error| Reason::NoSpace.is_in(error))
    }

    /// Whether the error is a lack of credentials. Nodes on Kubernetes do not report that in their status.
    pub(crate) fn lacks_credentials(&self) -> bool {
        let error = self.error().unwrap_or_default();
        Reason::NoCredentials.is_in(error) || Reason::UnusableCredentials.is_in(error)
    }
}

/// Converts a time in the format of RFC 3339 to milliseconds since 1970.
fn milliseconds(time: Option<&str>) -> Option<u64> {
    time?.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn object(json: Value) -> CachedImage {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn object_is_found_however_its_image_is_written() {
        let image = "docker.io/library/nginx:latest".parse().unwrap();
        let is_of = |written: &str| object(json!({"spec": {"sourceImage": written}})).is_of(&image);
        assert!(
            ["nginx", "docker.io/nginx:latest", "localhost:7439/nginx"]
                .into_iter()
                .all(is_of)
        );
        assert!(!["nginx:1", "registry.test/nginx", "No Image"].into_iter().any(is_of));
    }

    #[test]
    fn recalled_private_image_is_complete_but_no_choice_for_a_freeze() {
        let ready = json!({"type": "Ready", "message": "sha256:a is recalled [Recalled]: why"});
        let status =
            json!({"phase": "ErrImagePull", "isCached": false, "digest": "a", "copies": "3/3", "conditions": [ready]});
        let recalled = object(json!({"spec": {"sourceImage": "corp.test/app:1"}, "status": status}));
        assert!(recalled.as_private().unwrap().complete);
        assert!(!recalled.history().unwrap().versions[0].cached);
    }

    #[test]
    fn workload_is_named_before_its_pods() {
        let why = |used_by: Value| object(json!({"status": {"usedBy": used_by}})).why_it_stays();
        let pods = json!([{"namespacedName": "shop/web-1"}]);
        let workloads = json!([{"kind": "Deployment", "namespacedName": "shop/web"}]);
        assert_eq!(
            why(json!({"pods": pods, "workloads": workloads})).unwrap(),
            "stays, since Deployment shop/web uses it"
        );
        assert_eq!(
            why(json!({"pods": pods})).unwrap(),
            "stays, since Pod shop/web-1 uses it"
        );
        assert_eq!(why(json!({})), None);
    }
}
