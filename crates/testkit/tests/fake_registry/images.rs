//! Pulls from a registry without faults, and its record of requests.

use std::io::ErrorKind;

use bytes::Bytes;
use http::Method;
use testkit::{On, Route, random_bytes, serve};
use tokio::net::TcpStream;

use crate::{LAYER_BYTES, NAME, nginx, pull, start};

#[tokio::test]
async fn complete_image_is_pulled() {
    let (registry, image, _) = start().await;
    let pulled = pull(&registry).run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(image.root()));
    assert!(pulled.manifests.keys().eq(image.manifests().keys()));
    assert!(pulled.blobs.keys().eq(image.blobs().keys()));
}

#[tokio::test]
async fn single_platform_is_pulled() {
    let (registry, image, layer) = start().await;
    let pulled = pull(&registry).platform("linux/arm64").run().await.unwrap();
    assert_eq!((pulled.manifests.len(), pulled.blobs.len()), (2, 2));
    assert!(pulled.manifests.contains_key(image.child("linux/arm64")));
    assert_eq!(registry.count(&On::blob(&layer)), 0);
}

#[tokio::test]
async fn registry_counts_requests_and_bytes() {
    let (registry, image, layer) = start().await;
    pull(&registry).run().await.unwrap();
    assert_eq!(registry.count(&On::blob(&layer).method(Method::GET)), 1);
    assert_eq!(registry.count(&On::manifest("latest").method(Method::HEAD)), 1);
    assert_eq!(registry.count(&On::manifest("latest").method(Method::GET)), 0);
    assert_eq!(
        registry.count(&On::route(Route::Manifest(image.root().to_string().parse().unwrap()))),
        1
    );
    assert_eq!(registry.count(&On::everything().repository("another/one")), 0);
    assert_eq!(registry.bytes_sent(&layer), LAYER_BYTES as u64);
    registry.forget_requests();
    assert_eq!((registry.count(&On::everything()), registry.bytes_sent(&layer)), (0, 0));
}

#[tokio::test]
async fn tag_can_be_moved() {
    let (registry, image, _) = start().await;
    let newer = crate::image(NAME).tag("next").layer("newer").build();
    registry.push(&newer);
    registry.tag(NAME, "latest", newer.root());
    assert_eq!(pull(&registry).run().await.unwrap().root.as_ref(), Some(newer.root()));
    registry.tag(NAME, "latest", image.root());
    assert_eq!(pull(&registry).run().await.unwrap().root.as_ref(), Some(image.root()));
    registry.remove(NAME);
    assert_eq!(pull(&registry).run().await.unwrap_err().status().unwrap(), 404);
}

#[tokio::test]
async fn restarted_registry_has_the_same_images() {
    let (mut registry, _, _) = start().await;
    registry.stop().await;
    assert_eq!(
        TcpStream::connect(registry.address()).await.unwrap_err().kind(),
        ErrorKind::ConnectionRefused
    );
    registry.restart().await.unwrap();
    pull(&registry).run().await.unwrap();
}

#[tokio::test]
async fn serve_starts_a_registry_with_images() {
    let registry = serve(([127, 0, 0, 1], 0).into(), &[nginx()]).await.unwrap();
    pull(&registry).run().await.unwrap();
}

#[test]
fn random_bytes_depend_only_on_size_and_seed() {
    assert_eq!(random_bytes(1000, 3), random_bytes(1000, 3));
    assert_ne!(random_bytes(1000, 3), random_bytes(1000, 4));
    assert_eq!(random_bytes(0, 3), Bytes::new());
}
