//! Lists of tags: from the source while it responds, from the cache otherwise.

use std::time::Duration;

use crate::support::{Node, SOON};
use futures::future::join_all;
use testkit::{FakeRegistry, Fault, On, Route, Stage, eventually, image};
use tokio::time::Instant;

const LIST: &str = "GET /v2/source.example/team/hello/tags/list";
/// The header of a stale response.
const STALE: &str = "warning: 110";

async fn source() -> FakeRegistry {
    let source = FakeRegistry::start().await;
    for (tag, seed) in [("1", 1), ("2", 2)] {
        source.push(&image("team/hello").tag(tag).random_layer(50_000, seed).build());
    }
    source
}

fn lists(answer: &str, tags: &str) -> bool {
    answer.starts_with("HTTP/1.1 200 ") && answer.ends_with(&format!("\"tags\":{tags}}}"))
}

fn is_stale(answer: &str) -> bool {
    answer.to_ascii_lowercase().contains(STALE)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_tags_are_listed_if_the_source_pages_by_token() {
    let source = FakeRegistry::builder().token_pages().start().await.unwrap();
    let image = image("team/hello").tag("0").random_layer(1000, 1).build();
    source.push(&image);
    let tags: Vec<String> = (0..7).map(|tag| tag.to_string()).collect();
    tags.iter().for_each(|tag| source.tag("team/hello", tag, image.root()));
    let node = Node::start(&source, "").await;
    let (mut listed, mut next) = (Vec::new(), Some(format!("{LIST}?n=3")));
    while let Some(page) = next {
        let answer = node.ask(&page).await;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let page: serde_json::Value = serde_json::from_str(body).unwrap();
        listed.extend(
            page["tags"]
                .as_array()
                .unwrap()
                .iter()
                .map(|tag| tag.as_str().unwrap().to_owned()),
        );
        let link = head.lines().find_map(|line| line.strip_prefix("link: <"));
        next = link.map(|link| format!("GET {}", link.split_once('>').unwrap().0));
    }
    assert_eq!(listed, tags);
}

#[tokio::test(flavor = "multi_thread")]
async fn source_without_referrers_is_distinguished_from_one_that_is_down() {
    let source = source().await;
    let node = Node::start(&source, "").await;
    node.cache(&image("team/hello").tag("2").random_layer(50_000, 2).build())
        .await;
    let subject = format!("sha256:{}", "0".repeat(64));
    let list = format!("GET /v2/source.example/team/hello/referrers/{subject}");
    let referrers = node.ask(&list).await;
    assert!(referrers.starts_with("HTTP/1.1 200 "), "{referrers}");
    for (status, expected, code) in [
        (404, "HTTP/1.1 404 ", "UNSUPPORTED"),
        (406, "HTTP/1.1 404 ", "UNSUPPORTED"),
        (500, "HTTP/1.1 503 ", "UNAVAILABLE"),
    ] {
        let failing = source.fault(On::everything(), Fault::Status(status));
        let answer = node.ask(&list).await;
        assert!(
            answer.starts_with(expected) && answer.contains(code),
            "{status}: {answer}"
        );
        let report = node.report("/status").await;
        assert_eq!(report["degraded"], serde_json::json!([]), "the node itself is well");
        let is_down = report["sources"][0]["registry"] == "source.example";
        assert_eq!(is_down, status == 500, "{status}");
        failing.lift();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_lists_share_one_request_to_the_source() {
    let source = source().await;
    let node = Node::start(&source, "").await;
    let slow = source.fault(
        On::route(Route::Tags),
        Fault::Pause(Stage::Headers, Duration::from_secs(5)),
    );
    for answer in join_all((0..8).map(|_| node.ask(LIST))).await {
        assert!(lists(&answer, r#"["1","2"]"#) && !is_stale(&answer), "{answer}");
    }
    assert_eq!(slow.hits(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_source_is_only_probed_for_its_tags() {
    let source = source().await;
    let node = Node::start(&source, "").await;
    let failing = source.fault(On::route(Route::Tags), Fault::Status(503));
    let cold = node.ask(LIST).await;
    assert!(cold.starts_with("HTTP/1.1 503 "), "nothing is cached: {cold}");
    failing.lift();
    node.cache(&image("team/hello").tag("2").random_layer(50_000, 2).build())
        .await;

    // The node reuses the source's answer about the tag for a second.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let failing = source.fault(On::everything(), Fault::Status(503));
    let first = node.ask(LIST).await;
    assert!(lists(&first, r#"["2"]"#) && is_stale(&first), "{first}");
    let before = failing.hits();
    let started = Instant::now();
    for _ in 0..20 {
        let next = node.ask(LIST).await;
        assert!(lists(&next, r#"["2"]"#) && is_stale(&next), "{next}");
    }
    // At most one probe per second, of the list and of a tag, with their retries.
    let probes = 9 * (started.elapsed().as_secs() as usize + 1);
    assert!(
        failing.hits() <= before + probes,
        "{} questions",
        failing.hits() - before
    );
    failing.lift();
    eventually(SOON, "the source's own list", || async {
        let answer = node.ask(LIST).await;
        (lists(&answer, r#"["1","2"]"#) && !is_stale(&answer)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_tags_are_listed_if_the_source_hangs() {
    let source = source().await;
    let node = Node::start(&source, "").await;
    node.cache(&image("team/hello").tag("2").random_layer(50_000, 2).build())
        .await;
    source.fault(On::everything(), Fault::Hang(Stage::Headers));
    let started = Instant::now();
    let answer = node.ask(LIST).await;
    assert!(lists(&answer, r#"["2"]"#) && is_stale(&answer), "{answer}");
    assert!(started.elapsed() < Duration::from_secs(15), "{:?}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn list_is_whole_or_an_error_while_the_source_is_up() {
    let source = source().await;
    let node = Node::start(&source, "").await;
    node.cache(&image("team/hello").tag("1").random_layer(50_000, 1).build())
        .await;

    let failing = source.fault(On::route(Route::Tags), Fault::Status(502));
    for page in ["", "?n=1&last=1", ""] {
        let answer = node.ask(&format!("{LIST}{page}")).await;
        assert!(answer.starts_with("HTTP/1.1 503 "), "{page}: {answer}");
    }
    failing.lift();

    let once = || On::route(Route::Tags).times(1);
    for (fault, query) in [
        (Fault::Status(405), "?n=10000"),
        (Fault::Pause(Stage::Headers, Duration::from_secs(11)), ""),
    ] {
        source.fault(once(), fault);
        let answer = node.ask(&format!("{LIST}{query}")).await;
        assert!(lists(&answer, r#"["1","2"]"#) && !is_stale(&answer), "{answer}");
    }

    let refusing = source.fault(On::route(Route::Tags), Fault::Status(404));
    let answer = node.ask(&format!("{LIST}?n=1&last=1")).await;
    assert!(answer.starts_with("HTTP/1.1 404 "), "{answer}");
    refusing.lift();

    source.remove("team/hello");
    eventually(SOON, "the cached tags", || async {
        let answer = node.ask(LIST).await;
        (lists(&answer, r#"["1"]"#) && is_stale(&answer)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn list_is_whole_after_the_pause_of_a_rate_limit() {
    let source = source().await;
    let node = Node::start(&source, "").await;
    let cached = image("team/hello").tag("1").random_layer(50_000, 1).build();
    node.cache(&cached).await;
    let limit = source.fault(
        On::everything(),
        Fault::StatusWith(429, vec![("retry-after", "1".to_owned())]),
    );
    eventually(SOON, "a refused check", || async {
        node.pull(&cached, "1").manifest().await.unwrap();
        (limit.hits() > 0).then_some(())
    })
    .await;
    limit.lift();
    tokio::time::sleep(Duration::from_millis(1500)).await;

    let answer = node.ask(LIST).await;

    assert!(lists(&answer, r#"["1","2"]"#) && !is_stale(&answer), "{answer}");
}
