//! Tests fetching blobs from any offset, with all forms of responses.

use std::assert_matches;
use std::io::Write;
use std::time::Duration;

use crate::support::{Reply, Server, client, hang, reply, repository};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{StreamExt, TryStreamExt};
use oci::Digest;
use upstream::{BlobPart, BlobStream, Phase, RetryPolicy, Timeouts, UpstreamError};

const BLOB: &[u8] = b"0123456789";

async fn fetch(offset: u64, answer: impl Fn() -> Reply + Send + Sync + 'static) -> Result<BlobStream, UpstreamError> {
    let registry = Server::start(move |_| answer()).await;
    client(&registry.url())
        .get_blob(&repository(), &Digest::sha256(BLOB), offset)
        .await
}

async fn bytes(blob: BlobStream) -> Result<Vec<u8>, UpstreamError> {
    let chunks: Vec<Bytes> = blob.stream.try_collect().await?;
    assert!(chunks.iter().all(|chunk| !chunk.is_empty()));
    Ok(chunks.concat())
}

#[tokio::test]
async fn a_complete_blob_is_requested_without_a_range() {
    let registry = Server::start(|_| reply(200).header("content-length", 10).body(BLOB)).await;
    let blob = client(&registry.url())
        .get_blob(&repository(), &Digest::sha256(BLOB), 0)
        .await
        .unwrap();
    assert_eq!((blob.offset, blob.total_bytes), (0, Some(10)));
    assert_eq!(bytes(blob).await.unwrap(), BLOB);
    assert_eq!(registry.requests()[0].header("range"), None);
    assert_eq!(
        registry.requests()[0].path,
        format!("/v2/team/app/blobs/{}", Digest::sha256(BLOB))
    );
}

#[tokio::test]
async fn a_blob_is_resumed_even_if_the_source_sends_more_than_the_range() {
    let answers: [fn() -> Reply; 4] = [
        || reply(206).header("content-range", "bytes 6-9/10").body(&BLOB[6..]),
        || reply(206).header("content-range", "bytes 4-9/10").body(&BLOB[4..]),
        || reply(200).header("content-length", 10).body(BLOB),
        || reply(200).body(&BLOB[..3]).body(&BLOB[3..7]).body(&BLOB[7..]),
    ];
    for answer in answers {
        let blob = fetch(6, answer).await.unwrap();
        assert_eq!(blob.offset, 6);
        assert_eq!(bytes(blob).await.unwrap(), &BLOB[6..]);
    }
}

#[tokio::test]
async fn a_part_ends_at_its_end_even_if_the_source_sends_more() {
    let answers: [fn() -> Reply; 3] = [
        || reply(206).header("content-range", "bytes 2-5/10").body(&BLOB[2..6]),
        || reply(206).header("content-range", "bytes 2-9/10").body(&BLOB[2..]),
        || {
            reply(200)
                .header("content-length", 10)
                .body(&BLOB[..7])
                .then_wait(Duration::from_secs(60))
        },
    ];
    for answer in answers {
        let registry = Server::start(move |_| answer()).await;
        let part = BlobPart { start: 2, end: Some(6) };
        let client = client(&registry.url());
        let blob = client
            .get_blob(&repository(), &Digest::sha256(BLOB), part)
            .await
            .unwrap();
        assert_eq!((blob.offset, blob.total_bytes), (2, Some(10)));
        assert_eq!(bytes(blob).await.unwrap(), &BLOB[2..6]);
        assert_eq!(registry.requests()[0].header("range"), Some("bytes=2-5"));
    }
}

#[tokio::test]
async fn an_offset_at_the_very_end_gives_an_empty_stream() {
    let blob = fetch(10, || reply(416).header("content-range", "bytes */10"))
        .await
        .unwrap();
    assert_eq!(blob.total_bytes, Some(10));
    assert_eq!(bytes(blob).await.unwrap(), b"");
}

#[tokio::test]
async fn responses_with_another_range_are_protocol_errors() {
    let answers: [fn() -> Reply; 5] = [
        || reply(206).header("content-range", "bytes 7-9/10").body(&BLOB[7..]),
        || reply(206).body(&BLOB[6..]),
        || {
            reply(206)
                .header("content-type", "multipart/byteranges; boundary=x")
                .body(BLOB)
        },
        || reply(200).header("content-length", 3).body(&BLOB[..3]),
        || reply(416).header("content-range", "bytes */3"),
    ];
    for answer in answers {
        let error = fetch(6, answer).await.unwrap_err();
        assert_matches!(error, UpstreamError::Protocol { .. });
    }
}

#[tokio::test]
async fn a_truncated_body_ends_with_an_error_after_its_bytes() {
    let answers: [fn() -> Reply; 2] = [
        || {
            reply(200)
                .header("content-length", 10)
                .body(&BLOB[..5])
                .then_wait(Duration::from_millis(20))
                .then_break()
        },
        || {
            reply(200)
                .body(&BLOB[..5])
                .then_wait(Duration::from_millis(20))
                .then_break()
        },
    ];
    for answer in answers {
        let items: Vec<_> = fetch(0, answer).await.unwrap().stream.collect().await;
        let (last, before) = items.split_last().unwrap();
        assert_matches!(last, Err(UpstreamError::Unavailable { .. }));
        assert!(before.iter().all(Result::is_ok));
    }
}

#[tokio::test]
async fn headers_and_bodies_time_out_as_configured() {
    let short = Duration::from_millis(500);
    let timeouts = Timeouts {
        headers: short,
        no_progress: short,
        retry: RetryPolicy::NEVER,
    };
    let registry = Server::start(|request| match request.header("range") {
        None => hang(),
        Some(_) => reply(200)
            .header("content-length", 10)
            .body(BLOB[..5].to_vec())
            .then_wait(Duration::from_secs(60)),
    })
    .await;
    let client = client(&registry.url()).with_timeouts(timeouts);
    let digest = Digest::sha256(BLOB);
    let error = client.get_blob(&repository(), &digest, 0).await.unwrap_err();
    assert_matches!(
        &error,
        UpstreamError::Timeout {
            phase: Phase::Headers,
            ..
        },
        "{error}"
    );
    let blob = client.get_blob(&repository(), &digest, 1).await.unwrap();
    let error = bytes(blob).await.unwrap_err();
    assert_matches!(&error, UpstreamError::Timeout { phase: Phase::Body, .. }, "{error}");
    assert!(error.to_string().contains("source.example"), "{error}");
}

#[tokio::test]
async fn a_head_request_returns_the_size_of_a_blob() {
    let registry = Server::start(|_| reply(200).header("content-length", 10)).await;
    let head = client(&registry.url())
        .head_blob(&repository(), &Digest::sha256(BLOB))
        .await
        .unwrap();
    assert_eq!(head.size_bytes, Some(10));
    let missing = Server::start(|_| reply(404)).await;
    let error = client(&missing.url())
        .head_blob(&repository(), &Digest::sha256(BLOB))
        .await
        .unwrap_err();
    assert_matches!(error, UpstreamError::NotFound { .. });
}

#[tokio::test]
async fn the_first_byte_reveals_the_size_if_the_source_rejects_head() {
    for status in [400, 403, 405, 501] {
        let registry = Server::start(
            move |request| match (request.method.as_str(), request.header("range")) {
                ("GET", Some("bytes=0-0")) => reply(206)
                    .header("content-range", "bytes 0-0/10")
                    .body(BLOB[..1].to_vec()),
                _ => reply(status),
            },
        )
        .await;
        let head = client(&registry.url())
            .head_blob(&repository(), &Digest::sha256(BLOB))
            .await
            .unwrap();
        assert_eq!(head.size_bytes, Some(10), "{status}");
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Object stores may store a configuration compressed, or label a layer as encoded that is itself compressed.
#[tokio::test]
async fn the_digest_decides_whether_an_encoded_blob_is_decoded() {
    let encoded = gzip(BLOB);
    for expected in [BLOB, &encoded] {
        let sent = encoded.clone();
        let registry = Server::start(move |_| {
            reply(200)
                .header("content-encoding", "gzip")
                .header("content-length", sent.len())
                .body(sent.clone())
        })
        .await;
        let (client, digest) = (client(&registry.url()), Digest::sha256(expected));
        let length = Some(expected.len() as u64);
        for offset in [0, 3] {
            let blob = client.get_blob(&repository(), &digest, offset).await.unwrap();
            assert_eq!(blob.total_bytes, length);
            assert_eq!(bytes(blob).await.unwrap(), &expected[offset as usize..]);
        }
        let head = client.head_blob(&repository(), &digest).await.unwrap();
        assert_eq!(head.size_bytes, length);
    }
}

#[tokio::test]
async fn a_long_encoded_blob_is_passed_on_unchanged() {
    let layer = vec![7; 5 << 20];
    let sent = layer.clone();
    let registry = Server::start(move |_| reply(200).header("content-encoding", "gzip").body(sent.clone())).await;
    let digest = Digest::sha256(&layer);
    let blob = client(&registry.url())
        .get_blob(&repository(), &digest, 0)
        .await
        .unwrap();
    assert!(bytes(blob).await.unwrap() == layer);
}
