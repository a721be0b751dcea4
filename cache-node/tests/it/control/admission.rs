//! Grants for private images, and the admission of pods that use them.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn private_image_is_granted_admitted_and_cached() {
    for auth in [basic(), tokens()] {
        let image = hello("1", 1);
        let source = private_source(auth, &image).await;
        let (node, mut control, _keys) = start_node(&source, "").await;
        let name = reference(&image);
        becomes(&control, "team-a", &name, Admission::NeedsCredentials).await;
        let refused = grant(&mut control, "team-a", &name, &["wrong"]).await;
        assert_eq!(refused.0, GrantOutcome::Refused);
        let granted = grant(&mut control, "team-a", &name, &["wrong", PASSWORD]).await;
        assert_eq!(granted, (GrantOutcome::Granted, "team-a/secret-1".to_owned()));
        assert_eq!(admit(&mut control, "team-a", &name).await, Admission::Admitted);
        assert_eq!(admit(&mut control, "team-b", &name).await, Admission::NoGrant);

        desire(&mut control, std::slice::from_ref(&name), &["linux/amd64"]).await;
        let mut watch = ImageWatch::start(&mut control, b"").await;
        let state = watch.until_ready(&name).await;
        assert!(state.private);
        drop(source);
        node.pull(&image, image.tag())
            .platform("linux/amd64")
            .run()
            .await
            .unwrap();

        let revoke = pb::RevokeRequest {
            namespace: "team-a".into(),
            repository: String::new(),
        };
        control.revoke(revoke).await.unwrap();
        assert_eq!(admit(&mut control, "team-a", &name).await, Admission::NoGrant);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn public_image_needs_no_grant() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (_node, mut control, _keys) = start_node(&source, "").await;
    let name = reference(&image);
    becomes(&control, "team-a", &name, Admission::Admitted).await;
    let granted = grant(&mut control, "team-a", &name, &["whatever"]).await;
    assert_eq!(granted.0, GrantOutcome::Public);
    // Only the pod's node may have the image. Such a pod would not start if the image were pulled through the cache.
    for missing in ["source.example/team/missing:1", "source.example/team/hello:missing"] {
        becomes(&control, "team-a", missing, Admission::NotFound).await;
    }
    drop(source);
    assert_eq!(
        admit(&mut control, "team-b", &name).await,
        Admission::Admitted,
        "it is recorded as public"
    );
    let unknown = "source.example/team/other:1";
    assert_eq!(
        admit(&mut control, "team-a", unknown).await,
        Admission::SourceUnreachable
    );
    let granted = grant(&mut control, "team-a", unknown, &["whatever"]).await;
    assert_eq!(granted.0, GrantOutcome::Unreachable);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_image_is_admitted_after_an_outage_although_nothing_is_pulled() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (node, control, _keys) = start_node(&source, "").await;
    let outage = source.fault(On::everything(), Fault::Status(503));
    let answer = node.get("/v2/source.example/team/other/manifests/1").await;
    assert!(answer.contains("failed with HTTP status 503"), "{answer}");
    becomes(&control, "team", &reference(&image), Admission::SourceUnreachable).await;
    outage.lift();
    becomes(&control, "team", &reference(&image), Admission::Admitted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_encrypted_again_with_a_new_key() {
    let image = hello("1", 1);
    let source = private_source(basic(), &image).await;
    let (_node, mut control, keys) = start_node(&source, "").await;
    let name = reference(&image);
    grant(&mut control, "team-a", &name, &[PASSWORD]).await;
    write_key(keys.path(), "k2", 2);
    // Credentials are encrypted again every five seconds. The API does not show when that is done.
    tokio::time::sleep(Duration::from_secs(20)).await;
    std::fs::remove_file(keys.path().join("k1")).unwrap();
    // Keys are read every half second.
    tokio::time::sleep(Duration::from_secs(3)).await;
    desire(&mut control, std::slice::from_ref(&name), &["linux/amd64"]).await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    watch.until_ready(&name).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_not_stored_without_a_key() {
    let image = hello("1", 1);
    let source = private_source(basic(), &image).await;
    let node = Node::start(&source, "").await;
    let mut control = ControlClient::connect(node.grpc.clone()).await.unwrap();
    let granted = grant(&mut control, "team-a", &reference(&image), &[PASSWORD]).await;
    assert_eq!(granted.0, GrantOutcome::NoKey);
    becomes(&control, "team-a", &reference(&image), Admission::NeedsCredentials).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admitted_image_that_is_never_pulled_is_not_recorded() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (_node, control, _keys) = start_node(&source, "").await;
    becomes(&control, "team-a", &reference(&image), Admission::Admitted).await;
    let _outage = source.fault(On::everything(), Fault::Status(503));
    // It would be admitted if the repository had been recorded as public.
    let sibling = "source.example/team/hello:2";
    becomes(&control, "team-a", sibling, Admission::SourceUnreachable).await;
}
