//! A source registry with mirrors: cold images, tags, admission, and private content.

use std::time::Duration;

use futures::TryStreamExt;
use http::Method;
use node_client::NodeCall;
use oci::Repository;
use proto::access::Role;
use proto::node_http::Hops;
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use proto::v1::{Admission, GrantOutcome};
use testkit::{FakeRegistry, Fault, Image, On, Pull, PullError, Stage, eventually, image};

use crate::support::private::{Cluster, PASSWORD, USER, private_source, secret_image};
use crate::support::{Node, SOON, admit, becomes};

const APP: &str = "source.test/team/app:1";

struct World {
    source: FakeRegistry,
    mirrors: [FakeRegistry; 2],
    node: Node,
}

/// Returns the settings of a host at `source`.
fn host(name: &str, source: &FakeRegistry, mirrors: &[FakeRegistry]) -> String {
    let mirrors: Vec<_> = mirrors.iter().map(FakeRegistry::url).collect();
    format!(
        "upstream.hosts.{name:?} = {{ url = {:?}, mirrors = {mirrors:?} }}\n",
        source.url()
    )
}

fn app(version: u64) -> Image {
    image("team/app")
        .tag("1")
        .platform("linux/amd64")
        .random_layer(100_000, version)
        .index()
        .build()
}

fn throttle(source: &FakeRegistry) {
    let limit = Fault::StatusWith(429, vec![("retry-after", "600".to_owned())]);
    source.fault(On::everything(), limit);
}

impl World {
    async fn start(settings: &str) -> Self {
        let source = FakeRegistry::start().await;
        let mirrors = [FakeRegistry::start().await, FakeRegistry::start().await];
        let node = Node::start(&source, &(host("source.test", &source, &mirrors) + settings)).await;
        Self { source, mirrors, node }
    }

    /// Pulls the tag. Returns its digest, and whether it is marked stale.
    async fn pull(&self) -> Result<(oci::Digest, bool), PullError> {
        let pull = Pull::new(&self.node.url, "source.test/team/app", "1");
        let pulled = pull.within(SOON).run().await?;
        Ok((pulled.root.unwrap(), pulled.warnings[0].is_some()))
    }

    async fn pin(&self) {
        let mut control = ControlClient::connect(self.node.grpc.clone()).await.unwrap();
        let request = pb::ChangeDesiredRequest {
            put: vec![pb::DesiredImage {
                reference: APP.into(),
                retain: true,
            }],
            replace: true,
            last: true,
            platforms: vec!["linux/amd64".into()],
            ..pb::ChangeDesiredRequest::default()
        };
        control.change_desired(request).await.unwrap();
    }

    async fn wait_listed(&self, image: &Image, stale: bool) {
        eventually(SOON, &format!("a complete image, stale: {stale}"), || async {
            let listed = &self.node.report("/images").await["images"][0];
            let is_complete = listed["digest"] == image.root().as_str() && listed["complete"] == true;
            (is_complete && listed["stale"] == stale).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_from_a_mirror_is_stale_until_its_source_answers_whatever_the_policy() {
    for at_source in [app(1), app(2)] {
        let mut world = World::start("freshness.default = 'never'").await;
        world.source.push(&at_source);
        world.mirrors[1].push(&app(1));
        world.source.fault(On::everything(), Fault::Status(429));
        assert_eq!(world.pull().await.unwrap(), (app(1).root().clone(), true));
        world.wait_listed(&app(1), true).await;
        let explained = world.node.report(&format!("/explain?image={APP}")).await;
        assert!(
            explained["stale"] == true && explained["checked_at_ms"].is_null(),
            "{explained}"
        );
        let status = world.node.report("/status").await;
        assert_eq!(status["sources"][0]["registry"], "source.test", "{status}");

        world.mirrors[1].stop().await;
        world.source.lift_all();
        eventually(SOON, "the source's image", || async {
            (world.pull().await.unwrap() == (at_source.root().clone(), false)).then_some(())
        })
        .await;
        world.wait_listed(&at_source, false).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_tag_is_moved_only_by_its_source_and_mirrors_deliver_the_content() {
    let world = World::start("").await;
    world.source.push(&app(2));
    world.mirrors[0].push(&app(1));
    world.pull().await.unwrap();
    world.wait_listed(&app(2), false).await;
    assert!(world.mirrors[0].requests().is_empty());

    // Like Docker Hub, the source still answers `HEAD`.
    world.source.push(&app(3));
    world.mirrors[1].push(&app(3));
    world
        .source
        .fault(On::everything().method(Method::GET), Fault::Status(429));
    eventually(SOON, "the moved tag", || async {
        (world.pull().await.unwrap() == (app(3).root().clone(), false)).then_some(())
    })
    .await;
    world.wait_listed(&app(3), false).await;

    throttle(&world.source);
    eventually(SOON, "a stale tag", || async {
        let (digest, is_stale) = world.pull().await.unwrap();
        assert_eq!(digest, *app(3).root());
        is_stale.then_some(())
    })
    .await;
    assert_eq!(world.mirrors[0].count(&On::manifest("1")), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 15 s"]
async fn large_layer_is_cached_although_a_mirror_has_wrong_bytes_or_a_wrong_length() {
    let lie = |delta| Fault::LieLength { delta };
    let faults = [Fault::FlipByte { at: 5 }, lie(7), lie(-7)];
    // Without the manifest, the node does not know the layer's length.
    for (fault, is_length_known) in faults.iter().flat_map(|fault| [(fault, true), (fault, false)]) {
        let world = World::start("").await;
        let large = image("team/app").tag("1").random_layer(4_300_000, 1).build();
        world.mirrors.iter().for_each(|mirror| mirror.push(&large));
        let layer = On::blob(large.largest_blob().0);
        world.mirrors[0].fault(layer.clone(), fault.clone());
        throttle(&world.source);
        if is_length_known {
            let first = world.pull().await;
            assert!(!matches!(first, Err(PullError::Wrong { .. })), "{first:?}");
        } else {
            let path = format!("/v2/source.test/team/app/blobs/{}", large.largest_blob().0);
            world.node.get_with(&path, &[]).await;
        }
        world.pull().await.unwrap();
        world.wait_listed(&large, true).await;
        assert_eq!(world.mirrors[0].count(&layer), 1, "{fault:?} {is_length_known}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cold_image_is_admitted_if_its_source_has_no_answer_and_a_mirror_has_it() {
    let world = World::start("").await;
    let mut control = ControlClient::connect(world.node.grpc.clone()).await.unwrap();
    world.mirrors[0].fault(On::everything(), Fault::Hang(Stage::Headers));
    for (name, fault, expected) in [
        ("gone", Fault::Status(404), Admission::NotFound),
        ("denied", Fault::Status(401), Admission::NeedsCredentials),
        ("limited", Fault::Status(429), Admission::Admitted),
        ("failing", Fault::Status(503), Admission::Admitted),
        ("hanging", Fault::Hang(Stage::Headers), Admission::Admitted),
    ] {
        world.mirrors[1].push(&image(name).tag("1").layer(name).build());
        world.source.fault(On::everything(), fault);
        becomes(&control, "team", &format!("source.test/{name}:1"), expected).await;
    }
    throttle(&world.source);
    assert_eq!(admit(&mut control, "team", APP).await, Admission::SourceUnreachable);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 3 s"]
async fn desired_image_is_cached_from_a_mirror_during_a_rate_limit() {
    let world = World::start("").await;
    world.mirrors[0].push(&app(1));
    throttle(&world.source);
    let by_digest = Pull::new(&world.node.url, "source.test/team/other", app(2).root());
    by_digest.within(Duration::from_secs(5)).run().await.unwrap_err();
    world.source.forget_requests();
    world.pin().await;
    world.wait_listed(&app(1), true).await;
    assert_eq!(
        world.source.count(&On::manifests()),
        0,
        "the source has asked for a pause"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pinned_tag_from_a_mirror_follows_its_source_without_a_pull() {
    let world = World::start("").await;
    world.source.push(&app(2));
    world.mirrors[0].push(&app(1));
    world.source.fault(On::everything(), Fault::Status(503));
    world.pull().await.unwrap();
    world.pin().await;
    world.wait_listed(&app(1), true).await;
    world.source.lift_all();
    world.wait_listed(&app(2), false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_tag_of_a_public_repository_is_admitted_and_served_while_its_source_refuses_everything() {
    let world = World::start("").await;
    let earlier = image("team/app").tag("0").layer("earlier").build();
    world.source.push(&earlier);
    Pull::new(&world.node.url, "source.test/team/app", "0")
        .run()
        .await
        .unwrap();
    world.wait_listed(&earlier, false).await;
    world.mirrors[0].push(&app(1));
    world.mirrors[0].push(&image("team/app").tag("deleted").layer("a").build());
    let control = ControlClient::connect(world.node.grpc.clone()).await.unwrap();
    becomes(&control, "team", "source.test/team/app:deleted", Admission::NotFound).await;
    world.source.fault(On::everything(), Fault::Status(403));
    becomes(&control, "team", APP, Admission::Admitted).await;
    assert_eq!(world.pull().await.unwrap(), (app(1).root().clone(), true));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_image_is_admitted_and_served_from_another_prefix_of_its_registry() {
    let (source, moved) = (
        FakeRegistry::start().await,
        image("legacy/app").tag("1").layer("a").build(),
    );
    source.push(&moved);
    let mirror = "source.test/team/*=source.test/legacy/*";
    let settings = format!(
        "upstream.hosts.'source.test' = {{ url = '{}', mirrors = ['{mirror}'] }}\n",
        source.url()
    );
    let node = Node::start(&source, &settings).await;
    let control = ControlClient::connect(node.grpc.clone()).await.unwrap();
    becomes(&control, "team", APP, Admission::Admitted).await;
    becomes(&control, "team", "source.test/team/app:typo", Admission::NotFound).await;
    let pulled = Pull::new(&node.url, "source.test/team/app", "1").run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(moved.root()));
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_tag_follows_its_repository_once_the_source_has_deleted_it() {
    let (old, new) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let [first, second] = ["a", "b"].map(|layer| image("org/app").tag("1").layer(layer).build());
    old.push(&app(1));
    new.push(&first);
    let settings = format!(
        "upstream.hosts.'source.test' = {{ url = '{}', mirrors = ['source.test/team/app=new.test/org/app'] }}
         upstream.hosts.'new.test'.url = '{}'\n",
        old.url(),
        new.url()
    );
    let node = Node::start(&old, &settings).await;
    let serves = async |image: &Image| {
        eventually(SOON, "the image", || async {
            let pulled = Pull::new(&node.url, "source.test/team/app", "1").run().await.ok()?;
            let listed = node.report("/images").await["images"][0].clone();
            let is_cached = listed["complete"] == true && listed["digest"] == image.root().as_str();
            (is_cached && pulled.root.as_ref() == Some(image.root())).then_some(())
        })
        .await;
    };
    serves(&app(1)).await;
    assert!(new.requests().is_empty());

    old.remove("team/app");
    let distant = new.fault(On::manifests(), Fault::Pause(Stage::Headers, Duration::from_secs(1)));
    serves(&first).await;
    distant.lift();
    new.push(&second);
    serves(&second).await;

    new.forget_requests();
    serves(&second).await;
    assert_eq!(
        new.count(&On::manifests().method(Method::GET)),
        0,
        "an unchanged tag counts as no pull"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_gets_no_private_name_and_proves_no_private_content() {
    let (private, public) = (private_source().await, FakeRegistry::start().await);
    let mirrors = [FakeRegistry::start().await];
    let settings = host("private.test", &private, &mirrors) + &host("public.test", &public, &mirrors);
    let cluster = Cluster::with_settings(1, &private, &settings).await;
    let (secret, name) = (secret_image(), "private.test/team/secret");
    let mut control = cluster.control(0, Role::Controller).await;
    let credential = pb::Credential {
        username: USER.into(),
        password: PASSWORD.into(),
        origin: "team/pull-secret".into(),
    };
    let request = |namespace: &str| pb::GrantRequest {
        namespace: namespace.into(),
        reference: format!("{name}:1"),
        credentials: vec![credential.clone()],
    };
    let granted = control.grant(request("team")).await.unwrap().into_inner();
    assert_eq!(granted.outcome(), GrantOutcome::Granted);
    let (peer, url) = (cluster.client(Role::CacheNode, None), cluster.url(0));
    let call = NodeCall {
        hop: Hops::Proxy,
        cache_index: None,
    };
    let blob = async |repository: &str, digest| {
        let repository: Repository = repository.parse().unwrap();
        let response = peer.get_blob(&url, &repository, digest, 0, &call).await?;
        response.blob.stream.try_collect::<Vec<_>>().await.map(drop)
    };
    let (layer, _) = secret.largest_blob();
    blob(name, layer).await.unwrap();
    eventually(SOON, "the private layer is recorded", || async {
        let status = crate::support::get(&cluster.nodes[0].admin, "/status").await;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        (status["copies"]["expected"] == 1).then_some(())
    })
    .await;

    let thief = image("team/app")
        .platform("linux/amd64")
        .random_layer(400_000, 5)
        .build();
    assert!(thief.blobs().contains_key(layer));
    let honest = app(1);
    [&secret, &thief, &honest]
        .into_iter()
        .for_each(|image| mirrors[0].push(image));
    [&private, &public].into_iter().for_each(throttle);
    let config = secret.blobs().keys().find(|digest| *digest != layer).unwrap();
    blob(name, config).await.unwrap_err();
    blob("public.test/team/app", layer).await.unwrap_err();
    let reply = control.grant(request("other")).await;
    assert!(
        !reply.is_ok_and(|reply| matches!(reply.get_ref().outcome(), GrantOutcome::Granted | GrantOutcome::Public))
    );
    let mut webhook = cluster.control(0, Role::Webhook).await;
    assert_eq!(
        admit(&mut webhook, "other", &format!("{name}:1")).await,
        Admission::NoGrant
    );
    assert!(mirrors[0].requests().is_empty(), "{:?}", mirrors[0].requests());
    blob("public.test/team/app", honest.largest_blob().0).await.unwrap();
}
