//! Tests blobs: framing, failures before and after the first byte, unknown lengths.

use std::io::ErrorKind;

use bytes::Bytes;
use oci::{Digest, ErrorCode};

use crate::memory::{MemoryRegistry, NAME, Step, blob_bytes, blob_path, nginx, script_path};
use crate::wire::{Wire, get, head, request};

fn bytes(text: &'static str) -> Step {
    Step::Bytes(Bytes::from_static(text.as_bytes()))
}

#[tokio::test]
async fn a_head_response_for_a_blob_has_its_length_and_digest() {
    let served = nginx().serve().await;
    let answer = head(served.server.address(), &blob_path()).await;
    assert_eq!((answer.status, answer.header("content-length")), (200, Some("3000")));
    assert_eq!(answer.header("content-type"), Some("application/octet-stream"));
    assert_eq!(
        answer.header("docker-content-digest"),
        Some(Digest::sha256(&blob_bytes()).as_str())
    );
}

#[tokio::test]
async fn a_blob_is_sent_completely() {
    let served = nginx().serve().await;
    let answer = get(served.server.address(), &blob_path()).await;
    assert_eq!((answer.status, answer.truncated), (200, false));
    assert_eq!(answer.header("accept-ranges"), Some("bytes"));
    assert_eq!(answer.body, blob_bytes());
}

#[tokio::test]
async fn an_empty_blob_is_sent() {
    let served = MemoryRegistry::default().blob("").serve().await;
    let answer = get(served.server.address(), &script_path(b"")).await;
    assert_eq!((answer.status, answer.header("content-length")), (200, Some("0")));
}

#[tokio::test]
async fn a_blob_of_unknown_length_is_chunked() {
    let steps = vec![bytes("ab"), bytes(""), bytes("cd")];
    let served = MemoryRegistry::default().script(b"x", None, steps).serve().await;
    let answer = get(served.server.address(), &script_path(b"x")).await;
    assert_eq!(
        (answer.status, answer.truncated, answer.body.as_slice()),
        (200, false, &b"abcd"[..])
    );
    assert_eq!(answer.header("transfer-encoding"), Some("chunked"));
    let answer = head(served.server.address(), &script_path(b"x")).await;
    assert_eq!((answer.status, answer.header("content-length")), (200, None));
}

#[tokio::test]
async fn a_truncated_blob_of_unknown_length_has_no_clean_end() {
    let steps = vec![bytes("ab"), Step::Fail(ErrorKind::InvalidData)];
    let served = MemoryRegistry::default().script(b"x", None, steps).serve().await;
    let answer = get(served.server.address(), &script_path(b"x")).await;
    assert_eq!((answer.status, answer.truncated), (200, true));
}

#[tokio::test]
async fn an_http_1_0_client_gets_no_blob_of_unknown_length() {
    let served = MemoryRegistry::default()
        .script(b"x", None, vec![bytes("ab")])
        .serve()
        .await;
    let mut wire = Wire::connect(served.server.address()).await;
    wire.send(format!("GET {} HTTP/1.0\r\n\r\n", script_path(b"x")).as_bytes())
        .await;
    let answer = wire.answer().await;
    assert_eq!((answer.status, answer.error()), (503, ErrorCode::Unavailable));
}

#[tokio::test]
async fn a_failure_before_the_first_byte_gets_its_own_status() {
    let cases = [
        (Step::Fail(ErrorKind::TimedOut), 504, ErrorCode::Unavailable),
        (Step::Fail(ErrorKind::NotFound), 404, ErrorCode::BlobUnknown),
        (Step::Fail(ErrorKind::ConnectionReset), 503, ErrorCode::Unavailable),
        (Step::Refuse, 403, ErrorCode::Denied),
    ];
    for (step, status, code) in cases {
        for size in [Some(10), None] {
            let steps = vec![bytes(""), step.clone()];
            let served = MemoryRegistry::default().script(b"x", size, steps).serve().await;
            let answer = get(served.server.address(), &script_path(b"x")).await;
            assert_eq!((answer.status, answer.error()), (status, code));
        }
    }
}

#[tokio::test]
async fn a_blob_without_any_byte_is_an_error_response() {
    let served = MemoryRegistry::default().script(b"x", Some(10), vec![]).serve().await;
    let answer = get(served.server.address(), &script_path(b"x")).await;
    assert_eq!((answer.status, answer.error()), (503, ErrorCode::Unavailable));
}

#[tokio::test]
async fn a_first_chunk_longer_than_the_blob_is_an_error_response() {
    let served = MemoryRegistry::default()
        .script(b"x", Some(1), vec![bytes("ab")])
        .serve()
        .await;
    assert_eq!(get(served.server.address(), &script_path(b"x")).await.status, 503);
}

#[tokio::test]
async fn a_body_that_fails_is_truncated_and_closes_its_connection() {
    let endings = [
        vec![bytes("abcde")],
        vec![bytes("abcde"), Step::Fail(ErrorKind::InvalidData)],
        vec![bytes("abcde"), bytes("too long to fit")],
    ];
    for steps in endings {
        let served = MemoryRegistry::default().script(b"x", Some(10), steps).serve().await;
        let mut wire = Wire::connect(served.server.address()).await;
        wire.request("GET", &script_path(b"x"), &[]).await;
        let answer = wire.answer().await;
        assert_eq!(
            (answer.status, answer.header("content-length"), answer.truncated),
            (200, Some("10"), true)
        );
        assert!(b"abcde".starts_with(&answer.body));
        assert!(wire.closed().await);
    }
}

#[tokio::test]
async fn a_blob_that_the_client_already_has_is_not_sent_again() {
    let served = nginx().serve().await;
    let same = format!("if-none-match: \"{}\"", Digest::sha256(&blob_bytes()));
    assert_eq!(
        request(served.server.address(), "GET", &blob_path(), &[&same])
            .await
            .status,
        304
    );
}

#[tokio::test]
async fn a_blob_larger_than_any_buffer_arrives_completely() {
    let chunk = Bytes::from(vec![7; 1 << 20]);
    let steps = vec![Step::Bytes(chunk); 24];
    let served = MemoryRegistry::default()
        .script(b"x", Some(24 << 20), steps)
        .serve()
        .await;
    let answer = get(served.server.address(), &script_path(b"x")).await;
    assert_eq!((answer.truncated, answer.body.len()), (false, 24 << 20));
    assert!(answer.body.iter().all(|byte| *byte == 7));
}

#[tokio::test]
async fn a_blob_digest_under_manifests_is_not_found() {
    let served = nginx().serve().await;
    let digest = Digest::sha256(&blob_bytes());
    assert_eq!(
        head(served.server.address(), &format!("/v2/{NAME}/manifests/{digest}"))
            .await
            .status,
        404
    );
}
