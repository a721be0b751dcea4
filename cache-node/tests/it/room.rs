//! The cache tells the controller that it is full, and which of the unused images may go.

use std::time::Duration;

use crate::support::Node;
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use testkit::{FakeRegistry, Fault, Image, On, eventually, image};
use tonic::transport::Channel;

/// The minimum quota.
const QUOTA_BYTES: u64 = 192 << 20;
const LAYER_BYTES: usize = 9 << 20;
/// More images than fit on the node.
const N_IMAGES: u64 = 21;
/// Images that are still desired in the end.
const N_KEPT: usize = 3;
/// Timeout for the node to notice that it is full, or has room again.
const NOTICED_WITHIN: Duration = Duration::from_secs(180);

async fn needs_room(control: &ControlClient<Channel>) -> bool {
    let request = pb::SetSizeRequest {
        replicas: 1,
        created_at: 1,
        generation: 1,
        lost_volumes: None,
    };
    let reply = control.clone().set_size(request).await.unwrap().into_inner();
    reply.needs_room.unwrap()
}

/// Replaces the list of desired images.
async fn desire(control: &ControlClient<Channel>, images: &[Image]) {
    let put = images.iter().map(|image| pb::DesiredImage {
        reference: format!("source.example/{}:{}", image.repository(), image.tag()),
        retain: false,
    });
    let request = pb::ChangeDesiredRequest {
        put: put.collect(),
        replace: true,
        last: true,
        platforms: vec!["linux/amd64".to_owned()],
        ..pb::ChangeDesiredRequest::default()
    };
    control.clone().change_desired(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 90 s"]
async fn full_node_needs_room_until_the_controller_drops_images() {
    daemon::policy_timer::shorten();
    let source = FakeRegistry::start().await;
    let images = (0..N_IMAGES).map(|number| {
        let image = image("team/app").tag(&number.to_string());
        image.random_layer(LAYER_BYTES, number).build()
    });
    let images: Vec<Image> = images.collect();
    images.iter().for_each(|image| source.push(image));
    let node = Node::start(&source, &format!("[storage]\nquota_bytes = {QUOTA_BYTES}")).await;
    let control = ControlClient::connect(node.grpc.clone()).await.unwrap();
    assert!(!needs_room(&control).await);
    for n_desired in 1..=images.len() {
        let images = &images[..n_desired];
        desire(&control, images).await;
        // One after the other: of many at once, most would be retried only minutes later.
        let newest = &images[n_desired - 1];
        node.pull(newest, newest.tag()).run().await.unwrap();
    }
    eventually(NOTICED_WITHIN, "the node needs room", || async {
        needs_room(&control).await.then_some(())
    })
    .await;

    let kept = &images[..N_KEPT];
    desire(&control, kept).await;
    eventually(NOTICED_WITHIN, "dropped images make room", || async {
        (!needs_room(&control).await).then_some(())
    })
    .await;
    for image in kept {
        node.completes(image).await;
    }
}

/// Offers these images as unused for an hour, and returns the repositories of those that may expire and be evicted.
async fn offer(control: &ControlClient<Channel>, images: &[Image], expired: bool) -> [Vec<String>; 2] {
    let images = images.iter().map(|image| pb::OfferedImage {
        reference: format!("source.example/{}:{}", image.repository(), image.tag()),
        unused_seconds: 3600,
        expired,
    });
    let request = pb::OfferImagesRequest {
        images: images.collect(),
    };
    let reply = control.clone().offer_images(request).await.unwrap().into_inner();
    [reply.expire, reply.evict].map(|images| {
        let names = images
            .iter()
            .map(|image| image.split(['/', ':']).nth(1).unwrap().to_owned());
        names.collect()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_cached_image_may_go_only_if_its_registry_has_it() {
    let source = FakeRegistry::start().await;
    let images = ["available", "deleted", "refused", "failing"].map(|name| image(name).layer(name).build());
    images.iter().for_each(|image| source.push(image));
    let node = Node::start(&source, "").await;
    let control = ControlClient::connect(node.grpc.clone()).await.unwrap();
    for image in &images {
        node.cache(image).await;
    }
    desire(&control, &images).await;
    source.remove("deleted");
    source.fault(On::manifests().repository("refused"), Fault::Status(403));
    source.fault(On::manifests().repository("failing"), Fault::Status(500));
    // The registry's answers to the pulls are reused for a second.
    tokio::time::sleep(Duration::from_millis(1200)).await;

    let approved = eventually(NOTICED_WITHIN, "all four are checked", || async {
        let n_kept = node.report("/status").await["irreplaceable"]["count"].as_u64();
        let [expire, _] = offer(&control, &images, true).await;
        (n_kept == Some(3)).then_some(expire)
    });
    assert_eq!(approved.await, ["available"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 20 s"]
async fn full_node_takes_the_cached_image_that_its_registry_still_has() {
    daemon::policy_timer::shorten();
    let source = FakeRegistry::start().await;
    let names = (0..).zip(["deleted", "replaceable", "new"]);
    let images: Vec<Image> = names
        .map(|(seed, name)| image(name).random_layer(60 << 20, seed).build())
        .collect();
    images.iter().for_each(|image| source.push(image));
    let node = Node::start(&source, &format!("[storage]\nquota_bytes = {QUOTA_BYTES}")).await;
    let control = ControlClient::connect(node.grpc.clone()).await.unwrap();
    desire(&control, &images[..2]).await;
    for image in &images[..2] {
        node.completes_within(image, NOTICED_WITHIN).await;
    }
    source.remove("deleted");
    desire(&control, &images).await;

    let evicted = eventually(NOTICED_WITHIN, "an image to evict", || async {
        let [_, evict] = offer(&control, &images[..2], false).await;
        (!evict.is_empty()).then_some(evict)
    });
    assert_eq!(evicted.await, ["replaceable"]);
    desire(&control, &[images[0].clone(), images[2].clone()]).await;
    node.completes_within(&images[2], NOTICED_WITHIN).await;
    node.completes(&images[0]).await;
}
