//! Cache nodes that hang or fail: nothing is rewritten without their admission, and no pod waits long.

use std::time::Duration;

use testkit::eventually;
use testkit::fake_cache_node::{Behaviour, FakeCacheNode, WHY_NOT_READY};

use crate::admission::certificates::CertificateAuthority;
use crate::admission::harness::{Webhook, image, pod, reason, start, start_signed, webhook};
use crate::admission::relay::Relay;

/// Longest time a pod may wait for the webhook; API servers wait at least two seconds.
const WAIT_MAX: Duration = Duration::from_millis(1700);

/// Creates pods for an API server with this timeout, until one gets `TierSilent` within `limit`. That may take a few
/// attempts: some answers have to wait for a CPU.
async fn times_out_within(limit: Duration, seconds: u64, webhook: &Webhook) {
    let mut answers = Vec::new();
    while answers.len() < 5 {
        let (created, took) = webhook.create_within(seconds, "default", &pod("nginx")).await;
        assert_eq!(image(&created), "nginx");
        assert_eq!(reason(&created).as_deref(), Some("TierSilent"));
        if took < limit {
            return;
        }
        answers.push(took);
    }
    panic!("answers took {answers:?}");
}

#[tokio::test]
async fn hanging_cache_nodes_do_not_block_pods() {
    let node = FakeCacheNode::start(Behaviour::Hangs).await;
    let webhook = webhook(&[&node]).await;
    times_out_within(WAIT_MAX, 5, &webhook).await;
}

#[tokio::test]
async fn answer_arrives_within_the_timeout_of_the_api_server() {
    let node = FakeCacheNode::start(Behaviour::Hangs).await;
    let webhook = webhook(&[&node]).await;
    times_out_within(Duration::from_secs(1), 1, &webhook).await;
}

#[tokio::test]
async fn failing_or_missing_cache_nodes_cost_no_time() {
    let node = FakeCacheNode::start(Behaviour::Refuses).await;
    let refused = webhook(&[&node]).await;
    times_out_within(Duration::from_secs(1), 5, &refused).await;
    node.set_behaviour(Behaviour::Miscounts);
    let mut two = pod("nginx");
    two["spec"]["initContainers"] = serde_json::json!([{"name": "setup", "image": "busybox"}]);
    let (created, _took) = refused.create("default", &two).await;
    assert_eq!(reason(&created).as_deref(), Some("TierSilent"));

    let absent = start("http://127.0.0.1:1").await;
    absent.serves().await;
    times_out_within(WAIT_MAX, 5, &absent).await;
}

#[tokio::test]
async fn one_healthy_cache_node_is_enough() {
    let unhealthy = [
        Behaviour::Hangs,
        Behaviour::Refuses,
        Behaviour::NotReady,
        Behaviour::SourceUnreachable,
    ];
    for bad in unhealthy {
        let broken = [FakeCacheNode::start(bad).await, FakeCacheNode::start(bad).await];
        let good = FakeCacheNode::start(Behaviour::Answers).await;
        let webhook = webhook(&[&broken[0], &broken[1], &good]).await;
        for name in ["nginx", "redis", "postgres", "quay.io/a/b"] {
            let (created, took) = webhook.create("default", &pod(name)).await;
            assert_eq!(image(&created), format!("localhost:7439/{name}"));
            assert!(took < WAIT_MAX, "{took:?}");
        }
    }
}

#[tokio::test]
async fn hanging_cache_node_is_queried_last() {
    let (hangs, good) = (
        FakeCacheNode::start(Behaviour::Hangs).await,
        FakeCacheNode::start(Behaviour::Answers).await,
    );
    let webhook = webhook(&[&hangs, &good]).await;
    for number in 0..10 {
        webhook.create("default", &pod(&format!("nginx:{number}"))).await;
    }
    assert!(
        hangs.admit_requests().len() <= 3,
        "{} requests",
        hangs.admit_requests().len()
    );
}

#[tokio::test]
async fn cache_nodes_that_join_later_are_used_without_a_restart() {
    let first = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&first]).await;
    let admits = async |name: &'static str| {
        eventually(Duration::from_secs(20), name, async || {
            let (created, _took) = webhook.create("default", &pod("nginx")).await;
            (image(&created) == "localhost:7439/nginx").then_some(())
        })
        .await;
    };
    admits("an old node without a list").await;

    let second = FakeCacheNode::start(Behaviour::Answers).await;
    first.set_list(5, &[&first, &second]);
    let probed = async |node: &FakeCacheNode| {
        let enough = node.received(|received| received.n_probes) + 2;
        let probed = async || (node.received(|received| received.n_probes) >= enough).then_some(());
        eventually(Duration::from_secs(20), "probes of a node", probed).await;
    };
    probed(&second).await;
    first.set_behaviour(Behaviour::Refuses);
    admits("the node that joined").await;

    // The first node lags behind, and the second has no list yet: neither changes anything.
    first.set_list(4, &[&first]);
    second.set_list(6, &[]);
    probed(&first).await;
    probed(&second).await;
}

#[tokio::test]
async fn reason_of_a_cache_node_that_is_not_ready_is_annotated() {
    let node = FakeCacheNode::start(Behaviour::NotReady).await;
    let webhook = webhook(&[&node]).await;
    let (created, _took) = webhook.create("default", &pod("nginx")).await;
    assert_eq!(image(&created), "nginx");
    assert_eq!(reason(&created).as_deref(), Some("TierNotReady"));
    assert!(created["metadata"]["annotations"].to_string().contains(WHY_NOT_READY));
}

#[tokio::test]
async fn webhook_is_ready_once_a_cache_node_has_answered() {
    let node = FakeCacheNode::start(Behaviour::NotReady).await;
    let webhook = webhook(&[&node]).await;
    let probes = async |more: usize| {
        let enough = node.received(|received| received.n_probes) + more;
        let probed = async || (node.received(|received| received.n_probes) >= enough).then_some(());
        eventually(Duration::from_secs(20), "probes", probed).await;
    };
    // After two probes, the first one has been evaluated.
    probes(2).await;
    assert_eq!(
        webhook.readiness.unready_reasons(),
        ["tier: no cache node has answered yet"]
    );
    node.set_behaviour(Behaviour::Answers);
    tokio::time::timeout(Duration::from_secs(10), webhook.readiness.ready())
        .await
        .unwrap();
    node.set_behaviour(Behaviour::NotReady);
    probes(2).await;
    assert!(
        webhook.readiness.is_ready(),
        "it can still annotate why nothing is rewritten"
    );
}

#[tokio::test]
async fn dead_connection_is_replaced_before_a_pod_needs_it() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let relay = Relay::to(node.address()).await;
    let webhook = start(&relay.url).await;
    webhook.serves().await;
    webhook.readiness.ready().await;
    let before = relay.accepted();
    relay.go_dead();
    let reconnected = async || (relay.accepted() > before).then_some(());
    eventually(Duration::from_secs(20), "a new connection", reconnected).await;
    let (created, _took) = webhook.create("default", &pod("nginx")).await;
    assert_eq!(image(&created), "localhost:7439/nginx");
}

#[tokio::test]
async fn cache_nodes_are_queried_with_mutual_tls_once_certificates_exist() {
    let ca = CertificateAuthority::new();
    let leaf = ca.issue("cache-node.kuik.internal");
    let node = FakeCacheNode::start_tls(&ca.pem(), &leaf.cert, &leaf.key).await;
    let url = format!("https://localhost:{}", node.address().port());
    let webhook = start_signed(std::slice::from_ref(&url), true, ca).await;
    webhook.serves().await;
    eventually(Duration::from_secs(10), "an admission", async || {
        let (created, _took) = webhook.create("default", &pod("nginx")).await;
        (image(&created) == "localhost:7439/nginx").then_some(())
    })
    .await;

    let stranger = start_signed(&[url], true, CertificateAuthority::new()).await;
    stranger.serves().await;
    let n_requests = node.admit_requests().len();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let (created, _took) = stranger.create("default", &pod("nginx")).await;
    assert_eq!(reason(&created).as_deref(), Some("TierSilent"));
    assert_eq!(node.admit_requests().len(), n_requests);
}
