//! Manifests: which backends are queried, what a cache miss means, and that tags do not go back in time.

use distribution::{CacheIndex, Notes};
use oci::MediaType;
use tokio::time::sleep;

use super::*;

const BYTES: &[u8] = br#"{"schemaVersion":2}"#;

fn answer(index: Option<u64>) -> ManifestAnswer {
    let cache_index = index.map(|index| CacheIndex { epoch: 1, index });
    ManifestAnswer {
        media_type: MediaType::OCI_MANIFEST.parse().unwrap(),
        digest: Digest::sha256(BYTES),
        size: BYTES.len() as u64,
        bytes: Bytes::from_static(BYTES),
        notes: Notes {
            cache_index,
            ..Notes::from_source(Source::Local)
        },
    }
}

fn by_tag() -> ManifestRequest {
    let reference = ManifestReference::Tag("v1".parse().unwrap());
    ManifestRequest {
        client: ClientFallback::None.into(),
        repository: repository(),
        reference,
        head: false,
        continues_pull: false,
        cache_index: None,
    }
}

async fn get(pull: &Pull<ScriptedBackends>) -> Result<ManifestAnswer, Refusal> {
    pull.manifest(by_tag()).await
}

fn nodes(pull: &Pull<ScriptedBackends>) -> Vec<Backend> {
    pull.cache_nodes
        .ranked(b"quay.io/a/b:v1")
        .into_iter()
        .map(Backend::Node)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn source_registry_answers_if_all_cache_nodes_are_down() {
    let pull = pull();
    pull.backends.set(Backend::Upstream, Behaviour::Answers(answer(None)));
    assert_eq!(get(&pull).await.unwrap().bytes, BYTES);
}

/// Returns a proxy whose breakers are all open, and whose source registry answers after `delay`.
fn after_an_outage(delay: Duration) -> Arc<Pull<ScriptedBackends>> {
    let pull = pull();
    for node in nodes(&pull) {
        pull.breakers
            .failed(node, &repository().host, Failure::Unreachable, Instant::now());
    }
    let source = Behaviour::Thinks(delay, Behaviour::Answers(answer(None)).into());
    pull.backends.set(Backend::Upstream, source);
    pull
}

#[tokio::test(start_paused = true)]
async fn recovered_node_resolves_a_tag_before_its_breaker_closes() {
    let pull = after_an_outage(Duration::ZERO);
    let slower_than_source = Behaviour::Busy(Duration::from_millis(200), Behaviour::Answers(answer(Some(7))).into());
    pull.backends.set(nodes(&pull)[2], slower_than_source);
    assert_eq!(
        get(&pull).await.unwrap().notes.cache_index,
        answer(Some(7)).notes.cache_index
    );
    assert!(!pull.breakers.suspects_all_nodes());
}

#[tokio::test(start_paused = true)]
async fn silent_nodes_delay_only_a_tag_that_the_source_resolves_within_300_ms() {
    let by_digest = ManifestRequest {
        reference: ManifestReference::Digest(Digest::sha256(BYTES)),
        ..by_tag()
    };
    let silent = Behaviour::Busy(Duration::from_secs(60), Behaviour::Hangs.into());
    let refusing = Behaviour::Fails(Failure::Unreachable);
    for (request, node, source_ms, expected_ms) in [
        (by_tag(), &silent, 10, 300),
        (by_tag(), &silent, 400, 400),
        (by_tag(), &refusing, 10, 10),
        (by_digest, &silent, 10, 10),
    ] {
        let pull = after_an_outage(Duration::from_millis(source_ms));
        pull.backends.set(nodes(&pull)[0], node.clone());
        let started = Instant::now();
        pull.manifest(request).await.unwrap();
        assert_eq!(started.elapsed(), Duration::from_millis(expected_ms));
    }
}

#[tokio::test(start_paused = true)]
async fn cache_miss_counts_only_if_the_source_registry_confirms_it() {
    let pull = pull();
    pull.backends.set(nodes(&pull)[0], Behaviour::Fails(Failure::CacheMiss));
    pull.backends.set(Backend::Upstream, Behaviour::Answers(answer(None)));
    assert!(get(&pull).await.is_ok());
    pull.backends
        .set(Backend::Upstream, Behaviour::Fails(Failure::NotFound));
    assert_eq!(get(&pull).await.unwrap_err(), Refusal::NotFound);
}

#[tokio::test(start_paused = true)]
async fn outdated_answer_is_not_used() {
    let pull = pull();
    let nodes = nodes(&pull);
    pull.backends.set(nodes[0], Behaviour::Answers(answer(Some(7))));
    assert_eq!(get(&pull).await.unwrap().notes.cache_index.unwrap().index, 7);
    pull.backends.set(nodes[0], Behaviour::Answers(answer(Some(6))));
    pull.backends.set(nodes[1], Behaviour::Answers(answer(Some(8))));
    assert_eq!(get(&pull).await.unwrap().notes.cache_index.unwrap().index, 8);
}

#[tokio::test(start_paused = true)]
async fn outdated_answer_gets_a_warning_if_there_is_no_newer_one() {
    let pull = pull();
    let nodes = nodes(&pull);
    pull.backends.set(nodes[0], Behaviour::Answers(answer(Some(7))));
    get(&pull).await.unwrap();
    pull.backends.set(nodes[0], Behaviour::Answers(answer(Some(6))));
    let stale = get(&pull).await.unwrap();
    assert_eq!(stale.notes.warning, Some(Warning::Stale));
}

#[tokio::test(start_paused = true)]
async fn second_timeout_of_a_source_registry_is_short() {
    let pull = pull();
    pull.backends
        .set(nodes(&pull)[0], Behaviour::Fails(Failure::SourceTimedOut));
    pull.backends.set(Backend::Upstream, Behaviour::Hangs);
    let started = tokio::time::Instant::now();
    assert_eq!(get(&pull).await.unwrap_err(), Refusal::TimedOut);
    assert_eq!(started.elapsed(), search::SHORT_SOURCE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn failures_of_the_source_registry_keep_their_meaning() {
    for (failure, refusal) in [
        (Failure::Denied, Refusal::Denied),
        (Failure::Unavailable, Refusal::Unavailable),
        (Failure::SourceTimedOut, Refusal::TimedOut),
    ] {
        let pull = pull();
        pull.backends.set(Backend::Upstream, Behaviour::Fails(failure));
        assert_eq!(get(&pull).await.unwrap_err(), refusal, "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn missed_manifest_is_requested_in_the_background() {
    let pull = pull();
    pull.backends.set(Backend::Upstream, Behaviour::Answers(answer(None)));
    get(&pull).await.unwrap();
    let first = nodes(&pull)[0];
    let catching_up = async {
        sleep(Duration::from_secs(600)).await;
        let requests = pull.backends.requests().into_iter();
        assert_eq!(
            requests.filter(|(backend, _)| *backend == first).count(),
            1,
            "it is down"
        );
        pull.backends.set(first, Behaviour::Answers(answer(None)));
        pull.breakers.answered(first, &repository().host);
        sleep(Duration::from_secs(600)).await;
    };
    tokio::select! {
        _ = pull.run_missed_manifests() => {}
        () = catching_up => {}
    }
    let requests = pull.backends.requests().into_iter();
    assert_eq!(
        requests.filter(|(backend, _)| *backend == first).count(),
        3,
        "until it has cached it twice"
    );
}

#[tokio::test(start_paused = true)]
async fn failed_source_is_queried_directly_before_the_next_node() {
    let pull = pull();
    let nodes = nodes(&pull);
    pull.backends.set(nodes[0], Behaviour::Fails(Failure::SourceFailed));
    pull.backends
        .set(Backend::Upstream, Behaviour::Fails(Failure::Unavailable));
    pull.backends.set(nodes[1], Behaviour::Answers(answer(None)));
    assert!(get(&pull).await.is_ok(), "another node has a copy");
    let requests: Vec<_> = pull
        .backends
        .requests()
        .into_iter()
        .map(|(backend, _)| backend)
        .collect();
    assert_eq!(requests, [nodes[0], Backend::Upstream, nodes[1]]);
}
