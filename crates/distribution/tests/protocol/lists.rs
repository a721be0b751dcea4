//! Tests the base endpoint, tag lists and referrers.

use oci::{Digest, ErrorCode, MediaType};

use crate::memory::{MANIFEST, MemoryRegistry, NAME, nginx};
use crate::wire::{get, head};

#[tokio::test]
async fn the_base_endpoint_works_with_and_without_a_final_slash() {
    let served = nginx().serve().await;
    for target in ["/v2/", "/v2", "/v2/?ns=docker.io"] {
        let answer = get(served.server.address(), target).await;
        assert_eq!((answer.status, answer.body.as_slice()), (200, &b"{}"[..]));
        assert_eq!(answer.header("docker-distribution-api-version"), Some("registry/2.0"));
        assert_eq!(head(served.server.address(), target).await.status, 200);
    }
}

#[tokio::test]
async fn tags_are_listed_page_by_page() {
    let served = MemoryRegistry::default().tags(&["a", "b", "c"]).serve().await;
    let target = format!("/v2/{NAME}/tags/list");
    let all = get(served.server.address(), &target).await;
    assert_eq!(all.body, br#"{"name":"library/nginx","tags":["a","b","c"]}"#);
    assert_eq!(all.header("link"), None);

    let first = get(served.server.address(), &format!("{target}?n=2&ns=docker.io")).await;
    assert_eq!(first.body, br#"{"name":"library/nginx","tags":["a","b"]}"#);
    let next = first.header("link").unwrap().strip_prefix('<').unwrap();
    let next = next.strip_suffix(">; rel=\"next\"").unwrap();
    assert_eq!(next, "/v2/library/nginx/tags/list?n=2&last=b&ns=docker.io");
    let last = get(served.server.address(), next).await;
    assert_eq!(last.body, br#"{"name":"library/nginx","tags":["c"]}"#);
    assert_eq!(last.header("link"), None);
}

#[tokio::test]
async fn a_list_without_tags_is_an_empty_list() {
    let served = MemoryRegistry::default().serve().await;
    let answer = get(served.server.address(), &format!("/v2/{NAME}/tags/list?n=0")).await;
    assert_eq!(answer.body, br#"{"name":"library/nginx","tags":[]}"#);
}

#[tokio::test]
async fn referrers_of_nothing_are_an_empty_index() {
    let served = MemoryRegistry::default().serve().await;
    let target = format!("/v2/not/there/referrers/sha256:{}", "0".repeat(64));
    let answer = get(served.server.address(), &target).await;
    assert_eq!(
        (answer.status, answer.header("content-type")),
        (200, Some(MediaType::OCI_INDEX))
    );
    let index: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    assert_eq!(index["manifests"], serde_json::json!([]));
    assert_eq!(answer.header("oci-filters-applied"), None);

    let filtered = get(served.server.address(), &format!("{target}?artifactType=a%2Fb")).await;
    assert_eq!(filtered.header("oci-filters-applied"), Some("artifactType"));
}

#[tokio::test]
async fn further_referrers_are_behind_a_link() {
    let served = MemoryRegistry::default().serve().await;
    let target = format!("/v2/{NAME}/referrers/{}?artifactType=a%2Fb", Digest::sha256(MANIFEST));
    let first = get(served.server.address(), &format!("{target}&ns=docker.io")).await;
    let next = first.header("link").unwrap().strip_prefix('<').unwrap();
    let next = next.strip_suffix(">; rel=\"next\"").unwrap();
    let last = Digest::sha256(b"signature");
    assert_eq!(next, format!("{}&last={last}&ns=docker.io", target.replace("%2F", "/")));
    let rest = get(served.server.address(), next).await;
    assert_eq!((rest.status, rest.header("link")), (200, None));
}

// With `NAME_UNKNOWN` oras and notation would not look for the tag that replaces the referrers API.
#[tokio::test]
async fn a_missing_referrers_api_is_not_a_missing_repository() {
    let served = MemoryRegistry::default().serve().await;
    let target = format!("/v2/fails/referrers/referrers/{}", Digest::sha256(MANIFEST));
    let answer = get(served.server.address(), &target).await;
    assert_eq!((answer.status, answer.error()), (404, ErrorCode::Unsupported));
}
