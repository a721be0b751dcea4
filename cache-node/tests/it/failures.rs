//! Errors of a source as the controller gets them for a desired image. The controller shows them unchanged in the
//! CachedImage.

use crate::support::{Node, SOON};
use proto::v1::control_client::ControlClient;
use proto::v1::{ChangeDesiredRequest, DesiredImage, ImagePhase, WatchImagesRequest};
use testkit::{Auth, FakeRegistry, image};

/// Returns the error that a node reports for this image.
async fn failure(source: &FakeRegistry, reference: &str) -> String {
    let node = Node::start(source, "").await;
    let mut control = ControlClient::connect(node.grpc.clone()).await.unwrap();
    let image = DesiredImage {
        reference: reference.to_owned(),
        retain: false,
    };
    let request = ChangeDesiredRequest {
        put: vec![image],
        replace: true,
        last: true,
        platforms: vec!["linux/amd64".to_owned()],
        ..ChangeDesiredRequest::default()
    };
    control.change_desired(request).await.unwrap();
    let watched = control.watch_images(WatchImagesRequest::default()).await.unwrap();
    let mut changes = watched.into_inner();
    let failed = async {
        loop {
            let changed = changes.message().await.unwrap().unwrap().changed;
            let failed = changed.into_iter().find(|state| state.phase() == ImagePhase::Failed);
            if let Some(state) = failed {
                return state.error;
            }
        }
    };
    tokio::time::timeout(SOON * 2, failed).await.expect("a failure in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_source_is_reported_with_the_cause() {
    let mut source = FakeRegistry::start().await;
    source.stop().await;
    let error = failure(&source, "source.example/team/app:1").await;
    assert!(error.contains("source.example cannot be reached"), "{error}");
    assert!(error.contains("connection refused"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_request_is_reported_with_the_credentials_that_were_sent() {
    let auth = Auth::Basic {
        user: "alice".to_owned(),
        password: "canary".to_owned(),
    };
    let source = FakeRegistry::builder().auth(auth).start().await.unwrap();
    source.push(&image("team/app").tag("1").layer("hello").build());
    let error = failure(&source, "source.example/team/app:1").await;
    assert!(error.contains("source.example refuses access"), "{error}");
    assert!(error.contains("no credentials for it were sent"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_image_is_reported_with_its_source() {
    let source = FakeRegistry::start().await;
    let error = failure(&source, "source.example/team/ap:1").await;
    assert!(
        error.contains("source.example") && error.contains("not found"),
        "{error}"
    );
}
