//! The limits and habits of single providers, on an imitation.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use e2e::imitation::{Imitation, error};
use e2e::{Cluster, image};
use http::Method;
use serde_json::{Value, json};
use testkit::{FakeRegistry, Image};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::object_store::check::check;
use crate::object_store::world::{HOST, MIB, name, small_image, until};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "canary")];

/// One cache node with a store and a source registry.
struct Node {
    cluster: Cluster,
    source: FakeRegistry,
    _runtime: Runtime,
}

impl Node {
    fn start(store: &Imitation, scheme: &str, variables: &[(&'static str, &str)]) -> Self {
        let runtime = Runtime::new().unwrap();
        let source = runtime.block_on(FakeRegistry::start());
        let url = url(store, scheme);
        let settings = format!("[object_store]\nurl = {url:?}\nowner_timeout_seconds = 12\n");
        let cluster = Cluster::builder().nodes(1).short_timers().upstream(HOST, &source.url());
        let cluster = variables
            .iter()
            .fold(cluster, |cluster, (name, value)| cluster.variable(name, value));
        Self {
            cluster: cluster.settings(&settings).start().unwrap(),
            source,
            _runtime: runtime,
        }
    }

    fn cache(&self, number: u64, layer_bytes: usize) -> Image {
        let image = small_image(number, layer_bytes);
        self.source.push(&image);
        image::digests(self.cluster.proxy_url(), &name(&image)).unwrap();
        self.cluster.wait_complete(&name(&image)).unwrap();
        image
    }

    fn store(&self) -> Value {
        self.cluster.kuik(&["status"]).unwrap_or_default()["object_store"].take()
    }

    fn wait_problem(&self, text: &str) {
        until(text, || self.store()["problem"].to_string().contains(text));
    }
}

fn url(store: &Imitation, scheme: &str) -> String {
    format!("{scheme}://images/kuik?endpoint={}", store.endpoint)
}

fn assert_check_passes(store: &Imitation) {
    let (has_passed, printed) = check(&url(store, "s3"), &KEYS.map(|(name, value)| (name, value.to_owned())));
    assert!(has_passed, "{printed}");
}

/// Removes one of two images while the store responds to each write in this way.
fn assert_full_store_is_cleaned(status: u16, code: &'static str, message: &'static str) {
    let is_full = Arc::new(AtomicBool::new(false));
    let refuses = Arc::clone(&is_full);
    let store = Imitation::start(move |request| {
        let is_write = matches!(request.method, Method::PUT | Method::POST);
        (is_write && refuses.load(Ordering::Relaxed)).then(|| error(status, code, message))
    });
    let node = Node::start(&store, "s3", &KEYS);
    let kept = node.cache(1, 1000);
    until("the uploads", || store.objects("/blobs/").len() == kept.blobs().len());
    let needed = store.objects("/blobs/");
    let removed = node.cache(2, 1000);
    let layer = removed.largest_blob().0.as_str().replace(':', "/");
    until("the upload", || {
        !store.objects(&layer).is_empty() && node.store()["waiting"] == 0
    });
    is_full.store(true, Ordering::Relaxed);

    node.cluster.kuik_text(&["remove", &name(&removed)]).unwrap();
    node.cluster.kuik_text(&["gc"]).unwrap();

    until("only the needed objects", || store.objects("/blobs/") == needed);
    until("the record of that", || node.store()["has_loose_objects"] == false);
    assert_eq!(store.objects("/blobs/"), needed);
}

#[test]
fn store_that_names_its_quota_only_in_words_is_cleaned() {
    assert_full_store_is_cleaned(403, "AccessDenied", "Cannot upload files, storage cap exceeded.");
}

#[test]
#[ignore = "long: 30 s"]
fn store_that_reports_its_quota_as_a_server_error_is_cleaned() {
    assert_full_store_is_cleaned(500, "InternalError", "We encountered an internal error.");
}

#[test]
fn rejected_blob_is_not_sent_again_soon_and_holds_up_no_other() {
    let n_attempts = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&n_attempts);
    let store = Imitation::start(move |request| {
        request.parameter("partNumber").filter(|number| *number == "2")?;
        counted.fetch_add(1, Ordering::Relaxed);
        Some(error(400, "InvalidArgument", "The part number is too large."))
    });
    let node = Node::start(&store, "s3", &KEYS);

    node.cache(1, 6 * MIB);

    until("an attempt", || n_attempts.load(Ordering::Relaxed) > 0);
    // After an outage, the next attempt would follow within this time.
    let retried_by = Instant::now() + Duration::from_secs(7);
    let layer = node.cache(2, 1000).largest_blob().0.as_str().replace(':', "/");
    until("the other upload", || !store.objects(&layer).is_empty());
    std::thread::sleep(retried_by - Instant::now());
    assert_eq!(n_attempts.load(Ordering::Relaxed), 1);
    assert_eq!(node.store()["waiting"], 1);
}

#[test]
fn check_changes_its_object_at_most_once_per_second() {
    let mut changed_at = HashMap::new();
    assert_check_passes(&Imitation::start(move |request| {
        let is_change = match request.parameter("uploadId") {
            Some(_) => request.method == Method::POST,
            None => matches!(request.method, Method::PUT | Method::DELETE),
        };
        let before = is_change.then(|| changed_at.insert(request.name.clone(), Instant::now()))??;
        (before.elapsed() < Duration::from_secs(1)).then(|| error(429, "SlowDown", ""))
    }));
}

#[test]
fn check_points_out_a_wildcard_in_the_prefix() {
    let store = Imitation::start(|_| None);
    let url = url(&store, "s3").replace("/kuik?", "/kuik/*?");
    let (_, printed) = check(&url, &KEYS.map(|(name, value)| (name, value.to_owned())));
    assert!(printed.contains("works\nnote: the space or *"), "{printed}");
}

#[test]
fn store_that_denies_access_to_missing_objects_works() {
    let store = Imitation::start(|request| {
        let is_read = matches!(request.method, Method::GET | Method::HEAD) && !request.name.is_empty();
        (is_read && !request.exists).then(|| error(403, "AccessDenied", ""))
    });
    let _node = Node::start(&store, "s3", &KEYS);

    assert_check_passes(&store);
    until("a saved state", || !store.objects("/state/").is_empty());
}

#[test]
fn token_that_cannot_be_sent_ends_no_node() {
    let store = Imitation::start(|_| Some(error(400, "InvalidToken", "")));
    let token = tempfile::NamedTempFile::new().unwrap();
    let write = |text| std::fs::write(&token, text).unwrap();
    write("canary\n");
    let variables = [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_ROLE_ARN", ""),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &store.endpoint),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path().to_str().unwrap()),
    ];
    let node = Node::start(&store, "s3", &variables);
    node.wait_problem("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE must");
    write("canary");
    node.wait_problem("InvalidToken");

    // Now the client exists, and reads the file by itself.
    write("canary\n");

    node.wait_problem("cannot be part of a request");
    node.cache(1, 1000);
    assert!(!node.cluster.log_tail().contains("canary"));
}

#[test]
fn replaced_key_file_of_google_is_used_without_a_restart() {
    let store = Imitation::start(|_| None);
    let key = tempfile::NamedTempFile::new().unwrap();
    let write = |json: Value| std::fs::write(&key, json.to_string()).unwrap();
    // Such a key signs nothing, so only a key that cannot be used shows that the file is read again.
    write(
        json!({ "type": "service_account", "private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true }),
    );
    let variables = [
        ("GOOGLE_SERVICE_ACCOUNT_KEY", ""),
        ("GOOGLE_APPLICATION_CREDENTIALS", key.path().to_str().unwrap()),
    ];
    let node = Node::start(&store, "gs", &variables);
    until("an owner", || !store.objects("/owner").is_empty());

    write(json!({ "type": "external_account" }));

    node.wait_problem("federation");
}
