//! A node whose state lags does not know that a new repository is private.

use http::Method;
use node_client::NodeCall;
use oci::ManifestReference;
use proto::access::Role;
use proto::node_http::{Hops, NodeFailure};
use proto::v1::GrantOutcome;
use testkit::{FakeRegistry, Fault, On, Stage, eventually, image};
use upstream::{BlobPart, UpstreamError};

use crate::support::SOON;
use crate::support::private::{Cluster, REPOSITORY, grant, place, private_source, secret_image};

/// Enough tags that the other nodes own some of them.
const N_TAGS: u64 = 8;
const CALL: NodeCall = NodeCall {
    hop: Hops::Proxy,
    cache_index: None,
};

async fn grant_without_node_2(source: &FakeRegistry) -> Cluster {
    let mut cluster = Cluster::for_failover(source).await;
    cluster.stop_replication_to(2).await;
    let control = cluster.control(0, Role::Controller).await;
    eventually(SOON, "the grant is recorded", || async {
        let outcome = grant(&mut control.clone()).await.ok();
        outcome.filter(|outcome| *outcome == GrantOutcome::Granted)
    })
    .await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_owner_fails_no_pull_of_an_admitted_pod() {
    let source = private_source().await;
    let cluster = grant_without_node_2(&source).await;
    place(&mut cluster.control(0, Role::Controller).await, "worker-1").await;
    let (proxy, url) = (cluster.proxy("worker-1"), cluster.url(0));
    let repository = REPOSITORY.parse().unwrap();

    for seed in 0..N_TAGS {
        let tag = format!("v{seed}");
        let image = image("team/secret").tag(&tag).random_layer(100, seed).build();
        source.push(&image);
        let tag = ManifestReference::Tag(tag.parse().unwrap());
        let pull = || async {
            proxy.manifest(&url, Method::GET, &repository, &tag, &CALL).await?;
            let layer = proxy.get_blob(&url, &repository, image.largest_blob().0, BlobPart::from(0), &CALL);
            layer.await.map(drop)
        };
        // A proxy tries other nodes after any failure but a refusal.
        eventually(SOON, "the image is served", || async {
            let pulled = pull().await;
            assert!(!matches!(pulled, Err(UpstreamError::Denied { .. })), "{pulled:?}");
            pulled.ok()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_node_relays_no_private_image_and_leaves_the_refusal_to_others() {
    let source = private_source().await;
    let cluster = grant_without_node_2(&source).await;
    let (stranger, url) = (cluster.client(Role::Proxy, None), cluster.url(2));
    let repository = REPOSITORY.parse().unwrap();

    for seed in 0..N_TAGS {
        let tag = format!("v{seed}");
        source.push(&image("team/secret").tag(&tag).random_layer(100, seed).build());
        let tag = ManifestReference::Tag(tag.parse().unwrap());
        let refusal = eventually(SOON, "the node has asked the source", || async {
            let answer = stranger.manifest(&url, Method::GET, &repository, &tag, &CALL).await;
            let error = answer.expect_err("the image was served");
            // A node that knows the repository would refuse by itself.
            let is_of_source = error.explanation().contains("source.example refuses access");
            is_of_source.then_some(error)
        });
        // After a 403, the proxy of an admitted pod would not try the nodes that have the credentials.
        let refusal = refusal.await;
        let UpstreamError::Node { failure, .. } = refusal else {
            panic!("{refusal:?}");
        };
        assert_eq!(failure, NodeFailure::SourceFailed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_that_began_before_the_first_grant_gets_no_private_image() {
    let mut source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut control = cluster.control(0, Role::Controller).await;
    let hanging = source.fault(On::token().times(1), Fault::Hang(Stage::Headers));
    let (stranger, url) = (cluster.client(Role::Proxy, None), cluster.url(0));
    let (repository, image) = (REPOSITORY.parse().unwrap(), secret_image());
    let layer = stranger.get_blob(&url, &repository, image.largest_blob().0, BlobPart::from(0), &CALL);

    let (layer, ()) = tokio::join!(layer, async {
        let is_asked = || async { (hanging.hits() > 0).then_some(()) };
        eventually(SOON, "the node asks the source", is_asked).await;
        assert_eq!(grant(&mut control).await.unwrap(), GrantOutcome::Granted);
        // The node repeats its request, and has credentials by now.
        source.restart().await.unwrap();
    });

    let refusal = layer.expect_err("the layer was served").explanation();
    assert!(refusal.contains("the cache denies access"), "{refusal}");
}
