//! `HEAD` and `GET` requests for manifests, and the check of digests.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::Method;
use oci::{Digest, ManifestReference};
use upstream::{HostRule, RegistryClient, Timeouts, UpstreamError};

use crate::manifests::get;
use crate::support::{INDEX, MANIFEST, Server, client, config, hang, manifest, reply, repository, tag};

#[tokio::test]
async fn one_head_request_resolves_a_tag() {
    let registry = Server::start(|_| manifest().header("etag", "\"e\"")).await;
    let head = client(&registry.url())
        .head_manifest(&repository(), &tag("v1"))
        .await
        .unwrap();
    assert_eq!(
        (head.digest, head.media_type.as_str()),
        (Digest::sha256(MANIFEST), INDEX)
    );
    assert_eq!(
        (head.size_bytes, head.etag.as_deref()),
        (Some(MANIFEST.len() as u64), Some("\"e\""))
    );
    assert!(head.manifest.is_none());
    let requests = registry.requests();
    assert_eq!(
        (requests.len(), &requests[0].method, &*requests[0].path),
        (1, &Method::HEAD, "/v2/team/app/manifests/v1")
    );
    assert_eq!(requests[0].header("accept"), Some(upstream::ACCEPT_ANY));
    assert_eq!(requests[0].header("accept-encoding"), Some("identity"));
    assert!(
        requests[0]
            .header("user-agent")
            .unwrap()
            .starts_with("kube-image-keeper/")
    );
}

#[tokio::test]
async fn an_incomplete_head_response_is_followed_by_a_get() {
    for status in [200, 405] {
        let registry = Server::start(move |request| match request.method {
            Method::HEAD => reply(status).header("content-type", INDEX),
            _ => manifest(),
        })
        .await;
        let head = client(&registry.url())
            .head_manifest(&repository(), &tag("v1"))
            .await
            .unwrap();
        assert_eq!(head.digest, Digest::sha256(MANIFEST));
        assert_eq!(head.manifest.unwrap().bytes(), MANIFEST);
    }
}

#[tokio::test(start_paused = true)]
async fn a_head_without_a_response_is_followed_by_a_get() {
    let registry = Server::start(|request| match request.method {
        Method::HEAD => hang(),
        _ => manifest(),
    })
    .await;
    let mut config = config(&registry.url());
    config.timeouts = Timeouts::default();
    let client = RegistryClient::of(config);
    let head = client.head_manifest(&repository(), &tag("v1")).await;
    assert_eq!(head.unwrap().digest, Digest::sha256(MANIFEST));
    let methods: Vec<_> = registry.requests().into_iter().map(|request| request.method).collect();
    assert_eq!(methods, [Method::HEAD, Method::GET]);
}

#[tokio::test]
async fn a_source_that_only_supports_get_receives_one_head_and_one_get() {
    for status in [400, 403, 404, 405, 500, 502, 503] {
        let registry = Server::start(move |request| match request.method {
            Method::HEAD => reply(status),
            _ => manifest(),
        })
        .await;
        let head = client(&registry.url()).head_manifest(&repository(), &tag("v1")).await;
        assert_eq!(head.unwrap().manifest.unwrap().bytes(), MANIFEST, "{status}");
        assert_eq!(registry.requests().len(), 2, "{status}");
    }
}

#[tokio::test]
async fn a_digest_mismatch_is_reported_as_corrupt() {
    let by_digest = ManifestReference::Digest(Digest::sha256(MANIFEST));
    assert_eq!(get(&by_digest, manifest).await.unwrap().bytes(), MANIFEST);
    let flipped = || reply(200).header("content-type", INDEX).body("{}");
    let error = get(&by_digest, flipped).await.unwrap_err();
    assert_matches!(error, UpstreamError::Corrupt { .. });
}

#[tokio::test]
async fn a_wrong_digest_header_is_distinguished_from_corrupt_bytes() {
    let with_wrong_digest = |body: &str| {
        reply(200)
            .header("content-type", INDEX)
            .header("docker-content-digest", Digest::sha256(b"x"))
            .body(body)
    };
    let registry = Server::start(move |_| with_wrong_digest("{}")).await;
    let found = client(&registry.url()).get_manifest(&repository(), &tag("v1")).await;
    assert_eq!(found.unwrap().digest(), &Digest::sha256(b"{}"));
    assert_eq!(
        registry.requests().len(),
        2,
        "a second request checks the actual digest"
    );

    let n_requests = AtomicUsize::new(0);
    let answer = move |_: &_| with_wrong_digest(&format!("{{\"n\":{}}}", n_requests.fetch_add(1, Ordering::SeqCst)));
    let registry = Server::start(answer).await;
    let error = client(&registry.url()).get_manifest(&repository(), &tag("v1")).await;
    assert_matches!(error, Err(UpstreamError::Corrupt { .. }));
}

#[tokio::test]
async fn a_mirrors_path_may_be_before_or_after_v2() {
    let registry = Server::start(|_| manifest()).await;
    for (path, expected) in [("/base", "/base/v2/team/app/"), ("/v2/hub", "/v2/hub/team/app/")] {
        let mut config = config(&registry.url());
        let url = format!("{}{path}", registry.url()).parse().unwrap();
        config
            .hosts
            .insert("source.example".parse().unwrap(), HostRule::at(url));
        let client = RegistryClient::of(config);
        client.head_manifest(&repository(), &tag("v1")).await.unwrap();
        assert_eq!(registry.count(expected), 1, "{expected}");
    }
}
