//! Writes Kubernetes events: each event is created once, and counted when it happens again.
//!
//! An event's name is a hash of its content. While the event exists (an hour, unless the API server is configured
//! otherwise), the same content increases its count. That also works for a new leader, which does not know the events
//! of the previous leader.
//!
//! kube's `Recorder` is not used, because it counts events with the same reason as one and keeps the first message: a
//! new digest or a new error would not be shown.
//!
//! An event whose message changes is [replaced](Events::replace) instead.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event as CoreEvent, ObjectReference};
use k8s_openapi::api::events::v1::{Event, EventSeries};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, Time};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client};
use proto::object_names::hex;
use ring::digest::{Context, SHA256};
use serde_json::json;

use super::FIELD_MANAGER;

/// Reporting controller of all events.
const REPORTER: &str = "kuik-controller";
/// Namespace for events about cluster-wide objects.
const NAMESPACE_OF_CLUSTER: &str = "default";
/// Timeout for writing an event. Events are not urgent, and must not hold up other work.
const DEADLINE: Duration = Duration::from_secs(5);
/// The API server accepts 1024 bytes.
const NOTE_BYTES_MAX: usize = 1000;
/// Length of the object's name in an event's name, which may have 253 bytes; the rest is the hash.
const NAME_BYTES_MAX: usize = 253 - 1 - 2 * HASH_BYTES;
const HASH_BYTES: usize = 8;

/// The content of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notice {
    pub(crate) warning: bool,
    pub(crate) reason: &'static str,
    pub(crate) text: String,
}

impl Notice {
    pub(crate) fn normal(reason: &'static str, text: impl Into<String>) -> Self {
        Self {
            warning: false,
            reason,
            text: text.into(),
        }
    }

    pub(crate) fn warning(reason: &'static str, text: impl Into<String>) -> Self {
        Self {
            warning: true,
            reason,
            text: text.into(),
        }
    }
}

/// Writes events. Clones share it.
#[derive(Clone)]
pub(crate) struct Events {
    client: Client,
}

impl Events {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Writes an event about an object. A failure is only logged, never retried.
    pub(crate) async fn write(&self, about: &ObjectReference, action: &str, notice: &Notice) {
        attempt(notice, self.try_write(about, action, notice)).await;
    }

    /// Creates or updates the object's event with this reason and `subject`, in one request. It uses the core API, because
    /// `events.k8s.io` does not let a message change.
    pub(crate) async fn replace(&self, about: &ObjectReference, subject: &str, notice: &Notice, at: Timestamp) {
        let namespace = about.namespace.as_deref().unwrap_or(NAMESPACE_OF_CLUSTER);
        let name = event_name(about, &[notice.reason, subject]);
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": namespace},
            "involvedObject": about, "source": {"component": REPORTER}, "reportingComponent": REPORTER,
            "type": kind(notice), "reason": notice.reason, "message": cut(&notice.text, NOTE_BYTES_MAX),
            "count": 1, "firstTimestamp": Time(at), "lastTimestamp": Time(at),
        });
        let events: Api<CoreEvent> = Api::namespaced(self.client.clone(), namespace);
        let (parameters, patch) = (PatchParams::apply(FIELD_MANAGER).force(), Patch::Apply(event));
        attempt(notice, events.patch(&name, &parameters, &patch)).await;
    }

    async fn try_write(&self, about: &ObjectReference, action: &str, notice: &Notice) -> Result<(), kube::Error> {
        let namespace = about.namespace.as_deref().unwrap_or(NAMESPACE_OF_CLUSTER);
        let events: Api<Event> = Api::namespaced(self.client.clone(), namespace);
        let event = event(about, action, notice, Timestamp::now());
        match events.create(&PostParams::default(), &event).await {
            Err(kube::Error::Api(status)) if status.is_already_exists() => {
                count(&events, event.metadata.name.as_deref().unwrap_or_default()).await
            }
            created => created.map(drop),
        }
    }
}

async fn attempt<T>(notice: &Notice, write: impl Future<Output = Result<T, kube::Error>>) {
    match tokio::time::timeout(DEADLINE, write).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(%error, reason = notice.reason, "event write failed"),
        Err(_elapsed) => tracing::debug!(reason = notice.reason, "event write timed out"),
    }
}

/// Increases the event's count. A conflict is ignored: another writer has just increased the count, which is enough.
async fn count(events: &Api<Event>, name: &str) -> Result<(), kube::Error> {
    let Some(event) = events.get_opt(name).await? else {
        return Ok(());
    };
    let series = EventSeries {
        count: event.series.map_or(2, |series| series.count.saturating_add(1)),
        last_observed_time: MicroTime(Timestamp::now()),
    };
    let patch = json!({"metadata": {"resourceVersion": event.metadata.resource_version}, "series": series});
    match events.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
        Err(kube::Error::Api(status)) if status.is_conflict() => Ok(()),
        counted => counted.map(drop),
    }
}

fn event(about: &ObjectReference, action: &str, notice: &Notice, now: Timestamp) -> Event {
    let namespace = about.namespace.as_deref().unwrap_or(NAMESPACE_OF_CLUSTER);
    Event {
        metadata: ObjectMeta {
            name: Some(event_name(about, &[action, kind(notice), notice.reason, &notice.text])),
            namespace: Some(namespace.to_owned()),
            ..ObjectMeta::default()
        },
        event_time: Some(MicroTime(now)),
        action: Some(action.to_owned()),
        reason: Some(notice.reason.to_owned()),
        note: Some(cut(&notice.text, NOTE_BYTES_MAX).to_owned()),
        type_: Some(kind(notice).to_owned()),
        regarding: Some(about.clone()),
        reporting_controller: Some(REPORTER.to_owned()),
        reporting_instance: Some(REPORTER.to_owned()),
        ..Event::default()
    }
}

fn event_name(about: &ObjectReference, identity: &[&str]) -> String {
    let mut hash = Context::new(&SHA256);
    let uid = about.uid.as_deref().unwrap_or_default();
    for part in [uid].iter().chain(identity) {
        hash.update(part.as_bytes());
        hash.update(b"\n");
    }
    let hash = hex(&hash.finish().as_ref()[..HASH_BYTES]);
    let name = cut(about.name.as_deref().unwrap_or_default(), NAME_BYTES_MAX);
    format!("{}.{hash}", name.trim_end_matches(['-', '.']))
}

fn kind(notice: &Notice) -> &'static str {
    if notice.warning { "Warning" } else { "Normal" }
}

fn cut(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::{Arc, Mutex};

    use axum::extract::{Path, State};
    use axum::http::StatusCode;
    use axum::routing::{get, post};
    use axum::{Json, Router};
    use serde_json::Value;

    use super::*;

    type Stored = Arc<Mutex<BTreeMap<String, Value>>>;

    /// A fake API server: a few routes in this process.
    fn api_server(stored: &Stored) -> Router {
        let make = async |State(stored): State<Stored>, body: String| {
            let event: Value = serde_json::from_str(&body).unwrap();
            let name = event["metadata"]["name"].as_str().unwrap().to_owned();
            let mut stored = stored.lock().unwrap();
            if stored.contains_key(&name) {
                let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure",
                    "message": "there is one event", "reason": "AlreadyExists", "code": 409});
                return (StatusCode::CONFLICT, Json(status));
            }
            stored.insert(name, event.clone());
            (StatusCode::CREATED, Json(event))
        };
        let look =
            async |State(stored): State<Stored>, Path(name): Path<String>| Json(stored.lock().unwrap()[&name].clone());
        let count = async |State(stored): State<Stored>, Path(name): Path<String>, body: String| {
            let patch: Value = serde_json::from_str(&body).unwrap();
            let mut stored = stored.lock().unwrap();
            let event = stored.get_mut(&name).unwrap();
            event["series"] = patch["series"].clone();
            Json(event.clone())
        };
        Router::new()
            .route("/apis/events.k8s.io/v1/namespaces/default/events", post(make))
            .route(
                "/apis/events.k8s.io/v1/namespaces/default/events/{name}",
                get(look).patch(count),
            )
            .with_state(Arc::clone(stored))
    }

    #[tokio::test]
    async fn new_leader_counts_events_of_the_previous_one() {
        let stored = Stored::default();
        for _leader in 0..3 {
            let events = Events::new(Client::new(api_server(&stored), "default"));
            let notice = Notice::warning("CredentialsRefused", "the source refuses all pull secrets");
            events.write(&about("r"), "Caching", &notice).await;
        }
        let stored = stored.lock().unwrap();
        let counts: Vec<&Value> = stored.values().map(|event| &event["series"]["count"]).collect();
        assert_eq!(counts, [&json!(3)]);
    }

    fn about(name: &str) -> ObjectReference {
        ObjectReference {
            name: Some(name.to_owned()),
            uid: Some("u".to_owned()),
            ..ObjectReference::default()
        }
    }

    fn named(name: &str, text: &str) -> String {
        name_of(name, &Notice::normal("Serving", text))
    }

    fn name_of(name: &str, notice: &Notice) -> String {
        let event = event(&about(name), "Caching", notice, Timestamp::UNIX_EPOCH);
        event.metadata.name.unwrap()
    }

    #[test]
    fn only_equal_content_makes_the_same_event() {
        assert_eq!(named("nginx", "serves sha256:a"), named("nginx", "serves sha256:a"));
        let others = [
            named("nginx", "serves sha256:b"),
            named("redis", "serves sha256:a"),
            name_of("nginx", &Notice::warning("Serving", "serves sha256:a")),
            name_of("nginx", &Notice::normal("Cached", "serves sha256:a")),
        ];
        for other in others {
            assert_ne!(other, named("nginx", "serves sha256:a"));
        }
    }

    #[test]
    fn names_and_notes_are_never_too_long() {
        let long = Notice::normal("Serving", "ü".repeat(2000));
        let event = event(&about(&"a.".repeat(200)), "Caching", &long, Timestamp::UNIX_EPOCH);
        assert!(event.metadata.name.unwrap().len() <= 253);
        assert_eq!(event.note.unwrap().len(), NOTE_BYTES_MAX);
    }
}
