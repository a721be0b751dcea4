//! Scenarios for plans.

use jiff::ToSpan;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use proto::pod::ImageField;
use proto::v1::{ImageChanges, ImagePhase, ImageState};

use super::action::ObjectKind;
use super::*;
use crate::crd::{
    ANNOTATION_FORCE_UPDATE, CachedImageSpec, CachedImageStatus, FINALIZER_CACHED_IMAGE_V1, Repository, RepositorySpec,
};
use crate::kubernetes::events::Notice;
use crate::kubernetes::pod::{PodFacts, PodImage, PodKey};
use crate::kubernetes::workload::{Template, WorkloadKey, WorkloadKind};
use crate::state::{Change, GrantList, WatchEvent};

const NGINX: &str = "docker.io/library/nginx:latest";

fn now() -> Timestamp {
    "2026-11-23T12:00:00Z".parse().unwrap()
}

fn policy() -> Policy {
    Policy {
        expiry_delay: Duration::from_secs(30 * 24 * 3600),
        ignored_namespaces: BTreeSet::new(),
        architectures: Architectures::Auto,
        restore: true,
        rewrites: true,
        proxy_port: 7439,
        own_image: None,
    }
}

/// Plans for the entire state.
fn plan_all(state: &State, policy: &Policy, now: Timestamp) -> Plan {
    plan(state, policy, state.everything(), now)
}

/// A cluster in which every watch is complete.
struct Cluster(State);

impl Cluster {
    fn new() -> Self {
        let mut state = State::new(7439);
        for list in [WatchEvent::ListBegins, WatchEvent::ListEnds] {
            state.apply(Change::Pod(list));
        }
        for list in [WatchEvent::ListBegins, WatchEvent::ListEnds] {
            state.apply(Change::Image(list));
        }
        for list in [WatchEvent::ListBegins, WatchEvent::ListEnds] {
            state.apply(Change::Repository(list));
        }
        for list in [
            WatchEvent::ListBegins,
            WatchEvent::Listed("node".to_owned(), "linux/amd64".to_owned()),
            WatchEvent::ListEnds,
        ] {
            state.apply(Change::Node(list));
        }
        state.apply(Change::ImageStates(ImageChanges {
            from_beginning: true,
            synced: true,
            ..ImageChanges::default()
        }));
        state.grants.record_list(Some(GrantList::default()), now(), 0);
        for kind in WorkloadKind::ALL {
            for list in [WatchEvent::ListBegins, WatchEvent::ListEnds] {
                state.apply(Change::Workload(kind, list));
            }
        }
        Self(state)
    }

    /// A cluster in which the pod watch is not complete.
    fn without_pods() -> Self {
        let mut cluster = Self::new();
        cluster.0.pods = crate::state::Pods::default();
        cluster
    }

    fn pod(mut self, name: &str, image: &str) -> Self {
        let key = PodKey::new("n", name);
        let image = PodImage::new(ImageField::Container, "c", image.to_owned(), false);
        self.0.apply(Change::Pod(WatchEvent::Changed(
            key,
            PodFacts {
                images: vec![image],
                ..PodFacts::default()
            },
        )));
        self
    }

    /// Sets the access rules to one for `repositories`.
    fn access_rule(mut self, repositories: &str, namespace: &str) -> Self {
        let written = serde_json::json!([{"repositories": repositories, "namespaces": [namespace]}]);
        let rules = proto::access_rules::AccessRules::new(&serde_json::from_value::<Vec<_>>(written).unwrap());
        self.0.apply(Change::AccessRules(rules.into()));
        self
    }

    fn repository(mut self, name: &str, repository: &str) -> Self {
        let spec = RepositorySpec {
            name: repository.to_owned(),
            ..RepositorySpec::default()
        };
        let mut object = Repository::new(name, spec);
        object.metadata.uid = Some(format!("uid-{name}"));
        self.0
            .apply(Change::Repository(WatchEvent::Changed(name.to_owned(), object)));
        self
    }

    fn image(self, name: &str, source_image: &str) -> Self {
        self.image_with(name, source_image, |_| {})
    }

    fn image_with(mut self, name: &str, source_image: &str, change: impl FnOnce(&mut CachedImage)) -> Self {
        let spec = CachedImageSpec {
            source_image: source_image.to_owned(),
            ..CachedImageSpec::default()
        };
        let mut object = CachedImage::new(name, spec);
        change(&mut object);
        self.0
            .apply(Change::Image(WatchEvent::Changed(name.to_owned(), object)));
        // The cache lets every image expire.
        let images = self.0.images.by_image().iter();
        let (expire, evict) = (images.map(|(image, _)| image.to_string()).collect(), Vec::new());
        self.0
            .apply(Change::Approvals(proto::v1::OfferImagesReply { expire, evict }));
        self
    }

    fn with_state(mut self, state: ImageState) -> Self {
        self.0.apply(Change::ImageStates(ImageChanges {
            changed: vec![state],
            synced: true,
            ..ImageChanges::default()
        }));
        self
    }

    fn plan(&self) -> Vec<Action> {
        plan_all(&self.0, &policy(), now()).actions
    }

    fn created(&self) -> Vec<(String, String)> {
        let created = self.plan().into_iter().filter_map(|action| match action {
            Action::CreateImage { name, source_image, .. } => Some((name, source_image)),
            _ => None,
        });
        created.collect()
    }

    fn deleted(&self) -> Vec<String> {
        let deleted = self.plan().into_iter().filter_map(|action| match action {
            Action::DeleteImage { name, .. } => Some(name),
            _ => None,
        });
        deleted.collect()
    }

    /// Returns the status that is to be written for an object, and the reasons of its events.
    fn status(&self, name: &str) -> Option<(CachedImageStatus, Vec<&'static str>)> {
        let (status, notices) = self.status_and_events(name)?;
        Some((status, notices.iter().map(|notice| notice.reason).collect()))
    }

    /// Returns the status that is to be written for an object, and its events.
    fn status_and_events(&self, name: &str) -> Option<(CachedImageStatus, Vec<Notice>)> {
        self.plan().into_iter().find_map(|action| match action {
            Action::ImageStatus {
                name: of,
                status,
                notices,
                ..
            } if of == name => Some((*status, notices)),
            _ => None,
        })
    }
}

fn image_state(phase: ImagePhase) -> ImageState {
    ImageState {
        reference: NGINX.to_owned(),
        phase: phase.into(),
        digest: format!("sha256:{}", "a".repeat(64)),
        source_digest: format!("sha256:{}", "a".repeat(64)),
        copies: 3,
        copies_wanted: 3,
        checked_at_ms: 1_790_000_000_000,
        ..ImageState::default()
    }
}

fn unused_for(days: i64) -> impl FnOnce(&mut CachedImage) {
    move |object| {
        let since = now() - (days * 24).hours();
        object.status = Some(CachedImageStatus {
            unused_since: Some(Time(since)),
            ..CachedImageStatus::default()
        });
    }
}

mod converging;
mod expiring;
mod fallback;
mod granting;
mod node_access;
mod not_rewritten;
mod objects;
mod outlook;
mod own_image;
mod prefetch;
mod restoring;
mod statuses;
mod tag_rules;
mod updating;
mod workloads;
