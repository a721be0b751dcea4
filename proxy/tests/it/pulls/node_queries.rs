//! Known hosts, delegated tokens and refusals of the cache nodes.

use std::time::{Duration, Instant};

use http::header::AUTHORIZATION;
use testkit::{Auth, FakeRegistry, On};

use crate::pulls::node::{Documents, Node};
use crate::pulls::world::{HOST, Link, NODE_NAME, World};

const MANIFEST: &str = "/v2/quay.example/a/b/manifests/v1";
const DEADLINE: Duration = Duration::from_secs(20);
/// Far below every timeout of the proxy, and far above the duration of a pull.
const AT_ONCE: Duration = Duration::from_millis(900);

pub(crate) async fn until(mut done: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !done().await {
        assert!(started.elapsed() < DEADLINE, "too late");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Repeats a test until it takes less than `limit` by its own measure, at most five times: it may have to wait for a
/// CPU.
async fn quick_once(limit: Duration, mut scenario: impl AsyncFnMut() -> Duration) {
    let mut times = Vec::new();
    while times.len() < 5 {
        let took = scenario().await;
        if took < limit {
            return;
        }
        times.push(took);
    }
    panic!("took {times:?}");
}

/// Starts a world whose source requires the password in the delegated token.
async fn private_world(n_nodes: usize, documents: Documents) -> World {
    let source = FakeRegistry::builder().auth(Auth::Basic {
        user: "user".to_owned(),
        password: "secret".to_owned(),
    });
    let world = World::start_over(source.start().await.unwrap(), n_nodes, Link::MutualTls, &[]).await;
    for node in &world.nodes {
        node.set(|settings| settings.documents = documents);
    }
    world
}

pub(crate) fn got_token_request(node: &Node) -> bool {
    let documents = node.state.documents.lock().unwrap();
    let target = format!("/kuik/v1/authorization?repository={HOST}%2Fa%2Fb").replace("quay.example", "quay%2Eexample");
    documents
        .iter()
        .any(|request| request.target == target && request.node_name.as_deref() == Some(NODE_NAME))
}

#[tokio::test]
async fn host_with_a_port_is_known_once_the_cache_nodes_know_it() {
    let world = World::start(2, Link::MutualTls).await;
    world.nodes[1].set(|settings| settings.documents = Documents::Good);
    let is_requested = |host: &str| {
        let has_request = |node: &Node| {
            node.state
                .requests
                .lock()
                .unwrap()
                .iter()
                .any(|request| request.ns.as_deref() == Some(host))
        };
        world.nodes.iter().any(has_request)
    };
    until(async || {
        world.get("/v2/reg.corp-5000/a/b/manifests/v1").await;
        is_requested("reg.corp:5000")
    })
    .await;
    // v1 mistook the digits after any last dash for a port.
    world.get("/v2/other.corp-5000/a/b/manifests/v1").await;
    assert!(is_requested("other.corp-5000") && !is_requested("other.corp:5000"));
}

#[tokio::test]
async fn host_and_port_are_recognized_if_unambiguous_or_known() {
    let world = World::start(1, Link::MutualTls).await;
    world.nodes[0].set(|settings| settings.documents = Documents::Current);
    for (path, expected) in [
        ("registry.dc-1", "registry.dc:1"),
        ("registry.dc-2", "registry.dc-2"),
        ("reg.corp-5000", "reg.corp:5000"),
        ("old.corp-5000", "old.corp-5000"),
    ] {
        world.nodes[0].state.requests.lock().unwrap().clear();
        let requested_host = || {
            let requests = world.nodes[0].state.requests.lock().unwrap();
            requests.first().and_then(|request| request.ns.clone())
        };
        until(async || {
            world.get(&format!("/v2/{path}/a/b/manifests/v1")).await;
            requested_host().is_some()
        })
        .await;
        assert_eq!(requested_host().as_deref(), Some(expected), "{path}");
    }
}

#[tokio::test]
async fn new_proxy_without_cache_nodes_recognizes_a_host_with_a_port() {
    let source = FakeRegistry::start().await;
    let host = source.address().to_string();
    let mut world = World::start_over(source, 2, Link::MutualTls, &[]).await;
    world.nodes.iter_mut().for_each(Node::kill);
    let answer = async |host: &str| {
        let reply = world.get(&format!("/v2/{host}/a/b/manifests/v1")).await;
        (reply.status, String::from_utf8(reply.body).unwrap())
    };
    // The host is at an address that is not configured, so the answer names it, and it gets no request.
    let (status, text) = answer(&host.replace(':', "-")).await;
    assert!(
        status == 503 && text.contains(&format!("{host} is blocked")),
        "{status} {text}"
    );
    let (status, text) = answer("registry.dc-1").await;
    assert!(
        status == 503 && text.contains("no cache node responds"),
        "{status} {text}"
    );
}

/// The first pod that names a registry is pulled long before the next query for known hosts.
#[tokio::test]
async fn first_pull_from_a_host_with_a_port_reaches_it() {
    let world = World::start(1, Link::MutualTls).await;
    world.get("/v2/reg.corp-5000/a/b/manifests/v1").await;
    world.nodes[0].state.requests.lock().unwrap().clear();
    world.nodes[0].set(|settings| settings.documents = Documents::Good);
    tokio::time::sleep(Duration::from_millis(400)).await;
    world.get("/v2/reg.corp-5000/a/b/manifests/v1").await;
    let requests = world.nodes[0].state.requests.lock().unwrap();
    assert_eq!(requests[0].ns.as_deref(), Some("reg.corp:5000"));
}

#[tokio::test]
async fn without_known_hosts_only_ambiguous_paths_are_refused() {
    let world = World::start(1, Link::MutualTls).await;
    world.nodes[0].set(|settings| settings.documents = Documents::Hang);
    for path in ["other-5000", "registry.dc-1"] {
        let reply = world.get(&format!("/v2/{path}/a/b/manifests/v1")).await;
        assert_eq!(reply.status, 503, "{path}");
    }
    assert_eq!(
        (world.n_requests("manifest"), world.source.count(&On::manifests())),
        (0, 0)
    );
    let reply = world.get("/v2/other.corp-5000/a/b/manifests/v1").await;
    assert_eq!((reply.status, &reply.body[..]), (200, &world.manifest[..]));
    let requests = world.nodes[0].state.requests.lock().unwrap();
    assert_eq!(requests[0].ns.as_deref(), Some("other.corp:5000"));
}

#[tokio::test]
async fn private_images_are_pulled_if_all_cache_nodes_are_down() {
    let mut world = private_world(2, Documents::Good).await;
    assert_eq!(world.get(MANIFEST).await.status, 200, "from the cache");
    until(async || world.nodes.iter().any(got_token_request)).await;
    // The proxy stores the token a moment after the cache node has sent it.
    tokio::time::sleep(Duration::from_millis(100)).await;
    world.nodes.iter_mut().for_each(Node::kill);
    assert_eq!(world.get(MANIFEST).await.status, 200, "from the source");
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
}

#[tokio::test]
async fn mirror_request_never_uses_a_delegated_token() {
    let mut world = private_world(1, Documents::Good).await;
    assert_eq!(world.get(MANIFEST).await.status, 200, "from the cache");
    until(async || got_token_request(&world.nodes[0])).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    world.nodes[0].kill();
    assert_eq!(world.get(MANIFEST).await.status, 200, "from the source");
    world.source.forget_requests();
    let manifest = format!("/v2/a/b/manifests/v1?ns={HOST}");
    let tags = format!("/v2/a/b/tags/list?ns={HOST}");
    for path in [manifest, tags, world.blob_path_with_ns()] {
        assert_ne!(world.get(&path).await.status, 200, "{path}");
    }
    let seen = world.source.requests();
    assert!(!seen.is_empty() && seen.iter().all(|seen| seen.header(AUTHORIZATION).is_none()));
    assert_eq!(world.get(MANIFEST).await.status, 200, "the token is still there");
}

#[tokio::test]
async fn delegated_token_is_not_used_after_the_last_pod_has_left_the_node() {
    let mut world = private_world(1, Documents::Good).await;
    assert_eq!(world.get(MANIFEST).await.status, 200, "from the cache");
    until(async || got_token_request(&world.nodes[0])).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    world.nodes[0].set(|settings| settings.documents = Documents::WithoutAccess);
    // The new facts also have a host, which shows that the proxy has read them.
    until(async || {
        world.get("/v2/last.corp-5000/a/b/manifests/v1").await;
        let requests = world.nodes[0].state.requests.lock().unwrap();
        requests
            .iter()
            .any(|request| request.ns.as_deref() == Some("last.corp:5000"))
    })
    .await;
    world.nodes[0].kill();
    assert_ne!(world.get(MANIFEST).await.status, 200);
    assert_ne!(world.get(&world.blob_path()).await.status, 200);
}

/// As after a change of the registry's URL.
#[tokio::test]
async fn delegated_token_for_another_server_is_not_sent() {
    let mut world = private_world(1, Documents::ForAnotherServer).await;
    assert_eq!(world.get(MANIFEST).await.status, 200, "from the cache");
    until(async || world.nodes.iter().any(got_token_request)).await;
    // The proxy stores the token a moment after the cache node has sent it.
    tokio::time::sleep(Duration::from_millis(100)).await;
    world.nodes.iter_mut().for_each(Node::kill);
    assert_ne!(world.get(MANIFEST).await.status, 200);
    let seen = world.source.requests();
    assert!(!seen.is_empty() && seen.iter().all(|seen| seen.header(AUTHORIZATION).is_none()));
}

#[tokio::test]
async fn cache_nodes_without_the_content_delegate_a_token() {
    let world = private_world(2, Documents::Good).await;
    for node in &world.nodes {
        node.set(|settings| settings.empty = true);
    }
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
}

#[tokio::test]
async fn refusal_of_the_cache_nodes_leads_to_one_request_to_the_source() {
    quick_once(AT_ONCE, async || {
        let world = private_world(3, Documents::Refuse).await;
        for node in &world.nodes {
            node.set(|settings| settings.refuses = true);
        }
        let started = Instant::now();
        let reply = world.get(MANIFEST).await;
        let took = started.elapsed();
        assert_eq!(reply.status, 403);
        assert_eq!(reply.header("www-authenticate"), None);
        assert_eq!(
            world.n_requests("manifest"),
            1,
            "the refusal of one node counts for all"
        );
        assert_eq!(world.source.count(&On::manifests()), 1);
        assert!(!world.nodes.iter().any(got_token_request));
        took
    })
    .await;
}

#[tokio::test]
async fn refusal_of_the_cache_nodes_revokes_the_delegated_token() {
    let world = private_world(1, Documents::Good).await;
    assert_eq!(world.get(MANIFEST).await.status, 200);
    until(async || got_token_request(&world.nodes[0])).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    world.nodes[0].set(|settings| settings.refuses = true);
    assert_eq!(world.get(MANIFEST).await.status, 403, "the source never gets the token");
}

#[tokio::test]
async fn other_queries_do_not_slow_down_pulls() {
    for documents in [Documents::Fail, Documents::Refuse, Documents::Hang, Documents::Garbage] {
        quick_once(AT_ONCE, async || slowest_pull(documents).await).await;
    }
}

/// Returns the duration of the slowest of three pulls, while the cache nodes answer the other queries like this.
async fn slowest_pull(documents: Documents) -> Duration {
    let world = World::start(2, Link::MutualTls).await;
    for node in &world.nodes {
        node.set(|settings| settings.documents = documents);
    }
    let mut slowest = Duration::ZERO;
    for _ in 0..3 {
        let started = Instant::now();
        assert_eq!(world.get(MANIFEST).await.status, 200, "{documents:?}");
        let reply = world.get(&world.blob_path()).await;
        world.assert_whole_blob(&reply);
        slowest = slowest.max(started.elapsed());
    }
    assert!(world.source.requests().is_empty(), "{documents:?}");
    slowest
}
