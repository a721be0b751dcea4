//! Runs against a fake API server: a few routes in this process.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::State as Stored;
use axum::routing::patch;
use axum::{Json, Router};
use kube::Client;
use testkit::fake_cache_node::FakeCacheNode;

use super::*;
use crate::cache_nodes::CacheNodes;
use crate::config::Architectures;
use crate::plan::action::Action;
use crate::plan::{Policy, plan};
use crate::state::{Change, State, WatchEvent};

type Object = Arc<Mutex<Value>>;

/// Stores one Repository, and merges patches into its status.
fn api_server(object: &Object) -> Client {
    let merge = async |Stored(object): Stored<Object>, body: String| {
        let mut object = object.lock().unwrap();
        let patch: Value = serde_json::from_str(&body).unwrap();
        json_patch::merge(&mut object["status"], &patch["status"]);
        Json(object.clone())
    };
    let routes = Router::new().route("/apis/kuik.enix.io/v1alpha1/repositories/r/status", patch(merge));
    Client::new(routes.with_state(Arc::clone(object)), "default")
}

fn planned(object: &Value) -> Vec<Action> {
    let mut state = State::new(7439);
    state.apply(Change::Image(WatchEvent::ListEnds));
    let repository = serde_json::from_value(object.clone()).unwrap();
    state.apply(Change::Repository(WatchEvent::Changed("r".to_owned(), repository)));
    let policy = Policy {
        expiry_delay: Duration::ZERO,
        ignored_namespaces: BTreeSet::new(),
        architectures: Architectures::Auto,
        restore: false,
        rewrites: true,
        proxy_port: 7439,
        own_image: None,
    };
    plan(&state, &policy, state.everything(), Timestamp::now()).actions
}

#[tokio::test]
async fn status_planned_before_a_check_does_not_reset_its_time() {
    let old = "2026-01-01T00:00:00Z";
    let repository = json!({"apiVersion": "kuik.enix.io/v1alpha1", "kind": "Repository",
        "metadata": {"name": "r", "uid": "u"}, "spec": {"name": "h.io/app", "updateInterval": "1h"},
        "status": {"lastUpdate": old, "images": 7}});
    let actions = planned(&repository);
    let of = |wanted: fn(&Action) -> bool| actions.iter().find(|action| wanted(action)).unwrap().clone();
    let check = of(|action| matches!(action, Action::Update { .. }));
    let status = of(|action| matches!(action, Action::RepositoryStatus { .. }));
    let object = Arc::new(Mutex::new(repository));
    let executor = Executor::new(
        api_server(&object),
        CacheNodes::of_fakes(&[&FakeCacheNode::default()]),
        crate::config::Install::of_tests(),
    );
    for action in [check, status] {
        executor.execute(action).await.unwrap();
    }
    let status = object.lock().unwrap()["status"].clone();
    assert_eq!(status["images"], 0);
    assert!(status["lastUpdate"].as_str().unwrap() > old, "{status}");
}

#[test]
fn unchanged_status_is_not_written_after_a_check() {
    let mut repository = json!({"apiVersion": "kuik.enix.io/v1alpha1", "kind": "Repository",
        "metadata": {"name": "r", "uid": "u"}, "spec": {"name": "h.io/app"}, "status": {}});
    let written = planned(&repository).into_iter().find_map(|action| match action {
        Action::RepositoryStatus { status, .. } => Some(status),
        _ => None,
    });
    repository["status"] = serde_json::to_value(written.unwrap()).unwrap();
    repository["status"]["lastUpdate"] = json!("2026-01-01T00:00:00Z");
    let again = planned(&repository);
    assert!(
        !again
            .iter()
            .any(|action| matches!(action, Action::RepositoryStatus { .. })),
        "{again:?}"
    );
}
