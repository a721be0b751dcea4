//! Desired images: caching in advance, the watch of their status, and refresh.

use proto::extended::extended_client::ExtendedClient;
use proto::extended::{Recall, SetRecallsRequest};
use testkit::Stage;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn desired_image_is_cached_for_the_wanted_platforms_without_a_pull() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (node, mut control, _keys) = start_node(&source, "").await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    desire(&mut control, &[reference(&image)], &["linux/amd64", "linux/arm64"]).await;
    // The time is recorded once the image is complete.
    let is_recorded = |state: &pb::ImageState| state.phase() == ImagePhase::Ready && state.completed_at_ms > 0;
    let state = watch.until(&reference(&image), is_recorded).await;
    assert_eq!(state.digest, image.root().as_str());
    assert_eq!(state.source_digest, image.root().as_str());
    assert_eq!((state.percent, state.copies, state.copies_wanted), (100, 1, 1));
    assert!(!state.private && !state.stale && state.error.is_empty());
    assert!(state.checked_at_ms > 0);
    let expected: usize = image.blobs().values().map(|blob| blob.len()).sum();
    assert!(
        (state.size_bytes as usize) < expected,
        "the size leaves attestations out"
    );

    // The image is cached: a pull works without the source, which got at most two requests for each blob.
    for digest in image.blobs().keys() {
        assert!(source.count(&On::blob(digest)) <= 2, "{digest}");
    }
    let heads = || source.count(&On::manifests().method(Method::HEAD));
    let before = heads();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(
        heads(),
        before,
        "the tag of a complete image is not checked in the background"
    );
    drop(source);
    node.pull(&image, image.tag())
        .platform("linux/arm64")
        .run()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn desired_digest_is_cached_and_leaves_the_watch_when_removed() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (_node, mut control, _keys) = start_node(&source, "").await;
    let by_digest = format!("source.example/team/hello@{}", image.root());
    let mut watch = ImageWatch::start(&mut control, b"").await;
    desire(&mut control, std::slice::from_ref(&by_digest), &["linux/amd64"]).await;
    let state = watch.until_ready(&by_digest).await;
    assert_eq!(state.digest, image.root().as_str());
    desire(&mut control, &[], &[]).await;
    while watch.states.contains_key(&by_digest) {
        watch.message().await;
    }
}

// In v1, a node pulled an uncached image from its source, and the controller pulled it again.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pull_and_desired_image_share_one_fetch() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (node, mut control, _keys) = start_node(&source, "").await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    let pull = node.pull(&image, image.tag()).platform("linux/amd64");
    let name = [reference(&image)];
    let (pulled, ()) = tokio::join!(pull.run(), desire(&mut control, &name, &["linux/amd64"]));
    pulled.unwrap();
    watch.until_ready(&name[0]).await;
    for digest in image.blobs().keys() {
        assert!(source.count(&On::blob(digest).method(Method::GET)) <= 1, "{digest}");
    }
    let manifests = source.count(&On::manifests().method(Method::GET));
    assert!(manifests <= image.manifests().len(), "{manifests}");
}

// In v1, an index lost its entries for other architectures, and always its attestations, which changed its
// digest.
#[tokio::test(flavor = "multi_thread")]
async fn index_is_served_unchanged_with_all_platforms() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (node, mut control, _keys) = start_node(&source, "").await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    desire(&mut control, &[reference(&image)], &["linux/arm64"]).await;
    watch.until_ready(&reference(&image)).await;
    let pulled = node.pull(&image, image.tag()).run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(image.root()));
    let all = image.manifests().keys().chain(image.blobs().keys());
    assert_eq!(pulled.digests(), all.cloned().collect::<BTreeSet<_>>());
}

// In v1, when an image expired, all other tags with the same digest were removed as well.
#[tokio::test(flavor = "multi_thread")]
async fn removed_tag_does_not_affect_other_tags_of_its_image() {
    let (mut source, removed, other) = (FakeRegistry::start().await, hello("1", 1), hello("2", 1));
    assert_eq!(removed.root(), other.root());
    source.push(&removed);
    source.push(&other);
    let (node, mut control, _keys) = start_node(&source, "").await;
    let names = [reference(&removed), reference(&other)];
    let mut watch = ImageWatch::start(&mut control, b"").await;
    desire(&mut control, &names, &["linux/amd64"]).await;
    for name in &names {
        watch.until_ready(name).await;
    }
    desire(&mut control, &names[1..], &["linux/amd64"]).await;
    while watch.states.contains_key(&names[0]) {
        watch.message().await;
    }
    source.stop().await;
    assert_eq!(watch.states[&names[1]].phase(), ImagePhase::Ready);
    node.pull(&other, other.tag())
        .platform("linux/amd64")
        .run()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_image_shows_its_error_and_is_retried() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    let (_node, mut control, _keys) = start_node(&source, "").await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    desire(&mut control, &[reference(&image)], &["linux/amd64"]).await;
    let failed = |state: &pb::ImageState| state.phase() == ImagePhase::Failed;
    let state = watch.until(&reference(&image), failed).await;
    assert!(state.error.contains("not found"), "{}", state.error);
    source.push(&image);
    let state = watch.until_ready(&reference(&image)).await;
    assert_eq!(state.error, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_reserve_is_left_to_pulls() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let counted = vec![("ratelimit-remaining", "5;w=21600".to_owned())];
    let reserve = source.fault(On::manifests(), Fault::SetHeaders(counted));
    let (_node, mut control, _keys) = start_node(&source, "").await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    desire(&mut control, &[reference(&image)], &["linux/amd64"]).await;
    let failed = |state: &pb::ImageState| state.phase() == ImagePhase::Failed;
    let state = watch.until(&reference(&image), failed).await;
    assert!(state.error.contains("reserved for pulls"), "{}", state.error);
    assert_eq!(source.count(&On::manifests().method(Method::GET)), 0);
    reserve.lift();
    watch.until_ready(&reference(&image)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_content_is_reported_and_fetched_again() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (node, mut control, _keys) = start_node(&source, "").await;
    desire(&mut control, &[reference(&image)], &["linux/amd64"]).await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    watch.until_ready(&reference(&image)).await;
    let (layer, bytes) = image.largest_blob();
    // Otherwise the node would have the other blobs again before it records their loss.
    let others = image.blobs().keys().filter(|digest| *digest != layer);
    let withheld: Vec<_> = others
        .map(|digest| source.fault(On::blob(digest), Fault::Status(404)))
        .collect();
    remove_blobs(&node.data.path().join("node/store"));
    // A client that wants one blob finds it missing. The node then checks its other copies.
    let (_, body) = node
        .get_with(&format!("/v2/source.example/team/hello/blobs/{layer}"), &[])
        .await;
    assert!(body == *bytes);
    let is_lost = |state: &pb::ImageState| state.phase() == ImagePhase::Lost;
    watch.until(&reference(&image), is_lost).await;
    withheld.iter().for_each(|fault| fault.lift());
    watch.until_ready(&reference(&image)).await;
}

fn remove_blobs(dir: &Path) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            remove_blobs(&path);
        } else if path.metadata().unwrap().len() > 0 {
            std::fs::remove_file(path).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refresh_checks_the_source_regardless_of_the_policy() {
    let (source, old, new) = (FakeRegistry::start().await, hello("1", 1), hello("1", 7));
    source.push(&old);
    let (_node, mut control, _keys) = start_node(&source, "[freshness]\ndefault = \"never\"").await;
    desire(&mut control, &[reference(&old)], &["linux/amd64"]).await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    watch.until_ready(&reference(&old)).await;
    source.push(&new);
    let request = || pb::RefreshRequest {
        references: vec![reference(&old)],
        skip_never: false,
    };
    let (mut skipping, n_requests) = (request(), source.requests().len());
    skipping.skip_never = true;
    control.refresh(skipping).await.unwrap();
    assert_eq!(source.requests().len(), n_requests);
    control.refresh(request()).await.unwrap();
    // The tag serves the new image a moment after that is complete.
    let moved = |state: &pb::ImageState| {
        let served = state.served.first();
        served.is_some_and(|served| served.digest == new.root().as_str()) && state.phase() == ImagePhase::Ready
    };
    let state = watch.until(&reference(&old), moved).await;
    let served: Vec<_> = state.served.iter().map(|served| served.digest.as_str()).collect();
    assert_eq!(served, [new.root().as_str(), old.root().as_str()]);
    drop(source);
    tokio::time::sleep(Duration::from_millis(1100)).await;
    control.refresh(request()).await.unwrap();
    watch.until(&reference(&old), |state| state.stale).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recalled_tag_is_not_ready_before_its_repaired_image_is_cached() {
    let (source, bad, repaired) = (FakeRegistry::start().await, hello("1", 1), hello("1", 7));
    source.push(&bad);
    let (node, mut control, _keys) = start_node(&source, "").await;
    let name = reference(&bad);
    desire(&mut control, std::slice::from_ref(&name), &["linux/amd64"]).await;
    let mut watch = ImageWatch::start(&mut control, b"").await;
    watch.until_ready(&name).await;
    let (mut recall, mut request) = (Recall::default(), SetRecallsRequest::default());
    (recall.reason, recall.images) = ("malware".to_owned(), vec![bad.root().to_string()]);
    request.put.push(recall);
    let mut extended = ExtendedClient::connect(node.grpc.clone()).await.unwrap();
    extended.set_recalls(request).await.unwrap();
    watch.until(&name, |state| state.error.contains("malware")).await;

    source.push(&repaired);
    let hang = source.fault(On::blobs(), Fault::Hang(Stage::Headers));
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let request = pb::RefreshRequest {
        references: vec![name.clone()],
        skip_never: false,
    };
    control.refresh(request).await.unwrap();
    let has_moved = |state: &pb::ImageState| state.source_digest == repaired.root().as_str();
    let state = watch.until(&name, has_moved).await;
    assert_eq!(
        (state.phase(), &*state.digest),
        (ImagePhase::Filling, repaired.root().as_str())
    );
    hang.lift();
    let is_repaired =
        |state: &pb::ImageState| state.phase() == ImagePhase::Ready && state.digest == repaired.root().as_str();
    watch.until(&name, is_repaired).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_watch_resumes_at_its_position() {
    let (source, image) = (FakeRegistry::start().await, hello("1", 1));
    source.push(&image);
    let (_node, mut control, _keys) = start_node(&source, "").await;
    let mut first = ImageWatch::start(&mut control, b"").await;
    let first_message = first.message().await;
    assert!(first_message.from_beginning && first_message.synced && first_message.changed.is_empty());
    let resume = first.resume.clone();
    drop(first);
    desire(&mut control, &[reference(&image)], &["linux/amd64"]).await;
    let mut second = ImageWatch::start(&mut control, &resume).await;
    let changes = second.message().await;
    assert!(!changes.from_beginning && changes.synced);
    second.until_ready(&reference(&image)).await;
    let mut third = ImageWatch::start(&mut control, b"of another node").await;
    assert!(third.message().await.from_beginning);
}
