//! Media types, signed manifests, and compressed or invalid responses.

use std::assert_matches;
use std::io::Write;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::write::GzEncoder;
use oci::{Digest, MANIFEST_SIZE_BYTES_MAX, ManifestReference, MediaType};
use upstream::{RegistryClient, UpstreamError};

use crate::manifests::get;
use crate::support::{INDEX, MANIFEST, Reply, Server, allow, client, config, manifest, reply, repository, tag};

/// Returns a manifest in Docker's schema 1 format, and the payload that its signature covers.
fn signed_manifest() -> (String, String) {
    let payload = format!(
        "{{\n   \"schemaVersion\": 1,\n   \"fsLayers\": [{{\"blobSum\": \"{}\"}}]\n}}",
        Digest::sha256(b"layer")
    );
    let covered = payload.len() - 2;
    let protected = format!(r#"{{"formatLength":{covered},"formatTail":"Cn0"}}"#);
    let signature = format!(
        r#"{{"signature":"eA","protected":"{}"}}"#,
        URL_SAFE_NO_PAD.encode(protected)
    );
    let manifest = format!("{},\n   \"signatures\": [{signature}]\n}}", &payload[..covered]);
    (manifest, payload)
}

#[tokio::test]
async fn the_digest_of_a_signed_manifest_covers_only_its_payload() {
    let (manifest, payload) = signed_manifest();
    let (digest, sent) = (Digest::sha256(payload.as_bytes()), manifest.clone());
    let registry = Server::start(move |_| reply(200).header("content-type", "application/json").body(&*sent)).await;
    let client = client(&registry.url());
    for reference in [tag("v1"), ManifestReference::Digest(digest.clone())] {
        let found = client.get_manifest(&repository(), &reference).await.unwrap();
        assert_eq!((found.digest(), found.bytes().as_ref()), (&digest, manifest.as_bytes()));
        assert_eq!(found.media_type().as_str(), MediaType::DOCKER_SIGNED);
    }
    let other = ManifestReference::Digest(Digest::sha256(b"other"));
    let error = client.get_manifest(&repository(), &other).await.unwrap_err();
    assert_matches!(error, UpstreamError::Corrupt { .. });
}

#[tokio::test]
async fn the_content_of_a_manifest_decides_its_media_type() {
    let docker = r#"{"mediaType":"application/vnd.docker.distribution.manifest.v2+json","config":{},"layers":[]}"#;
    let table = [
        (docker, MediaType::DOCKER_MANIFEST),
        (r#"{"config":{},"layers":[]}"#, MediaType::OCI_MANIFEST),
        (r#"{"manifests":[]}"#, MediaType::OCI_INDEX),
        (r#"{"schemaVersion":1,"fsLayers":[]}"#, "application/json"),
    ];
    for (body, expected) in table {
        let answer = move || reply(200).header("content-type", "application/json").body(body);
        let registry = Server::start(move |_| answer()).await;
        let found = client(&registry.url()).get_manifest(&repository(), &tag("v1")).await;
        assert_eq!(found.unwrap().media_type().as_str(), expected, "{body}");
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// For example, an object store may store manifests compressed.
#[tokio::test]
async fn a_compressed_manifest_is_decoded() {
    let answer = |_: &_| {
        let compressed = gzip(MANIFEST);
        reply(200)
            .header("content-type", INDEX)
            .header("content-encoding", "gzip")
            .header("content-length", compressed.len())
            .header("docker-content-digest", Digest::sha256(MANIFEST))
            .body(compressed)
    };
    let registry = Server::start(answer).await;
    let client = client(&registry.url());
    for reference in [tag("v1"), ManifestReference::Digest(Digest::sha256(MANIFEST))] {
        let found = client.get_manifest(&repository(), &reference).await.unwrap();
        assert_eq!(found.bytes(), MANIFEST);
    }
    let head = client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    assert_eq!(head.size_bytes, None, "the header has only the compressed length");
}

#[tokio::test]
async fn compressed_tokens_and_lists_are_decoded() {
    let json = |text: &str| {
        reply(200)
            .header("content-encoding", "gzip")
            .body(gzip(text.as_bytes()))
    };
    let tokens = Server::start(move |_| json(r#"{"token": "t"}"#)).await;
    let challenge = format!(r#"Bearer realm="{}/token""#, tokens.url());
    let registry = Server::start(move |request| match request.header("authorization") {
        Some("Bearer t") => json(r#"{"tags": ["v1"]}"#),
        _ => reply(401).header("www-authenticate", &challenge),
    })
    .await;
    let mut config = config(&registry.url());
    allow(&mut config, &tokens);
    let client = RegistryClient::of(config);
    let page = client.list_tags(&repository(), None, None).await.unwrap();
    assert_eq!(page.tags, ["v1".parse().unwrap()]);
}

#[tokio::test]
async fn oversized_encoded_untyped_and_garbage_manifests_are_protocol_errors() {
    let answers: [fn() -> Reply; 8] = [
        || {
            reply(200)
                .header("content-type", INDEX)
                .body(vec![b' '; MANIFEST_SIZE_BYTES_MAX + 1])
        },
        || {
            reply(200)
                .header("content-type", INDEX)
                .header("content-encoding", "gzip")
                .body(gzip(&vec![b' '; MANIFEST_SIZE_BYTES_MAX + 1]))
        },
        || manifest().header("content-encoding", "br"),
        || {
            let announced = reply(200)
                .header("content-type", INDEX)
                .header("content-length", MANIFEST_SIZE_BYTES_MAX + 1);
            announced.then_wait(Duration::from_secs(60))
        },
        || manifest().header("content-encoding", "gzip"),
        || reply(200).body("{}"),
        || {
            reply(200)
                .header("content-type", INDEX)
                .body(&MANIFEST[..MANIFEST.len() - 1])
        },
        || {
            reply(200)
                .header("content-type", "text/html")
                .body("<html>log in</html>")
        },
    ];
    for answer in answers {
        let error = get(&tag("v1"), answer).await.unwrap_err();
        assert_matches!(error, UpstreamError::Protocol { .. });
    }
}
