//! A simulated API server with the features that the controller uses: lists with pages, watches and writes. It does not
//! check permissions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::objects::NAMESPACE;
use super::store::{Collection, Selection, VERSION, Versions};

/// Duration of a watch without a timeout.
const WATCH_DEFAULT: Duration = Duration::from_secs(300);
/// The collection for the pods in kuik's namespace, which saves the server a label selector.
pub(crate) const PREFETCH_PODS: &str = "prefetch-pods";

/// Objects by their resource, such as `pods`. Clones are the same server.
#[derive(Clone, Default)]
pub(crate) struct ApiServer {
    versions: Versions,
    collections: Arc<Mutex<BTreeMap<String, Arc<Collection>>>>,
    writes: Arc<AtomicU64>,
    writes_of_pod_events: Arc<AtomicU64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Parameters {
    #[serde(default)]
    watch: bool,
    #[serde(default)]
    force: bool,
    limit: Option<usize>,
    #[serde(rename = "continue")]
    after: Option<String>,
    resource_version: Option<String>,
    timeout_seconds: Option<u64>,
    field_selector: Option<String>,
}

impl Parameters {
    fn selection(&self) -> Selection {
        match self.field_selector.as_deref() {
            Some("status.phase=Pending") => Selection::Pending,
            _ => Selection::All,
        }
    }
}

/// The resource or object in the path of a request.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    resource: String,
    /// `NAMESPACE/`, or an empty string.
    prefix: String,
    name: Option<String>,
}

impl ApiServer {
    /// Returns the objects of one resource; creates an empty collection if there is none.
    pub(crate) fn collection(&self, resource: &str) -> Arc<Collection> {
        let mut collections = self.collections.lock().unwrap_or_else(PoisonError::into_inner);
        let collection = collections
            .entry(resource.to_owned())
            .or_insert_with(|| Arc::new(Collection::new(self.versions.clone())));
        Arc::clone(collection)
    }

    /// Returns the number of writes by clients so far, without leases.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub(crate) fn writes_of_pod_events(&self) -> u64 {
        self.writes_of_pod_events.load(Ordering::Relaxed)
    }

    /// Serves requests until it is dropped.
    pub(crate) async fn serve(self, listener: TcpListener) -> Result<()> {
        let router = Router::new().fallback(answer).with_state(self);
        axum::serve(listener, router).await.context("serve the API")
    }
}

async fn answer(
    State(server): State<ApiServer>,
    method: Method,
    uri: Uri,
    Query(parameters): Query<Parameters>,
    body: Bytes,
) -> Response {
    let Some(target) = Target::parse(uri.path()) else {
        return failure(StatusCode::NOT_FOUND, "NotFound");
    };
    let is_prefetch_pod = target.resource == "pods" && target.prefix.strip_suffix('/') == Some(NAMESPACE);
    let collection = server.collection(if is_prefetch_pod {
        PREFETCH_PODS
    } else {
        &target.resource
    });
    let Some(name) = &target.name else {
        return match (method, parameters.watch) {
            (Method::GET, true) => watch(collection, &parameters),
            (Method::GET, false) => list(&collection, &target, &parameters),
            _ => server.create(&collection, &target, &body),
        };
    };
    let key = format!("{}{name}", target.prefix);
    match method {
        Method::GET => found(collection.get(&key)),
        Method::DELETE => found(collection.delete(&key)),
        Method::PUT => server.write(&collection, &target, key, parsed(&body)),
        // Server-side apply creates a missing object.
        _ if parameters.force && collection.get(&key).is_none() => server.create(&collection, &target, &body),
        _ => {
            let Some(mut object) = collection.get(&key).map(|json| parsed(json.as_bytes())) else {
                return failure(StatusCode::NOT_FOUND, "NotFound");
            };
            json_patch::merge(&mut object, &parsed(&body));
            server.write(&collection, &target, key, object)
        }
    }
}

impl ApiServer {
    fn create(&self, collection: &Collection, target: &Target, body: &[u8]) -> Response {
        let mut object = parsed(body);
        let metadata = &mut object["metadata"];
        let name = match (metadata["name"].as_str(), metadata["generateName"].as_str()) {
            (Some(name), _) => name.to_owned(),
            (None, prefix) => format!("{}{:x}", prefix.unwrap_or_default(), fastrand::u64(..)),
        };
        let key = format!("{}{name}", target.prefix);
        if collection.get(&key).is_some() {
            return failure(StatusCode::CONFLICT, "AlreadyExists");
        }
        metadata["name"] = json!(name);
        metadata["uid"] = json!(format!("{:032x}", fastrand::u128(..)));
        metadata["creationTimestamp"] = json!(jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
        metadata["generation"] = json!(1);
        self.write(collection, target, key, object)
    }

    fn write(&self, collection: &Collection, target: &Target, key: String, mut object: Value) -> Response {
        object["metadata"]["resourceVersion"] = json!(VERSION);
        if target.resource != "leases" {
            self.writes.fetch_add(1, Ordering::Relaxed);
        }
        if object["involvedObject"]["kind"] == "Pod" {
            self.writes_of_pod_events.fetch_add(1, Ordering::Relaxed);
        }
        found(Some(collection.put(key, object.to_string())))
    }
}

fn list(collection: &Collection, target: &Target, parameters: &Parameters) -> Response {
    let limit = parameters.limit.unwrap_or(usize::MAX);
    // All pages have the version of the first one, so a watch continues from there.
    let before = parameters.after.as_deref().and_then(|after| after.split_once(' '));
    let page = collection.list(
        &target.prefix,
        before.map(|(_, last)| last),
        limit,
        parameters.selection(),
    );
    let version = before.map_or_else(|| page.version.to_string(), |(version, _)| version.to_owned());
    let after = page.last.map(|last| format!("{version} {last}"));
    let metadata = json!({"resourceVersion": version, "continue": after.unwrap_or_default()});
    let items = page.items.join(",");
    found(Some(format!(
        "{{\"kind\":\"List\",\"apiVersion\":\"v1\",\"metadata\":{metadata},\"items\":[{items}]}}"
    )))
}

fn watch(collection: Arc<Collection>, parameters: &Parameters) -> Response {
    let version = parameters
        .resource_version
        .as_deref()
        .and_then(|version| version.parse().ok());
    let ends = Instant::now() + parameters.timeout_seconds.map_or(WATCH_DEFAULT, Duration::from_secs);
    let selection = parameters.selection();
    let events = stream::unfold(version, move |version| {
        let collection = Arc::clone(&collection);
        async move {
            let since = version?;
            loop {
                let changed = collection.changed();
                match collection.events(since, selection) {
                    Ok((_, events)) if events.is_empty() => {}
                    Ok((last, events)) => {
                        return Some((Ok::<_, std::io::Error>(Bytes::from(events.concat())), Some(last)));
                    }
                    Err(_expired) => {
                        let gone = json!({"type": "ERROR", "object": status(StatusCode::GONE, "Expired")});
                        return Some((Ok(Bytes::from(format!("{gone}\n"))), None));
                    }
                }
                tokio::time::timeout_at(ends, changed).await.ok()?;
            }
        }
    });
    ([(header::CONTENT_TYPE, "application/json")], Body::from_stream(events)).into_response()
}

impl Target {
    /// Parses `/api/v1/…` and `/apis/GROUP/VERSION/…`.
    fn parse(path: &str) -> Option<Self> {
        let mut parts = path.trim_start_matches('/').split('/');
        let n_before = if parts.next()? == "api" { 1 } else { 2 };
        let rest: Vec<&str> = parts.skip(n_before).collect();
        let (prefix, rest) = match rest.as_slice() {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (format!("{namespace}/"), rest),
            rest => (String::new(), rest),
        };
        let (resource, name) = rest.split_first()?;
        Some(Self {
            resource: (*resource).to_owned(),
            prefix,
            name: name.first().map(|name| (*name).to_owned()),
        })
    }
}

fn parsed(json: &[u8]) -> Value {
    serde_json::from_slice(json).unwrap_or_default()
}

fn found(json: Option<String>) -> Response {
    match json {
        Some(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        None => failure(StatusCode::NOT_FOUND, "NotFound"),
    }
}

fn failure(code: StatusCode, reason: &str) -> Response {
    (code, axum::Json(status(code, reason))).into_response()
}

fn status(code: StatusCode, reason: &str) -> Value {
    json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": reason, "reason": reason,
        "code": code.as_u16(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_namespace_and_name_are_parsed_from_the_path() {
        let target = |path| {
            let target = Target::parse(path).unwrap();
            (target.resource, target.prefix, target.name.unwrap_or_default())
        };
        let of = |resource: &str, prefix: &str, name: &str| (resource.to_owned(), prefix.to_owned(), name.to_owned());
        assert_eq!(target("/api/v1/pods"), of("pods", "", ""));
        assert_eq!(target("/api/v1/namespaces/n/pods/p"), of("pods", "n/", "p"));
        assert_eq!(target("/apis/apps/v1/deployments"), of("deployments", "", ""));
        assert_eq!(
            target("/apis/kuik.enix.io/v1alpha1/cachedimages/i/status"),
            of("cachedimages", "", "i")
        );
        assert_eq!(target("/api/v1/namespaces/n"), of("namespaces", "", "n"));
    }
}
