//! Grants for private images and node access, as the controller and the webhook see them.

use std::time::Duration;

use crate::support::private::{
    Cluster, PASSWORD, REPOSITORY, desire, grant_with, is_denied, live, live_until_admitted, place, private_source,
    secret_image, watch_until,
};
use crate::support::{SOON, get};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use node_client::{NodeCall, NodeClient};
use oci::ManifestReference;
use proto::access::Role;
use proto::node_http::Hops;
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use proto::v1::peer_client::PeerClient;
use proto::v1::{Admission, GrantOutcome, ImagePhase};
use testkit::{FakeRegistry, Fault, On, Stage, eventually};
use tonic::transport::Channel;

fn secret(tag: &str) -> String {
    format!("{REPOSITORY}:{tag}")
}

async fn admission(control: &mut ControlClient<Channel>, namespace: &str, tag: &str) -> Admission {
    crate::support::admit(control, namespace, &secret(tag)).await
}

async fn becomes(control: &ControlClient<Channel>, namespace: &str, tag: &str, expected: Admission) {
    crate::support::becomes(control, namespace, &secret(tag), expected).await;
}

async fn cache(controller: &mut ControlClient<Channel>) {
    desire(controller).await;
    let is_cached = |state: &pb::ImageState| matches!(state.phase(), ImagePhase::Complete | ImagePhase::Ready);
    watch_until(controller, Vec::new(), is_cached).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grants_are_listed_without_their_credentials() {
    let source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    for namespace in ["team", "other"] {
        let reply = grant_with(&mut controller, namespace, PASSWORD).await.unwrap();
        assert_eq!(reply.outcome(), GrantOutcome::Granted);
    }
    let listed = controller.list_grants(pb::ListGrantsRequest::default()).await.unwrap();
    let listed = listed.into_inner();
    let namespaces: Vec<_> = listed.grants.iter().map(|grant| grant.namespace.as_str()).collect();
    assert_eq!((namespaces, listed.more), (vec!["other", "team"], false));
    let first = &listed.grants[0];
    assert_eq!(first.repository, REPOSITORY);
    assert!(first.verified_at_ms > 0 && first.refused_since_ms == 0 && !first.sealed_with_lost_key);
    assert!(!format!("{listed:?}").contains(PASSWORD));

    let after = pb::ListGrantsRequest {
        after_repository: first.repository.clone(),
        after_namespace: first.namespace.clone(),
        ..pb::ListGrantsRequest::default()
    };
    let rest = controller.list_grants(after).await.unwrap().into_inner();
    assert_eq!(rest.grants, listed.grants[1..]);

    let mut webhook = cluster.control(0, Role::Webhook).await;
    let refused = webhook.list_grants(pb::ListGrantsRequest::default()).await;
    assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied);
}

// The account of the cache may exist only for its rate limit, as at Docker Hub.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_secret_reads_images_that_the_account_of_the_cache_cannot() {
    let source = private_source().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let account = r#"{"auths": {"source.example": {"username": "tier", "password": "tier"}}}"#;
    std::fs::write(file.path(), account).unwrap();
    let settings = format!("upstream.credentials_file = {:?}", file.path());
    let cluster = Cluster::with_settings(1, &source, &settings).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    live(&mut controller).await;
    let granted = grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    assert_eq!(granted.outcome(), GrantOutcome::Granted);
    let refused = grant_with(&mut controller, "other", "wrong").await.unwrap();
    assert_eq!(
        refused.outcome(),
        GrantOutcome::Refused,
        "the credentials of one namespace do not work for another"
    );
    assert_eq!(admission(&mut controller, "team", "1").await, Admission::Admitted);
    assert_eq!(admission(&mut controller, "other", "1").await, Admission::NoGrant);
    place(&mut controller, "worker-1").await;
    let proxy = cluster.proxy("worker-1");
    cluster.pull(&proxy, 0).await.expect("with the pull secret");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_access_can_be_added_without_replacing_the_existing() {
    let source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    place(&mut controller, "worker-1").await;
    let another = |add| pb::PlaceRequest {
        placements: vec![pb::Placement {
            node: "worker-1".into(),
            repositories: vec!["source.example/team/another".into()],
        }],
        add,
        ..pb::PlaceRequest::default()
    };
    controller.place(another(true)).await.unwrap();
    let proxy = cluster.proxy("worker-1");
    cluster.pull(&proxy, 0).await.expect("the node still has access");
    controller.place(another(false)).await.unwrap();
    assert!(is_denied(&cluster.pull(&proxy, 0).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn private_images_reach_new_nodes_without_quorum_and_source() {
    let mut source = private_source().await;
    let cluster = Cluster::for_failover(&source).await;
    let mut controller = cluster.control(2, Role::Controller).await;
    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    desire(&mut controller).await;
    let is_ready = |state: &pb::ImageState| state.phase() == ImagePhase::Ready && state.copies == 3;
    watch_until(&mut controller, Vec::new(), is_ready).await;
    source.stop().await;
    cluster.nodes[0].shutdown.abort();
    cluster.nodes[1].shutdown.abort();

    let worker = cluster.proxy("new-worker");
    let request = pb::PlaceRequest {
        placements: vec![pb::Placement {
            node: "new-worker".into(),
            repositories: vec![REPOSITORY.into()],
        }],
        without_majority: true,
        ..pb::PlaceRequest::default()
    };
    eventually(
        SOON,
        "the node notices the lost quorum, and keeps the node access in memory",
        || {
            let (mut controller, request) = (controller.clone(), request.clone());
            async move {
                controller
                    .place(request)
                    .await
                    .is_ok_and(|reply| reply.into_inner().in_memory)
                    .then_some(())
            }
        },
    )
    .await;
    cluster.pull(&worker, 2).await.expect("from the cache");
    let refused = cluster.pull(&cluster.proxy("another"), 2).await.unwrap_err();
    assert!(refused.explanation().contains("no quorum"), "{refused:?}");
    assert_eq!(admission(&mut controller, "team", "1").await, Admission::Admitted);

    let list = pb::ListGrantsRequest {
        without_majority: true,
        ..pb::ListGrantsRequest::default()
    };
    let listed = controller.list_grants(list).await.unwrap().into_inner();
    assert!(listed.unconfirmed && listed.grants.len() == 1, "{listed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn private_image_is_admitted_only_while_a_controller_grants_node_access() {
    let mut source = private_source().await;
    let cluster = Cluster::start(&source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    let mut webhook = cluster.control(2, Role::Webhook).await;
    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    becomes(&webhook, "team", "1", Admission::NotReady).await;
    let request = pb::AdmitRequest {
        namespace: "team".into(),
        references: vec![secret("1")],
    };
    let why = webhook.admit(request).await.unwrap().into_inner().reasons;
    assert!(why[0].contains("the controller has sent no heartbeat"), "{why:?}");
    assert_eq!(admission(&mut webhook, "other", "1").await, Admission::NoGrant);

    // While the source is down, only the cache can serve the image.
    cache(&mut controller).await;
    becomes(&webhook, "team", "1", Admission::NotReady).await;
    source.stop().await;
    becomes(&webhook, "team", "1", Admission::Admitted).await;
    source.restart().await.unwrap();
    becomes(&webhook, "team", "1", Admission::NotReady).await;

    // A heartbeat to one node counts for all.
    live_until_admitted(&controller, &webhook).await;
}

// A leader with a full disk serves reads but commits nothing: node access could not be granted after a pod is admitted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_heartbeat_is_committed() {
    const HEARTBEATS: u64 = 100;
    let source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    let applied = async || {
        let status: serde_json::Value = serde_json::from_str(&get(&cluster.nodes[0].admin, "/status").await).unwrap();
        status["applied_index"].as_u64().unwrap()
    };
    let before = applied().await;
    for _ in 0..HEARTBEATS {
        live(&mut controller).await;
    }
    // The status may lag a moment behind.
    let has_all = async || (applied().await >= before + HEARTBEATS).then_some(());
    eventually(SOON, "an entry for each heartbeat", has_all).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repository_that_becomes_private_is_still_served_from_the_cache() {
    let source = FakeRegistry::start().await;
    source.push(&secret_image());
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    live(&mut controller).await;
    cache(&mut controller).await;
    assert_eq!(admission(&mut controller, "team", "1").await, Admission::Admitted);

    let closed = source.fault(On::manifests(), Fault::Challenge);
    assert_eq!(admission(&mut controller, "team", "1").await, Admission::Admitted);
    becomes(&controller, "team", "2", Admission::NeedsCredentials).await;
    let any_proxy = cluster.proxy("worker-1");
    assert!(
        cluster.pull(&any_proxy, 0).await.unwrap(),
        "the cached public image is served as stale"
    );

    closed.lift();
    assert_eq!(admission(&mut controller, "team", "1").await, Admission::Admitted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repository_that_becomes_public_needs_no_grant() {
    let mut source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    live(&mut controller).await;
    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    assert_eq!(admission(&mut controller, "other", "1").await, Admission::NoGrant);

    let address = source.address();
    source.stop().await;
    let open = FakeRegistry::builder().address(address).start().await.unwrap();
    open.push(&secret_image());
    becomes(&controller, "other", "1", Admission::Admitted).await;
    let any_proxy = cluster.proxy("worker-1");
    cluster.pull(&any_proxy, 0).await.expect("the image is public");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_are_tried_if_the_source_limits_anonymous_requests() {
    for fault in [Fault::Status(429), Fault::Status(503)] {
        let source = private_source().await;
        let cluster = Cluster::of(1, &source).await;
        let mut controller = cluster.control(0, Role::Controller).await;
        let busy = source.fault(On::manifests().times(1), fault.clone());
        let granted = grant_with(&mut controller, "team", PASSWORD).await.unwrap();
        assert_eq!(
            (granted.outcome(), busy.hits()),
            (GrantOutcome::Granted, 1),
            "{fault:?}"
        );
        let refused = grant_with(&mut controller, "other", "wrong").await.unwrap();
        assert_eq!(refused.outcome(), GrantOutcome::Refused);
        // The node may send a GET after a failed HEAD.
        source.fault(On::manifests().times(2), fault.clone());
        let unanswered = grant_with(&mut controller, "other", "wrong").await.unwrap();
        assert_eq!(unanswered.outcome(), GrantOutcome::Unreachable, "{fault:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn private_images_of_a_slow_source_are_cached() {
    let source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    // Longer than the timeout of an attempt while the controller waits.
    let pause = Duration::from_millis(2500);
    source.fault(On::manifests(), Fault::Pause(Stage::Headers, pause));
    let reply = grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    assert_eq!(reply.outcome(), GrantOutcome::Unreachable);
    eventually(SOON * 3, "the source has answered and the grant is recorded", || {
        let mut controller = controller.clone();
        async move {
            let listed = controller.list_grants(pb::ListGrantsRequest::default()).await.unwrap();
            (!listed.into_inner().grants.is_empty()).then_some(())
        }
    })
    .await;
    cache(&mut controller).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_with_a_lost_key_still_gives_access_to_cached_images() {
    let source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    cache(&mut controller).await;

    let keys = cluster.dir("keys");
    std::fs::remove_file(keys.join("k1")).unwrap();
    std::fs::write(keys.join("k2"), STANDARD.encode([8; 32])).unwrap();
    std::fs::write(keys.join("active"), "k2").unwrap();
    becomes(&controller, "team", "not-cached", Admission::NoGrant).await;
    live(&mut controller).await;
    assert_eq!(admission(&mut controller, "team", "1").await, Admission::Admitted);
    let listed = controller.list_grants(pb::ListGrantsRequest::default()).await.unwrap();
    assert!(listed.into_inner().grants[0].sealed_with_lost_key);
    let admin = &cluster.nodes[0].admin;
    let metric = |count: u8| format!("kube_image_keeper_node_lost_key_credentials {count}\n");
    eventually(SOON, "the metric is 1", || async {
        get(admin, "/metrics").await.contains(&metric(1)).then_some(())
    })
    .await;

    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    live(&mut controller).await;
    assert_eq!(
        admission(&mut controller, "team", "not-cached").await,
        Admission::Admitted
    );
    eventually(SOON, "the metric is 0", || async {
        get(admin, "/metrics").await.contains(&metric(0)).then_some(())
    })
    .await;
}

// Every pod can reach the admin port. It must not reveal that a private image exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_port_without_tls_shows_only_public_images() {
    let digest = secret_image().root().to_string();
    let images = [
        "/images".to_owned(),
        format!("/explain?image={REPOSITORY}:1"),
        format!("/explain?image={REPOSITORY}@{digest}"),
    ];
    let elsewhere = format!("/explain?image=docker.io/library/nginx@{digest}");

    let open = FakeRegistry::start().await;
    open.push(&secret_image());
    let cluster = Cluster::of(1, &open).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    live(&mut controller).await;
    becomes(&controller, "team", "1", Admission::Admitted).await;
    cache(&mut controller).await;
    for path in &images {
        let response = get(&cluster.nodes[0].admin, path).await;
        assert!(
            response.contains("\"private\":false") && response.contains(&digest),
            "{path}: {response}"
        );
    }
    let response = get(&cluster.nodes[0].admin, &elsewhere).await;
    assert!(response.contains("is not known to this node"), "{response}");

    let closed = private_source().await;
    let cluster = Cluster::of(1, &closed).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    live(&mut controller).await;
    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    cache(&mut controller).await;
    let admin = &cluster.nodes[0].admin;
    let response = get(admin, &images[0]).await;
    assert!(response.contains("\"images\":[]"), "{response}");
    for path in images[1..].iter().chain([&elsewhere]) {
        let response = get(admin, path).await;
        assert!(response.contains("is not known to this node"), "{path}: {response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_port_without_tls_shows_only_the_removals_of_public_images() {
    let open = FakeRegistry::start().await;
    open.push(&secret_image());
    for (source, is_public) in [(open, true), (private_source().await, false)] {
        let cluster = Cluster::of(1, &source).await;
        let mut controller = cluster.control(0, Role::Controller).await;
        live(&mut controller).await;
        if is_public {
            becomes(&controller, "team", "1", Admission::Admitted).await;
        } else {
            grant_with(&mut controller, "team", PASSWORD).await.unwrap();
        }
        cache(&mut controller).await;

        let images = vec![format!("{REPOSITORY}:1")];
        let undesire = pb::ChangeDesiredRequest {
            drop: images.clone(),
            ..pb::ChangeDesiredRequest::default()
        };
        controller.change_desired(undesire).await.unwrap();
        let remove = pb::ChangeImagesRequest {
            remove: images,
            collect: true,
            ..pb::ChangeImagesRequest::default()
        };
        let mut peer = PeerClient::new(cluster.channel(0, Role::CacheNode).await);
        let reply = peer.change_images(remove).await.unwrap().into_inner();
        assert_eq!(reply.n_collected, Some(1), "{reply:?}");

        let response = get(&cluster.nodes[0].admin, "/removals").await;
        if is_public {
            assert!(response.contains(REPOSITORY), "{response}");
        } else {
            assert_eq!(response.trim(), "[]");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_without_access_get_only_the_open_images_by_digest() {
    let source = FakeRegistry::start().await;
    let image = secret_image();
    source.push(&image);
    let open = ", open_images = [\"source.example/team/secret:1\"]";
    let cluster = Cluster::with_access(1, &source, open, "").await;
    let (other_client, proxy) = (cluster.client(Role::Webhook, None), cluster.proxy("worker"));
    let request = async |client: &NodeClient, repository: &str, reference: ManifestReference| {
        let call = NodeCall {
            hop: Hops::Proxy,
            cache_index: None,
        };
        let repository = repository.parse().unwrap();
        let url = cluster.url(0);
        let manifest = client.manifest(&url, Method::GET, &repository, &reference, &call);
        manifest.await.map(|_| false)
    };
    let by_tag = || ManifestReference::Tag("1".parse().unwrap());
    let by_digest = || ManifestReference::Digest(image.root().clone());
    request(&proxy, REPOSITORY, by_tag())
        .await
        .expect("proxies are not restricted");
    request(&other_client, REPOSITORY, by_digest())
        .await
        .expect("the open image");
    assert!(is_denied(&request(&other_client, REPOSITORY, by_tag()).await));
    assert!(is_denied(
        &request(&other_client, "source.example/team/other", by_digest()).await
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_earns_a_grant_for_a_cached_image_that_its_registry_has_deleted() {
    let source = private_source().await;
    let cluster = Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    grant_with(&mut controller, "team", PASSWORD).await.unwrap();
    cache(&mut controller).await;
    source.fault(On::manifest("1"), Fault::Status(404));

    for (password, outcome) in [("wrong", GrantOutcome::Refused), (PASSWORD, GrantOutcome::Granted)] {
        let reply = grant_with(&mut controller, "weekly", password).await.unwrap();
        assert_eq!(reply.outcome(), outcome);
    }
    live(&mut controller).await;
    assert_eq!(admission(&mut controller, "weekly", "1").await, Admission::Admitted);
}
