//! A node whose state lags does not know that a new repository is private.

use http::Method;
use node_client::NodeCall;
use oci::ManifestReference;
use proto::access::Role;
use proto::node_http::Hops;
use proto::v1::GrantOutcome;
use testkit::{eventually, image};
use upstream::UpstreamError;

use crate::support::SOON;
use crate::support::private::{Cluster, REPOSITORY, grant, private_source};

/// Enough tags that the other nodes own some of them.
const N_TAGS: u64 = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_node_relays_no_private_image() {
    let source = private_source().await;
    let mut cluster = Cluster::start(&source).await;
    cluster.stop_replication_to(2).await;
    let control = cluster.control(0, Role::Controller).await;
    eventually(SOON, "the grant is recorded", || async {
        let outcome = grant(&mut control.clone()).await.ok();
        outcome.filter(|outcome| *outcome == GrantOutcome::Granted)
    })
    .await;
    let (stranger, url) = (cluster.client(Role::Proxy, None), cluster.url(2));
    let repository = REPOSITORY.parse().unwrap();
    let call = NodeCall {
        hop: Hops::Proxy,
        cache_index: None,
    };

    for seed in 0..N_TAGS {
        let tag = format!("v{seed}");
        source.push(&image("team/secret").tag(&tag).random_layer(100, seed).build());
        let tag = ManifestReference::Tag(tag.parse().unwrap());
        let refusal = eventually(SOON, "the node denies access", || async {
            let answer = stranger.manifest(&url, Method::GET, &repository, &tag, &call).await;
            Some(answer.expect_err("the image was served"))
                .filter(|error| matches!(error, UpstreamError::Denied { .. }))
        });
        // A node that knows the repository would refuse by itself.
        let reason = refusal.await.explanation();
        assert!(reason.contains("source.example refuses access"), "{reason}");
    }
}
