//! Who may load, and what a load gains access to.

use proto::access::Role;
use proto::v1::transfer_client::TransferClient;
use proto::v1::{Admission, BlobPiece, LoadRequest};
use testkit::{FakeRegistry, image};
use tonic::Code;

use crate::support::becomes;
use crate::support::private::{Cluster, REPOSITORY, live};

#[tokio::test(flavor = "multi_thread")]
async fn load_needs_a_known_visibility_and_gains_nothing_by_naming_a_private_layer() {
    let (source, image) = (FakeRegistry::start().await, image("any").layer("secret").build());
    let rule = r#", rules = [{ repositories = "source.example/team/*", namespaces = ["team"] }]"#;
    let cluster = Cluster::with_access(1, &source, rule, "").await;
    let (private, other) = (format!("{REPOSITORY}:1"), "source.example/other:1");
    let load = |reference: &str, public| LoadRequest {
        reference: reference.to_owned(),
        manifests: image.manifests().values().map(Into::into).collect(),
        public,
        ..LoadRequest::default()
    };
    let refused = TransferClient::new(cluster.channel(0, Role::Proxy).await)
        .plan_load(load(other, true))
        .await;
    assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);

    let mut node = TransferClient::new(cluster.channel(0, Role::CacheNode).await);
    node.plan_load(load(&private, true)).await.unwrap();
    for (digest, data) in image.blobs().clone() {
        let (reference, size_bytes) = (format!("{REPOSITORY}@{digest}"), None);
        node.put_blob(futures::stream::iter([BlobPiece {
            data,
            reference,
            size_bytes,
        }]))
        .await
        .unwrap();
    }
    let warnings = node
        .finish_load(load(&private, true))
        .await
        .unwrap()
        .into_inner()
        .warnings;
    assert!(warnings[0].contains("must not be mirror"), "{warnings:?}");
    live(&mut cluster.control(0, Role::Controller).await).await;
    let webhook = cluster.control(0, Role::Webhook).await;
    becomes(&webhook, "team", &private, Admission::Admitted).await;
    assert_ne!(
        crate::support::admit(&mut webhook.clone(), "stranger", &private).await,
        Admission::Admitted
    );

    let listed = node.list_images(proto::v1::ContentRequest::default()).await.unwrap();
    assert!(listed.into_inner().json.contains(REPOSITORY));

    let unknown = node.plan_load(load(other, false)).await.unwrap_err();
    assert!(
        unknown.message().contains("--public 'source.example/other'"),
        "{unknown}"
    );
    assert_eq!(
        node.plan_load(load(other, true))
            .await
            .unwrap()
            .into_inner()
            .blobs
            .len(),
        2
    );
    assert!(
        node.finish_load(load(other, true))
            .await
            .unwrap_err()
            .message()
            .contains("is missing")
    );
}
