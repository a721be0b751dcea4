//! A node that joins a running cluster, whose other nodes do not have it in their configuration.

use crate::support::SOON;
use crate::support::private::Cluster;
use futures::StreamExt;
use meta::placement;
use node_client::NodeCall;
use oci::{Digest, Repository};
use proto::access::{FACTS_PATH, Role, TierFacts};
use proto::node_http::Hops;
use proto::node_list::NodeList;
use proto::v1::ListNodesRequest;
use testkit::{FakeRegistry, Image, eventually, image};
use tokio::time::Instant;

/// Returns images whose blob belongs to the node with ordinal 3, if there are four.
fn images_of_node_3() -> impl Iterator<Item = (Image, Digest)> {
    let images = (0..).map(|seed| image("team/app").tag("1").random_layer(50_000, seed).build());
    images.filter_map(|image| {
        let digest = image.largest_blob().0.clone();
        let owner = placement::rank(0..4, digest.as_str().as_bytes())[0];
        (owner == 3).then_some((image, digest))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_use_a_node_that_joins_later_without_a_restart() {
    let source = FakeRegistry::start().await;
    let mut cluster = Cluster::of(3, &source).await;
    cluster.add_node(&source).await;

    let webhook = cluster.control(0, Role::Webhook).await;
    let list = eventually(SOON, "the new node is listed", || {
        let mut webhook = webhook.clone();
        async move {
            let reply = webhook.list_nodes(ListNodesRequest {}).await.unwrap().into_inner();
            let is_whole = (reply.has_quorum, reply.failure_tolerance) == (Some(true), Some(1));
            let is_whole = is_whole && reply.missing_copies.is_some_and(|missing| missing.blobs == 0);
            let list = NodeList::from(reply);
            (list.nodes.len() == 4 && is_whole).then_some(list)
        }
    })
    .await;
    assert_eq!(list.nodes[3].grpc, format!("https://{}", cluster.nodes[3].grpc));
    assert_eq!(list.nodes[3].registry, format!("https://{}", cluster.nodes[3].registry));
    let proxy = cluster.proxy("worker");
    eventually(SOON, "another node gives the same list to proxies", || async {
        let facts = proxy.get_document(&cluster.url(1), FACTS_PATH, 1 << 20, SOON).await;
        let facts: TierFacts = serde_json::from_slice(&facts.unwrap()).unwrap();
        (facts.cache_nodes.unwrap().nodes == list.nodes).then_some(())
    })
    .await;

    let started = Instant::now();
    let repository: Repository = "source.example/team/app".parse().unwrap();
    let call = NodeCall {
        hop: Hops::Proxy,
        cache_index: None,
    };
    for (image, digest) in images_of_node_3() {
        source.push(&image);
        let blob = proxy.get_blob(&cluster.url(0), &repository, &digest, 0, &call).await;
        let n_frames = blob.unwrap().blob.stream.count().await;
        assert!(n_frames > 0);
        // The other nodes have noticed the new one if it fetched a blob for them.
        let status = crate::support::get(&cluster.nodes[3].admin, "/status").await;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        if status["answered"].as_array().is_some_and(|answers| !answers.is_empty()) {
            return;
        }
        assert!(started.elapsed() < SOON, "{status}");
    }
}
