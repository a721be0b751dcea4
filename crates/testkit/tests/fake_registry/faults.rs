//! Faults: at which byte they happen, and how the pull client reports them.

use std::assert_matches;
use std::io::ErrorKind;

use http::Method;
use testkit::{Fault, On, PullError, Stage, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::{DEADLINE, LAYER_BYTES, NAME, SHORT, body, head, pull, raw, start};

#[tokio::test]
async fn hang_before_the_headers_lasts_until_it_is_lifted() {
    let (registry, _, layer) = start().await;
    let fault = registry.fault(On::blob(&layer), Fault::Hang(Stage::Headers));
    let pulling = tokio::time::timeout(DEADLINE, async { pull(&registry).run().await });
    let lifting = async {
        eventually(DEADLINE, "the fault is hit", || async {
            (fault.hits() == 1).then_some(())
        })
        .await;
        tokio::time::sleep(SHORT).await;
        fault.lift();
    };
    let start = Instant::now();
    let (pulled, ()) = tokio::join!(pulling, lifting);
    pulled.unwrap().unwrap();
    assert!(start.elapsed() >= SHORT);
}

#[tokio::test]
async fn hang_in_the_body_starts_at_the_exact_byte() {
    let (registry, image, layer) = start().await;
    registry.fault(On::blob(&layer), Fault::Hang(Stage::Body { after_bytes: 100_001 }));
    let mut stream = TcpStream::connect(registry.address()).await.unwrap();
    let request = format!("GET /v2/{NAME}/blobs/{layer} HTTP/1.1\r\nhost: x\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while timeout(SHORT, stream.read_buf(&mut answer))
        .await
        .is_ok_and(|read| read.unwrap() > 0)
    {}
    assert_eq!(body(&answer), &image.blobs()[&layer][..100_001]);
    assert_eq!(registry.bytes_sent(&layer), 100_001);
    registry.lift_all();
    timeout(DEADLINE, async {
        while body(&answer).len() < LAYER_BYTES {
            stream.read_buf(&mut answer).await.unwrap();
        }
    })
    .await
    .expect("the rest in time");
    assert_eq!(body(&answer), image.blobs()[&layer]);
}

#[tokio::test]
async fn hang_at_the_first_byte_starts_after_the_headers() {
    let (registry, _, layer) = start().await;
    registry.fault(On::blob(&layer), Fault::Hang(Stage::FirstByte));
    let mut stream = TcpStream::connect(registry.address()).await.unwrap();
    let request = format!("GET /v2/{NAME}/blobs/{layer} HTTP/1.1\r\nhost: x\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while timeout(SHORT, stream.read_buf(&mut answer))
        .await
        .is_ok_and(|read| read.unwrap() > 0)
    {}
    assert!(head(&answer).starts_with("http/1.1 200"));
    assert!(body(&answer).is_empty());
}

#[tokio::test]
async fn pause_ends_without_being_lifted() {
    let (registry, _, layer) = start().await;
    let fault = registry.fault(On::blob(&layer), Fault::Pause(Stage::Body { after_bytes: 1 }, SHORT));
    let start = Instant::now();
    pull(&registry).run().await.unwrap();
    assert!(start.elapsed() >= SHORT);
    assert_eq!(fault.hits(), 1);
}

#[tokio::test]
async fn truncated_body_ends_at_the_exact_byte() {
    let (registry, image, layer) = start().await;
    registry.fault(On::blob(&layer).times(1), Fault::Truncate { after_bytes: 1000 });
    let answer = raw(registry.address(), "GET", &format!("/v2/{NAME}/blobs/{layer}"), "")
        .await
        .unwrap();
    assert!(head(&answer).contains(&format!("content-length: {LAYER_BYTES}\r\n")));
    assert_eq!(body(&answer), &image.blobs()[&layer][..1000]);
    pull(&registry).run().await.unwrap();
}

#[tokio::test]
async fn pull_fails_on_a_truncated_body() {
    let (registry, _, layer) = start().await;
    registry.fault(On::blob(&layer), Fault::Truncate { after_bytes: 1000 });
    assert_matches!(pull(&registry).run().await, Err(PullError::Broken { .. }));
}

#[tokio::test]
async fn pull_detects_a_flipped_byte_of_a_blob() {
    let (registry, image, layer) = start().await;
    registry.fault(On::blob(&layer), Fault::FlipByte { at: 70_000 });
    let answer = raw(registry.address(), "GET", &format!("/v2/{NAME}/blobs/{layer}"), "")
        .await
        .unwrap();
    let (sent, truth) = (body(&answer), &image.blobs()[&layer]);
    let wrong: Vec<usize> = (0..LAYER_BYTES).filter(|i| sent[*i] != truth[*i]).collect();
    assert_eq!(wrong, [70_000]);
    assert_matches!(pull(&registry).run().await, Err(PullError::Wrong { .. }));
}

#[tokio::test]
async fn pull_detects_a_flipped_byte_of_a_manifest() {
    let (registry, _, _) = start().await;
    registry.fault(On::manifests().method(Method::GET), Fault::FlipByte { at: 5 });
    assert_matches!(pull(&registry).run().await, Err(PullError::Wrong { .. }));
}

#[tokio::test]
async fn announced_length_can_be_too_short_or_too_long() {
    let (registry, _, layer) = start().await;
    for (delta, announced, sent) in [
        (-10, LAYER_BYTES - 10, LAYER_BYTES - 10),
        (10, LAYER_BYTES + 10, LAYER_BYTES),
    ] {
        let fault = registry.fault(On::blob(&layer), Fault::LieLength { delta });
        for (method, sent) in [("GET", sent), ("HEAD", 0)] {
            let answer = raw(registry.address(), method, &format!("/v2/{NAME}/blobs/{layer}"), "")
                .await
                .unwrap();
            assert!(
                head(&answer).contains(&format!("content-length: {announced}\r\n")),
                "{}",
                head(&answer)
            );
            assert_eq!(body(&answer).len(), sent);
        }
        assert!(pull(&registry).run().await.is_err());
        fault.lift();
    }
}

#[tokio::test]
async fn headers_can_be_omitted() {
    let (registry, _, layer) = start().await;
    registry.fault(On::blobs(), Fault::OmitHeaders(vec!["content-length"]));
    registry.fault(
        On::manifest("latest"),
        Fault::OmitHeaders(vec!["docker-content-digest"]),
    );
    let answer = raw(registry.address(), "GET", &format!("/v2/{NAME}/blobs/{layer}"), "")
        .await
        .unwrap();
    assert!(head(&answer).contains("transfer-encoding: chunked"));
    let answer = raw(registry.address(), "HEAD", &format!("/v2/{NAME}/manifests/latest"), "")
        .await
        .unwrap();
    assert!(!head(&answer).contains("docker-content-digest"));
}

#[tokio::test]
async fn registry_responds_with_any_status() {
    let (registry, _, _) = start().await;
    for status in [401, 403, 404, 408, 429, 500, 503] {
        let fault = registry.fault(On::manifest("latest"), Fault::Status(status));
        assert_eq!(pull(&registry).run().await.unwrap_err().status().unwrap(), status);
        fault.lift();
    }
    let headers = vec![("retry-after", "7".to_owned())];
    registry.fault(On::everything(), Fault::StatusWith(429, headers));
    let answer = raw(registry.address(), "GET", "/v2/", "").await.unwrap();
    assert!(head(&answer).starts_with("http/1.1 429") && head(&answer).contains("retry-after: 7\r\n"));
}

#[tokio::test]
async fn fault_can_be_limited_to_the_first_requests() {
    let (registry, _, _) = start().await;
    let fault = registry.fault(On::manifest("latest").times(2), Fault::Status(500));
    for _ in 0..2 {
        assert_eq!(pull(&registry).run().await.unwrap_err().status().unwrap(), 500);
    }
    pull(&registry).run().await.unwrap();
    assert_eq!(fault.hits(), 2);
}

#[tokio::test]
async fn connection_is_reset_at_each_stage() {
    let (registry, _, layer) = start().await;
    for stage in [Stage::Headers, Stage::FirstByte, Stage::Body { after_bytes: 1000 }] {
        let fault = registry.fault(On::blob(&layer), Fault::Reset(stage));
        let err = raw(registry.address(), "GET", &format!("/v2/{NAME}/blobs/{layer}"), "")
            .await
            .unwrap_err();
        assert_eq!(err.kind(), ErrorKind::ConnectionReset, "{stage:?}");
        fault.lift();
    }
    pull(&registry).run().await.unwrap();
}

#[tokio::test]
async fn new_connections_can_time_out() {
    let (registry, _, _) = start().await;
    let hang = registry.hang_connects().await;
    assert!(timeout(SHORT, TcpStream::connect(registry.address())).await.is_err());
    hang.lift();
    pull(&registry).run().await.unwrap();
}

#[tokio::test]
async fn rate_can_be_limited_for_one_response_and_for_all() {
    let (registry, _, layer) = start().await;
    let fault = registry.fault(
        On::blob(&layer),
        Fault::Rate {
            bytes_per_second: 1_000_000,
        },
    );
    let start = Instant::now();
    pull(&registry).blob(&layer).await.unwrap();
    assert!(
        start.elapsed() >= SHORT && start.elapsed() < 10 * SHORT,
        "{:?}",
        start.elapsed()
    );
    fault.lift();

    registry.limit_rate(Some(2_000_000));
    let start = Instant::now();
    let pull = pull(&registry);
    let (one, other) = tokio::join!(pull.blob(&layer), pull.blob(&layer));
    assert_eq!(one.unwrap(), other.unwrap());
    assert!(
        start.elapsed() >= SHORT && start.elapsed() < 10 * SHORT,
        "{:?}",
        start.elapsed()
    );
    registry.limit_rate(None);
}

#[tokio::test]
async fn fault_offsets_count_within_a_range() {
    let (registry, image, layer) = start().await;
    registry.fault(On::blob(&layer), Fault::Truncate { after_bytes: 10 });
    let target = format!("/v2/{NAME}/blobs/{layer}");
    let answer = raw(registry.address(), "GET", &target, "range: bytes=1000-\r\n")
        .await
        .unwrap();
    assert!(head(&answer).starts_with("http/1.1 206"));
    assert_eq!(body(&answer), &image.blobs()[&layer][1000..1010]);
}
