//! Tests that lists of tags and referrers are complete, however a registry pages them.

use std::assert_matches;
use std::collections::BTreeSet;

use crate::support::{
    INDEX, MANIFEST, ReceivedRequest, Reply, Server, allow, client, config, manifest, reply, repository,
};
use oci::{Digest, Tag};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};
use upstream::{Credential, RegistryClient, UpstreamError};

const LIST: &str = "/v2/team/app/tags/list";
const N_TAGS: usize = 120;
/// Maximum number of entries on a page of the registry.
const PAGE: usize = 50;

/// How a registry names the page that starts at an offset.
#[derive(Clone, Copy, Debug)]
struct Style {
    parameter: &'static str,
    name: fn(usize) -> String,
    link: fn(&str) -> String,
}

fn relative(query: &str) -> String {
    format!("<{LIST}?{query}>; rel=\"next\"")
}

fn opaque(offset: usize) -> String {
    format!("{offset:0>300}/+==")
}

const BY_TAG: Style = Style {
    parameter: "last",
    name: |offset| all_tags()[offset - 1].clone(),
    link: relative,
};
const OPAQUE_LAST: Style = Style {
    parameter: "last",
    name: opaque,
    link: |query| format!("<{LIST}?n=50&{query}>; rel=next"),
};
const NEXT_PAGE: Style = Style {
    parameter: "next_page",
    name: opaque,
    link: |query| format!("<?{query}>; title=\"a, b\"; rel=\"next\""),
};
const NUMBER: Style = Style {
    parameter: "last",
    name: |offset| offset.to_string(),
    link: |query| format!("</v2/>; rel=\"first\", <list?{query}>; rel=\"last next\""),
};
const STYLES: [Style; 4] = [BY_TAG, OPAQUE_LAST, NEXT_PAGE, NUMBER];

/// Returns the tags in the order of their push, which is not alphabetical.
fn all_tags() -> Vec<String> {
    (0..N_TAGS).map(|n| format!("v{}.{n}", n * 7 % 10)).collect()
}

fn parameter(request: &ReceivedRequest, name: &str) -> Option<String> {
    let (_, query) = request.path.split_once('?')?;
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| *key == name)?;
    Some(percent_decode_str(value).decode_utf8().unwrap().into_owned())
}

/// Returns a page of the registry, which accepts only its own names for pages.
fn page(style: Style, request: &ReceivedRequest) -> Reply {
    let start = match parameter(request, style.parameter) {
        None => 0,
        Some(name) => match (1..N_TAGS).find(|offset| (style.name)(*offset) == name) {
            Some(offset) => offset,
            None => return reply(405).body(r#"{"errors":[{"code":"UNSUPPORTED","message":"invalid token"}]}"#),
        },
    };
    let n = parameter(request, "n").map_or(PAGE, |n| n.parse().unwrap()).min(PAGE);
    let end = (start + n).min(N_TAGS);
    let answer = reply(200).body(json!({ "tags": all_tags()[start..end] }).to_string());
    if end == N_TAGS {
        return answer;
    }
    let name = (style.name)(end);
    let name = utf8_percent_encode(&name, NON_ALPHANUMERIC);
    answer.header("link", (style.link)(&format!("{}={name}", style.parameter)))
}

/// Lists all tags, continuing after the last tag of each page.
async fn list_all(clients: &[RegistryClient], n: Option<u64>) -> Vec<String> {
    list_pages(clients, n).await.0
}

/// Requests the pages from these clients in turn, and also returns the number of pages.
async fn list_pages(clients: &[RegistryClient], n: Option<u64>) -> (Vec<String>, usize) {
    let (mut tags, mut last): (Vec<String>, Option<Tag>) = (Vec::new(), None);
    for (n_pages, client) in (1..=N_TAGS).zip(clients.iter().cycle()) {
        let page = client.list_tags(&repository(), n, last.as_ref()).await.unwrap();
        tags.extend(page.tags.iter().map(ToString::to_string));
        if !page.has_more {
            return (tags, n_pages);
        }
        last = page.tags.last().cloned();
    }
    panic!("no end after {} tags", tags.len());
}

#[tokio::test]
async fn every_tag_is_listed_once_however_the_registry_names_its_pages() {
    for style in STYLES {
        for n in [None, Some(17), Some(1000)] {
            let registry = Server::start(move |request| page(style, request)).await;
            let client = client(&registry.url());
            let (tags, n_pages) = list_pages(&[client], n).await;
            assert_eq!(tags, all_tags(), "{style:?} {n:?}");
            assert_eq!(
                registry.requests().len(),
                n_pages,
                "one request per page: {style:?} {n:?}"
            );
        }
    }
}

#[tokio::test]
async fn each_page_may_be_requested_by_another_client() {
    for style in STYLES {
        let registry = Server::start(move |request| page(style, request)).await;
        let clients: Vec<_> = (0..3).map(|_| client(&registry.url())).collect();
        assert_eq!(list_all(&clients, Some(20)).await, all_tags(), "{style:?}");
    }
}

#[tokio::test]
async fn a_page_is_found_again_after_its_link_has_expired() {
    let epoch = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(1));
    let now = std::sync::Arc::clone(&epoch);
    let registry = Server::start(move |request| {
        let epoch = now.load(std::sync::atomic::Ordering::SeqCst);
        let start = match parameter(request, "cursor") {
            None => 0,
            Some(cursor) => match cursor.split_once('-').unwrap() {
                (made, offset) if made == epoch.to_string() => offset.parse().unwrap(),
                _ => return reply(404),
            },
        };
        let tags = &all_tags()[start..start + 40];
        let answer = reply(200).body(json!({ "tags": tags }).to_string());
        match start + 40 {
            N_TAGS => answer,
            end => answer.header("link", relative(&format!("cursor={epoch}-{end}"))),
        }
    })
    .await;
    let client = client(&registry.url());
    let first = client.list_tags(&repository(), None, None).await.unwrap();
    epoch.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
    let second = client.list_tags(&repository(), None, first.tags.last()).await.unwrap();
    let second: Vec<_> = second.tags.iter().map(ToString::to_string).collect();
    assert_eq!(second, all_tags()[40..80]);
}

#[tokio::test]
async fn a_list_continues_after_a_deleted_tag() {
    let registry = Server::start(|request| page(OPAQUE_LAST, request)).await;
    let last = "v5".parse().unwrap();
    let rest = client(&registry.url())
        .list_tags(&repository(), None, Some(&last))
        .await
        .unwrap();
    let mut later: Vec<_> = all_tags().into_iter().filter(|tag| **tag > *"v5").collect();
    later.sort();
    let rest: Vec<_> = rest.tags.iter().map(ToString::to_string).collect();
    assert_eq!(rest, later);
}

#[tokio::test]
async fn pages_without_a_valid_tag_are_skipped() {
    let registry = Server::start(|request| match parameter(request, "at").as_deref() {
        None => reply(200).body(r#"{"tags":[]}"#).header("link", relative("at=1")),
        Some("1") => reply(200)
            .body(r#"{"tags":["no tag"]}"#)
            .header("link", relative("at=2")),
        Some("2") => reply(200).body(r#"{"tags":["a"]}"#).header("link", relative("at=3")),
        _ => reply(200).body(r#"{"tags":null}"#),
    })
    .await;
    let client = client(&registry.url());
    assert_eq!(list_all(std::slice::from_ref(&client), None).await, ["a"]);
    let none = client.list_tags(&repository(), Some(0), None).await.unwrap();
    assert!(none.tags.is_empty(), "as requested");
}

#[tokio::test]
async fn a_list_whose_links_form_a_cycle_ends() {
    let cyclic = Server::start(|request| match parameter(request, "at") {
        None => reply(200).body(r#"{"tags":["a"]}"#).header("link", relative("at=1")),
        _ => reply(200).body(r#"{"tags":["b"]}"#).header("link", relative("at=1")),
    })
    .await;
    assert_eq!(list_all(&[client(&cyclic.url())], None).await, ["a", "b"]);
    let ignoring = Server::start(|_| {
        reply(200)
            .body(r#"{"tags":["a","b"]}"#)
            .header("link", relative("last=b"))
    })
    .await;
    assert_eq!(list_all(&[client(&ignoring.url())], None).await, ["a", "b"]);
    let empty = Server::start(|request| {
        let turn = parameter(request, "at").map_or(0, |at| at.parse::<usize>().unwrap());
        reply(200)
            .body(r#"{"tags":[]}"#)
            .header("link", relative(&format!("at={}", (turn + 1) % 5)))
    })
    .await;
    assert!(list_all(&[client(&empty.url())], None).await.is_empty());
}

#[tokio::test]
async fn a_link_to_another_host_is_followed_without_credentials() {
    let other = Server::start(|_| reply(200).body(r#"{"tags":["b"]}"#)).await;
    let link = format!("<{}/elsewhere?x=1>; rel=next", other.url());
    let registry = Server::start(move |request| match request.header("authorization") {
        None => reply(401).header("www-authenticate", "Basic realm=\"r\""),
        Some(_) => reply(200).body(r#"{"tags":["a"]}"#).header("link", &link),
    })
    .await;
    let mut config = config(&registry.url());
    let credential = Credential::Basic {
        username: "robot".into(),
        password: "secret".into(),
    };
    config
        .credentials
        .add("source.example".parse().unwrap(), "", credential);
    let blocked = RegistryClient::of(config.clone());
    allow(&mut config, &other);
    assert_eq!(list_all(&[RegistryClient::of(config)], None).await, ["a", "b"]);
    assert!(
        other
            .requests()
            .iter()
            .all(|request| request.header("authorization").is_none())
    );
    assert_eq!(other.requests()[0].path, "/elsewhere?x=1");

    let first = blocked.list_tags(&repository(), None, None).await.unwrap();
    let error = blocked
        .list_tags(&repository(), None, first.tags.last())
        .await
        .unwrap_err();
    assert_matches!(
        error,
        UpstreamError::Refused { .. },
        "the host is not configured: {error}"
    );
}

const SUBJECT: &[u8] = b"an image";

fn referrer(n: usize, size: usize) -> Value {
    let digest = Digest::sha256(n.to_string().as_bytes());
    json!({ "mediaType": "application/x", "digest": digest, "size": 1, "annotations": { "note": "x".repeat(size) } })
}

/// Returns true if the registry reports that it filtered a page by the requested type.
type Filtered = fn(usize) -> bool;

/// Starts a registry with pages of two referrers. Every second page repeats the last referrer of the page before.
async fn referrers(n_pages: usize, size: usize, filtered: Filtered) -> Server {
    Server::start(move |request| {
        let turn = parameter(request, "cursor").map_or(0, |cursor| cursor.parse::<usize>().unwrap());
        let entries = [referrer(2 * turn - turn % 2, size), referrer(2 * turn + 1, size)];
        let index =
            json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries, "annotations": { "a": "b" } });
        let mut answer = reply(200).header("content-type", INDEX).body(index.to_string());
        if filtered(turn) {
            answer = answer.header("oci-filters-applied", "artifactType");
        }
        match turn + 1 {
            next if next == n_pages => answer,
            next => answer.header("link", format!("<?cursor={next}>; rel=\"next\"")),
        }
    })
    .await
}

async fn all_referrers(clients: &[RegistryClient]) -> (Vec<String>, usize) {
    let (mut digests, mut last, subject) = (Vec::new(), None, Digest::sha256(SUBJECT));
    for (n_answers, client) in (1..100).zip(clients.iter().cycle()) {
        let page = client.referrers(&repository(), &subject, None, last.as_ref()).await;
        let page = page.unwrap().unwrap();
        let index: Value = serde_json::from_slice(page.index.bytes()).unwrap();
        assert_eq!(index["annotations"]["a"], "b");
        let entries = index["manifests"].as_array().unwrap().iter();
        digests.extend(entries.map(|entry| entry["digest"].as_str().unwrap().to_owned()));
        match page.more_after {
            Some(more_after) => last = Some(more_after),
            None => return (digests, n_answers),
        }
    }
    panic!("no end after {} referrers", digests.len());
}

#[tokio::test]
async fn referrers_of_all_pages_are_joined() {
    let registry = referrers(5, 10, |_| false).await;
    let (digests, n_answers) = all_referrers(&[client(&registry.url())]).await;
    let unique: BTreeSet<_> = digests.iter().collect();
    assert_eq!((unique.len(), digests.len(), n_answers), (8, 8, 1));
}

#[tokio::test]
async fn referrers_beyond_the_size_of_a_manifest_need_several_requests() {
    let registry = referrers(12, 500_000, |_| false).await;
    for n_clients in [1, 2] {
        let clients: Vec<_> = (0..n_clients).map(|_| client(&registry.url())).collect();
        let (digests, n_answers) = all_referrers(&clients).await;
        let unique: BTreeSet<_> = digests.iter().collect();
        assert_eq!(unique.len(), 18, "with {n_clients} clients");
        assert!(n_answers > 2, "{n_answers}");
    }
}

#[tokio::test]
async fn referrers_count_as_filtered_only_if_every_page_is() {
    let subject = Digest::sha256(SUBJECT);
    let table: [(Filtered, _, _); 4] = [
        (|_| true, Some("a/b+c"), true),
        (|turn| turn == 0, Some("a/b+c"), false),
        (|_| false, Some("a/b+c"), false),
        (|_| true, None, false),
    ];
    for (filtered, artifact_type, expected) in table {
        let registry = referrers(3, 1, filtered).await;
        let page = client(&registry.url())
            .referrers(&repository(), &subject, artifact_type, None)
            .await;
        assert_eq!(page.unwrap().unwrap().filtered, expected);
        let sent = parameter(&registry.requests()[0], "artifactType");
        assert_eq!(sent.as_deref(), artifact_type);
    }
}

#[tokio::test]
async fn a_single_page_of_referrers_stays_unchanged() {
    let registry = Server::start(|_| manifest()).await;
    let subject = Digest::sha256(SUBJECT);
    let page = client(&registry.url())
        .referrers(&repository(), &subject, None, None)
        .await;
    assert_eq!(page.unwrap().unwrap().index.bytes(), MANIFEST);
}

#[tokio::test]
async fn a_missing_referrers_api_is_distinguished_from_a_failure() {
    let list = async |answer: fn() -> Reply| {
        let registry = Server::start(move |_| answer()).await;
        let subject = Digest::sha256(SUBJECT);
        client(&registry.url())
            .referrers(&repository(), &subject, None, None)
            .await
    };
    let unsupported: [fn() -> Reply; 7] = [
        || reply(404).body("404 page not found"),
        || reply(404).body(r#"{"errors":[{"code":"MANIFEST_UNKNOWN"}]}"#),
        || reply(400),
        || reply(405),
        || reply(406),
        || reply(501),
        || reply(200).header("content-type", "text/html").body("<html>"),
    ];
    for answer in unsupported {
        assert!(list(answer).await.unwrap().is_none());
    }
    let unknown = list(|| reply(404).body(r#"{"errors":[{"code":"NAME_UNKNOWN"}]}"#)).await;
    assert_matches!(unknown, Err(UpstreamError::NotFound { .. }));
    let failures: [fn() -> Reply; 4] = [
        || reply(500),
        || reply(503),
        || reply(403),
        || reply(200).header("content-type", INDEX).body("{").then_break(),
    ];
    for answer in failures {
        let error = list(answer).await.unwrap_err();
        assert!(!matches!(error, UpstreamError::NotFound { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_missing_page_of_referrers_is_an_error() {
    let registry = Server::start(|request| match parameter(request, "cursor") {
        None => manifest().header("link", "<?cursor=1>; rel=next"),
        Some(_) => reply(404),
    })
    .await;
    let subject = Digest::sha256(SUBJECT);
    let error = client(&registry.url())
        .referrers(&repository(), &subject, None, None)
        .await;
    assert_matches!(error, Err(UpstreamError::Protocol { .. }));
}
