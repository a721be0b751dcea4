//! Queries besides pulls, and that pulls do not wait for them.

use proto::access::{SourceAuthorization, TierFacts};
use tokio::time::Instant;

use super::*;
use crate::cluster_facts::ClusterFacts;

fn blob_request(body: &Bytes) -> BlobRequest {
    BlobRequest {
        is_resumed: false,
        offer: Offer::default(),
        client: ClientFallback::None.into(),
        repository: repository(),
        digest: Digest::sha256(body),
    }
}

#[tokio::test(start_paused = true)]
async fn known_hosts_are_kept_during_an_outage() {
    let pull = pull();
    let cluster_facts = ClusterFacts::default();
    let host = "reg.corp:5000".parse().unwrap();
    let facts = TierFacts {
        hosts_with_port: vec!["reg.corp:5000".to_owned()],
        ..TierFacts::default()
    };
    let scenario = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert!(!cluster_facts.knows(&host));
        *pull.backends.facts.lock().unwrap() = Some(facts);
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert!(cluster_facts.knows(&host));
        *pull.backends.facts.lock().unwrap() = None;
        tokio::time::sleep(Duration::from_secs(600)).await;
        assert!(cluster_facts.knows(&host));
    };
    tokio::select! {
        never = cluster_facts.run(&pull, |_| {}) => match never {},
        () = scenario => (),
    }
}

/// Returns the cache nodes that the proxy on a node queries for known hosts, while the nodes in `hanging` hang.
async fn queried_nodes(node_name: &str, hanging: &[Ordinal]) -> Vec<Ordinal> {
    let pull = pull();
    *pull.backends.facts.lock().unwrap() = Some(TierFacts::default());
    for node in hanging {
        pull.backends.set(Backend::Node(*node), Behaviour::Hangs);
    }
    assert!(pull.facts(node_name.as_bytes()).await.is_some());
    pull.backends.facts_queries.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn proxies_spread_their_queries_over_all_nodes() {
    let mut queries = [0; NODES as usize];
    for number in 0..300 {
        let [node] = queried_nodes(&format!("worker-{number}"), &[]).await[..] else {
            panic!("one node is enough")
        };
        queries[node as usize] += 1;
    }
    assert!(
        queries.iter().all(|n_proxies| (60..140).contains(n_proxies)),
        "{queries:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn other_nodes_share_the_queries_of_a_hanging_one() {
    let mut queries = [0; NODES as usize];
    let started = Instant::now();
    for number in 0..300 {
        let nodes = queried_nodes(&format!("worker-{number}"), &[0]).await;
        queries[*nodes.last().unwrap() as usize] += 1;
    }
    assert!(
        started.elapsed() < 300 * Duration::from_millis(200),
        "{:?}",
        started.elapsed()
    );
    assert!(queries[0] == 0 && queries[1] > 100 && queries[2] > 100, "{queries:?}");
}

#[tokio::test(start_paused = true)]
async fn refused_request_is_retried_only_with_a_delegated_token() {
    let body = content(10);
    for has_token in [true, false] {
        let pull = pull();
        pull.backends.set(Backend::Upstream, Behaviour::Fails(Failure::Denied));
        let answer = SourceAuthorization {
            authorization: has_token.then(|| "Bearer t".to_owned()),
            seconds: 60,
            server: None,
        };
        *pull.backends.authorization.lock().unwrap() = Some(Ok(answer));
        // The cache nodes are up but have no content, as after a loss.
        for node in 0..NODES {
            pull.backends
                .set(Backend::Node(node), Behaviour::Fails(Failure::Unavailable));
        }
        let found = pull.stat(&blob_request(&body)).await;
        assert_eq!(found.unwrap_err(), Refusal::Denied);
        let requests = pull.backends.requests();
        let n_upstream = requests
            .iter()
            .filter(|(backend, _)| *backend == Backend::Upstream)
            .count();
        assert_eq!(n_upstream, if has_token { 2 } else { 1 });
        assert_eq!(pull.backends.authorization_queries.lock().unwrap().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_node_delays_a_refused_pull_by_at_most_a_second() {
    let pull = pull();
    pull.backends.set(Backend::Upstream, Behaviour::Fails(Failure::Denied));
    let started = Instant::now();
    let found = pull.stat(&blob_request(&content(10))).await;
    assert_eq!(found.unwrap_err(), Refusal::Denied);
    assert!(started.elapsed() <= Duration::from_secs(1), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn refusal_of_the_cache_nodes_ends_the_search_within_seconds() {
    let body = content(10);
    let pull = pull();
    for node in 0..NODES {
        pull.backends
            .set(Backend::Node(node), Behaviour::Fails(Failure::Denied));
    }
    pull.backends.set(Backend::Upstream, Behaviour::Hangs);
    let started = Instant::now();
    let found = pull.stat(&blob_request(&body)).await;
    assert_eq!(found.unwrap_err(), Refusal::Denied);
    assert!(started.elapsed() <= Duration::from_secs(5), "{:?}", started.elapsed());
    assert_eq!(pull.backends.requests().len(), 2, "one cache node, and the source");
}

#[tokio::test(start_paused = true)]
async fn missing_image_is_requested_once_with_valid_credentials() {
    let (pull, body) = (pull(), content(10));
    pull.backends
        .set(Backend::Upstream, Behaviour::Fails(Failure::NotFound));
    for node in 0..NODES {
        pull.backends
            .set(Backend::Node(node), Behaviour::Fails(Failure::Unavailable));
    }
    let token = SourceAuthorization {
        authorization: Some("Bearer t".to_owned()),
        seconds: 60,
        server: None,
    };
    *pull.backends.authorization.lock().unwrap() = Some(Ok(token));
    // At the first pull the proxy requests a token from the cache nodes, and queries the source again with it.
    for expected in [2, 3] {
        let found = pull.stat(&blob_request(&body)).await;
        assert_eq!(found.unwrap_err(), Refusal::NotFound);
        let requests = pull.backends.requests();
        let n_upstream = requests
            .iter()
            .filter(|(backend, _)| *backend == Backend::Upstream)
            .count();
        assert_eq!(n_upstream, expected);
    }
    assert_eq!(pull.backends.authorization_queries.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn new_proxy_notices_within_a_second_that_its_network_works() {
    let (pull, facts, answered) = (
        pull(),
        crate::cluster_facts::ClusterFacts::default(),
        tokio::sync::Notify::new(),
    );
    let network = async {
        tokio::time::sleep(Duration::from_millis(16_050)).await;
        *pull.backends.facts.lock().unwrap() = Some(proto::access::TierFacts::default());
        tokio::time::timeout(Duration::from_millis(1200), answered.notified()).await
    };
    tokio::select! {
        never = facts.run(&pull, |_| answered.notify_one()) => match never {},
        noticed = network => noticed.unwrap(),
    }
}
