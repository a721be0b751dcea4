//! A full node tells the controller so, which then drops images that nothing uses.

use std::time::Duration;

use crate::support::Node;
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use testkit::{FakeRegistry, Image, eventually, image};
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
