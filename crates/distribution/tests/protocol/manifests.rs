//! Tests manifests: exact bytes and headers, HEAD like GET, conditional requests, namespaces.

use distribution::{CacheIndex, Client, Hops, Notes, Source, Warning};
use oci::{Digest, ErrorCode, MediaType};

use crate::memory::{MANIFEST, MemoryRegistry, NAME, nginx};
use crate::wire::{Answer, get, head, request};

fn assert_manifest_headers(answer: &Answer) {
    assert_eq!(answer.status, 200);
    assert_eq!(
        answer.header("content-length"),
        Some(MANIFEST.len().to_string().as_str())
    );
    assert_eq!(answer.header("content-type"), Some(MediaType::OCI_MANIFEST));
    let digest = Digest::sha256(MANIFEST).to_string();
    assert_eq!(answer.header("docker-content-digest"), Some(digest.as_str()));
    assert_eq!(answer.header("etag"), Some(format!("\"{digest}\"").as_str()));
    assert_eq!(answer.header("docker-distribution-api-version"), Some("registry/2.0"));
}

#[tokio::test]
async fn a_head_response_has_length_type_and_digest_and_no_body() {
    let served = nginx().serve().await;
    for reference in ["latest".to_owned(), Digest::sha256(MANIFEST).to_string()] {
        let answer = head(served.server.address(), &format!("/v2/{NAME}/manifests/{reference}")).await;
        assert_manifest_headers(&answer);
    }
}

#[tokio::test]
async fn manifest_bytes_and_type_are_served_exactly() {
    let served = nginx().serve().await;
    let answer = get(served.server.address(), &format!("/v2/{NAME}/manifests/latest")).await;
    assert_manifest_headers(&answer);
    assert_eq!(answer.body, MANIFEST);
}

#[tokio::test]
async fn responses_have_no_content_encoding() {
    let served = nginx().serve().await;
    let accept = ["accept-encoding: zstd;q=1.0, gzip;q=0.8, deflate;q=0.5"];
    let answer = request(
        served.server.address(),
        "GET",
        &format!("/v2/{NAME}/manifests/latest"),
        &accept,
    )
    .await;
    assert_eq!(answer.header("content-encoding"), None);
    assert_manifest_headers(&answer);
    assert_eq!(answer.body, MANIFEST);
}

#[tokio::test]
async fn accept_headers_are_ignored() {
    let served = nginx().serve().await;
    let accept = [
        "accept: application/vnd.docker.distribution.manifest.v2+json",
        "accept: text/plain",
    ];
    let answer = request(
        served.server.address(),
        "GET",
        &format!("/v2/{NAME}/manifests/latest"),
        &accept,
    )
    .await;
    assert_manifest_headers(&answer);
}

#[tokio::test]
async fn repositories_may_be_named_like_routes() {
    let deep = vec!["d"; 20].join("/");
    for name in ["blobs/uploads", "x/tags/list", "a/manifests/b", deep.as_str()] {
        let registry = MemoryRegistry::default().manifest(name, "v1", MediaType::OCI_INDEX, MANIFEST);
        let served = registry.serve().await;
        let answer = get(served.server.address(), &format!("/v2/{name}/manifests/v1")).await;
        assert_eq!((answer.status, answer.body.as_slice()), (200, MANIFEST), "{name}");
    }
}

#[tokio::test]
async fn digests_may_be_percent_encoded() {
    let served = nginx().serve().await;
    let encoded = Digest::sha256(MANIFEST).to_string().replace(':', "%3A");
    assert_manifest_headers(&get(served.server.address(), &format!("/v2/{NAME}/manifests/{encoded}")).await);
}

#[tokio::test]
async fn the_namespace_is_passed_to_the_registry_and_returned() {
    let served = nginx().serve().await;
    for ns in ["docker.io", "quay.io:443", "[::1]:5000"] {
        let target = format!("/v2/{NAME}/manifests/latest?ns={ns}");
        let answer = head(served.server.address(), &target).await;
        assert_eq!(answer.header("oci-namespace"), Some(ns));
        assert_eq!(served.registry.requests().pop().unwrap().ns.unwrap().as_str(), ns);
    }
    let missing = get(
        served.server.address(),
        &format!("/v2/{NAME}/manifests/other?ns=docker.io"),
    )
    .await;
    assert_eq!(
        (missing.status, missing.header("oci-namespace")),
        (404, Some("docker.io"))
    );
}

#[tokio::test]
async fn a_namespace_that_is_not_a_host_is_rejected() {
    let served = nginx().serve().await;
    for ns in ["", "a%20b", "http%3A%2F%2Fdocker.io", "%00"] {
        let answer = get(served.server.address(), &format!("/v2/{NAME}/manifests/latest?ns={ns}")).await;
        assert_eq!((answer.status, answer.error()), (400, ErrorCode::NameInvalid), "{ns}");
    }
    assert!(served.registry.requests().is_empty());
}

#[tokio::test]
async fn a_manifest_that_the_client_already_has_is_not_sent_again() {
    let served = nginx().serve().await;
    let target = format!("/v2/{NAME}/manifests/latest");
    let digest = Digest::sha256(MANIFEST);
    let same = format!("if-none-match: \"{digest}\"");
    for method in ["GET", "HEAD"] {
        let answer = request(served.server.address(), method, &target, &[&same]).await;
        assert_eq!((answer.status, answer.header("content-length")), (304, None));
        assert_eq!(answer.header("docker-content-digest"), Some(digest.as_str()));
    }
    let other = format!("if-none-match: \"{}\"", Digest::sha256(b"other"));
    assert_eq!(
        request(served.server.address(), "GET", &target, &[&other]).await.status,
        200
    );
}

#[tokio::test]
async fn headers_of_kuiks_own_components_are_parsed() {
    let served = nginx().serve().await;
    let headers = ["x-kuik-hop: 2", "x-cache-index: 3:17"];
    request(
        served.server.address(),
        "GET",
        &format!("/v2/{NAME}/manifests/latest"),
        &headers,
    )
    .await;
    let context = served.registry.requests().pop().unwrap();
    assert_eq!((context.hop, context.client), (Hops::Peer, Client::Plain));
    assert_eq!(context.cache_index, Some(CacheIndex { epoch: 3, index: 17 }));
}

#[tokio::test]
async fn invalid_headers_of_kuiks_own_components_are_ignored() {
    let served = nginx().serve().await;
    let headers = ["x-kuik-hop: 300", "x-cache-index: soon"];
    request(
        served.server.address(),
        "GET",
        &format!("/v2/{NAME}/manifests/latest"),
        &headers,
    )
    .await;
    let context = served.registry.requests().pop().unwrap();
    assert_eq!((context.hop, context.cache_index), (Hops::Client, None));
}

#[tokio::test]
async fn notes_become_headers() {
    let notes = Notes {
        cache_index: Some(CacheIndex { epoch: 1, index: 42 }),
        warning: Some(Warning::Stale),
        source: Some(Source::Peer),
        fresh_for: Some(std::time::Duration::from_micros(750_999)),
    };
    let served = nginx().notes(notes).serve().await;
    let answer = head(served.server.address(), &format!("/v2/{NAME}/manifests/latest")).await;
    assert_eq!(answer.header("x-cache-index"), Some("1:42"));
    let [for_components, for_users] = answer.values("warning")[..] else {
        panic!("two warnings")
    };
    assert_eq!(for_components, "110 - \"Response is Stale\"");
    // Clients show no other code, and accept no other agent.
    assert!(
        for_users.starts_with("299 - \"") && for_users.ends_with('"'),
        "{for_users}"
    );
    assert_eq!(answer.header("x-kuik-source"), Some("peer"));
    assert_eq!(answer.header("x-kuik-fresh-for"), Some("750"));
}
