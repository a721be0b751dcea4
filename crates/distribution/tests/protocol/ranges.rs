//! Tests ranges, as clients use them to resume or to fetch parts.

use bytes::Bytes;
use oci::{Digest, ErrorCode};
use proptest::prelude::*;

use crate::memory::{MemoryRegistry, Step, blob_bytes, blob_path, nginx, script_path};
use crate::wire::{Answer, request};

async fn range(range: &str) -> Answer {
    let served = nginx().serve().await;
    request(
        served.server.address(),
        "GET",
        &blob_path(),
        &[&format!("range: {range}")],
    )
    .await
}

#[tokio::test]
async fn a_single_range_returns_that_part() {
    for (requested, start, end) in [
        ("bytes=1000-", 1000, 2999),
        ("bytes=0-", 0, 2999),
        ("bytes=0-0", 0, 0),
        ("bytes=2999-2999", 2999, 2999),
        ("bytes=10-99999", 10, 2999),
        ("bytes=-5", 2995, 2999),
        ("bytes=-99999", 0, 2999),
    ] {
        let answer = range(requested).await;
        assert_eq!((answer.status, answer.truncated), (206, false), "{requested}");
        assert_eq!(
            answer.header("content-range"),
            Some(format!("bytes {start}-{end}/3000").as_str())
        );
        assert_eq!(
            answer.header("content-length"),
            Some((end - start + 1).to_string().as_str())
        );
        assert_eq!(answer.body, blob_bytes()[start..=end]);
    }
}

#[tokio::test]
async fn several_ranges_return_a_part_each() {
    for (requested, expected) in [
        ("bytes=0-9,100-109", vec![(0, 9), (100, 109)]),
        ("bytes=10-19, 0-9,-5", vec![(10, 19), (0, 9), (2995, 2999)]),
        ("bytes=50-99,0-9,5-20,9000-", vec![(0, 20), (50, 99)]),
    ] {
        let answer = range(requested).await;
        assert_eq!((answer.status, answer.truncated), (206, false), "{requested}");
        let media_type = answer.header("content-type").unwrap();
        let boundary = media_type.strip_prefix("multipart/byteranges; boundary=").unwrap();
        let mut body = Vec::new();
        for (start, end) in expected {
            body.extend(format!("\r\n--{boundary}\r\nContent-Type: application/octet-stream\r\n").bytes());
            body.extend(format!("Content-Range: bytes {start}-{end}/3000\r\n\r\n").bytes());
            body.extend(&blob_bytes()[start..=end]);
        }
        body.extend(format!("\r\n--{boundary}--\r\n").bytes());
        assert_eq!(answer.body, body, "{requested}");
    }
}

#[tokio::test]
async fn ranges_that_overlap_send_no_byte_twice() {
    let answer = range("bytes=0-,0-,100-199").await;
    assert_eq!(answer.header("content-range"), Some("bytes 0-2999/3000"));
    assert_eq!(answer.body, blob_bytes());
}

#[tokio::test]
async fn too_many_ranges_return_the_complete_blob() {
    let header = |n_ranges| {
        let ranges: Vec<_> = (0..n_ranges).map(|at| format!("{at}-{at}")).collect();
        format!("bytes={}", ranges.join(","))
    };
    assert_eq!(range(&header(oci::RANGES_MAX)).await.status, 206);
    let answer = range(&header(oci::RANGES_MAX + 1)).await;
    assert_eq!((answer.status, answer.header("content-range")), (200, None));
    assert_eq!(answer.body, blob_bytes());
}

#[tokio::test]
async fn an_unsatisfiable_range_is_a_416_with_the_length() {
    for requested in [
        "bytes=3000-",
        "bytes=3000-4000",
        "bytes=3000-,4000-",
        "bytes=500-0",
        "bytes=-0",
        "bytes=x-y",
        "bytes=",
    ] {
        let answer = range(requested).await;
        assert_eq!(
            (answer.status, answer.error()),
            (416, ErrorCode::RangeInvalid),
            "{requested}"
        );
        assert_eq!(answer.header("content-range"), Some("bytes */3000"));
    }
}

#[tokio::test]
async fn any_range_of_an_empty_blob_is_unsatisfiable() {
    let served = MemoryRegistry::default().blob("").serve().await;
    let answer = request(served.server.address(), "GET", &script_path(b""), &["range: bytes=0-"]).await;
    assert_eq!(
        (answer.status, answer.header("content-range")),
        (416, Some("bytes */0"))
    );
}

#[tokio::test]
async fn a_range_of_another_unit_is_ignored() {
    assert_eq!(range("items=0-5").await.status, 200);
}

#[tokio::test]
async fn a_range_of_a_blob_of_unknown_length_returns_the_complete_blob() {
    let steps = vec![Step::Bytes(Bytes::from_static(b"abcd"))];
    let served = MemoryRegistry::default().script(b"x", None, steps).serve().await;
    let answer = request(served.server.address(), "GET", &script_path(b"x"), &["range: bytes=2-"]).await;
    assert_eq!((answer.status, answer.body.as_slice()), (200, &b"abcd"[..]));
}

#[tokio::test]
async fn head_ignores_ranges() {
    let served = nginx().serve().await;
    let answer = request(served.server.address(), "HEAD", &blob_path(), &["range: bytes=5-9"]).await;
    assert_eq!((answer.status, answer.header("content-length")), (200, Some("3000")));
}

#[tokio::test]
async fn if_range_decides_whether_the_range_applies() {
    let served = nginx().serve().await;
    let same = format!("if-range: \"{}\"", Digest::sha256(&blob_bytes()));
    let answer = request(
        served.server.address(),
        "GET",
        &blob_path(),
        &["range: bytes=5-9", &same],
    )
    .await;
    assert_eq!(answer.status, 206);
    let answer = request(
        served.server.address(),
        "GET",
        &blob_path(),
        &["range: bytes=5-9", "if-range: \"x\""],
    )
    .await;
    assert_eq!((answer.status, answer.body.len()), (200, 3000));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_part_always_has_the_requested_bytes(start in 0..4000_u64, length in 0..4000_u64, open: bool) {
        let end = if open { String::new() } else { (start + length).to_string() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let answer = runtime.block_on(range(&format!("bytes={start}-{end}")));
        if start >= 3000 {
            prop_assert_eq!(answer.status, 416);
        } else {
            let last = if open { 2999 } else { (start + length).min(2999) };
            prop_assert_eq!(answer.status, 206);
            prop_assert_eq!(&answer.body[..], &blob_bytes()[start as usize..=last as usize]);
        }
    }
}
