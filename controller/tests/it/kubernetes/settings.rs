//! Configuration keys that the other tests do not set, and their effects.

use std::time::Duration;

use controller::crd::CachedImage;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use proto::pod::LABEL_CACHING_POLICY;
use serde_json::{Value, json};

use crate::kubernetes::support::TestCluster;

const SETTINGS: &str = r#"
cluster_domain = "corp.test"
proxy_port = 7440
expiry_delay_days = 2
architectures = ["arm64"]
ignored_namespaces = ["default"]
bootstrap_namespaces = ["default"]
"#;

fn pod(image: &str) -> Value {
    let containers = json!([{"name": "app", "image": image}]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"nodeName": "node", "containers": containers}})
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn every_configuration_key_has_an_effect() {
    let mut cluster = TestCluster::with_settings("settings", SETTINGS).await;
    cluster.node("node").await;
    let ignored: Api<Pod> = Api::default_namespaced(cluster.client.clone());
    let of_nobody = serde_json::from_value(pod("ignored:1")).unwrap();
    ignored.create(&PostParams::default(), &of_nobody).await.unwrap();
    cluster.create_in::<Pod>(pod("localhost:7440/quay.io/team/app:1")).await;
    let unused = json!({"metadata": {"name": "unused"}, "spec": {"sourceImage": "unused:1"}});
    cluster.create::<CachedImage>(unused).await;
    cluster.start("one");

    let expires = cluster.until("when the unused image expires", async || {
        let status = cluster.all::<CachedImage>().get("unused").await.ok()?.status?;
        Some(
            status
                .expires_at?
                .0
                .duration_since(status.unused_since?.0)
                .unsigned_abs(),
        )
    });
    assert_eq!(expires.await, Duration::from_secs(2 * 24 * 3600), "expiry_delay_days");
    let platforms = async || {
        let received = cluster.cache_node.received(|received| received.platforms.clone());
        (!received.is_empty()).then_some(received)
    };
    assert_eq!(
        cluster.until("platforms", platforms).await,
        ["linux/arm64"],
        "architectures"
    );

    let names = cluster.until("the pod's image", async || {
        let objects = cluster.all::<CachedImage>().list(&Default::default()).await.unwrap();
        let names: Vec<_> = objects.iter().map(ResourceExt::name_any).collect();
        (names.len() > 1).then_some(names)
    });
    assert_eq!(
        names.await,
        ["quay.io-team-app-1", "unused"],
        "proxy_port, ignored_namespaces"
    );

    let spec = json!({"containers": [{"name": "agent", "image": "agent:1"}]});
    let template = json!({"metadata": {"labels": {"app": "agent"}}, "spec": spec});
    let spec = json!({"selector": {"matchLabels": {"app": "agent"}}, "template": template});
    cluster
        .create_in::<DaemonSet>(json!({"metadata": {"name": "agent"}, "spec": spec}))
        .await;
    let images = cluster.until("the bootstrap set", async || {
        let received = cluster
            .cache_node
            .received(|received| received.bootstrap_images.clone());
        (received.len() > 1).then_some(received)
    });
    let expected = ["docker.io/library/ignored:1", "docker.io/library/agent:1"];
    assert_eq!(images.await, expected, "bootstrap_namespaces");

    let certificate = cluster.until("a certificate", async || {
        let secret = cluster.inside::<Secret>().get_opt("f-registry-tls").await.unwrap()?;
        secret.data?.remove("tls.crt")
    });
    let (_, pem) = x509_parser::pem::parse_x509_pem(&certificate.await.0).unwrap();
    let name = format!("f-registry.{}.svc.corp.test", cluster.namespace);
    let is_named = pem.contents.windows(name.len()).any(|part| part == name.as_bytes());
    assert!(is_named, "cluster_domain");
    let proxies: Api<Secret> = Api::namespaced(cluster.client.clone(), &format!("{}-proxy", cluster.namespace));
    cluster
        .until("proxy_namespace", async || {
            proxies.get_opt("f-proxy-tls").await.unwrap()
        })
        .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn label_on_a_namespace_excludes_its_pods_until_it_is_removed() {
    let mut cluster = TestCluster::new("opted-out").await;
    cluster.node("node").await;
    let label = async |cluster: &TestCluster, value: Option<&str>| {
        let patch = Patch::Merge(json!({"metadata": {"labels": {LABEL_CACHING_POLICY: value}}}));
        let namespaces = cluster.all::<Namespace>();
        namespaces
            .patch(&cluster.namespace, &PatchParams::default(), &patch)
            .await
            .unwrap();
    };
    let wait_for_pods = async |cluster: &TestCluster, count: i64| {
        let counted = async || {
            let status = cluster
                .all::<CachedImage>()
                .get("quay.io-tenant-1")
                .await
                .ok()?
                .status?;
            (status.used_by?.count == count).then_some(())
        };
        cluster.until("the number of pods", counted).await;
    };
    cluster.create_in::<Pod>(pod("quay.io/tenant:1")).await;
    cluster.start("one");
    wait_for_pods(&cluster, 1).await;
    label(&cluster, Some("ignore")).await;
    wait_for_pods(&cluster, 0).await;
    label(&cluster, None).await;
    wait_for_pods(&cluster, 1).await;
    cluster.end().await;
}
