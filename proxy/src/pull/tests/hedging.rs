//! Hedged requests: the source registry is queried as well if a healthy cache node is slow, and rarely in vain.

use proto::access::SourceAuthorization;
use tokio::time::Instant;

use super::*;
use crate::breakers::{HEDGE_DELAY, HEDGE_DELAY_SHORT};
use crate::pull::hedging::GRACE_AFTER_SOURCE;
use crate::pull::search::SHORT_SOURCE_TIMEOUT;

const S: Duration = Duration::from_secs(1);

fn thinks(time: Duration, body: &Bytes) -> Behaviour {
    let script = Script::new(body, Source::Upstream);
    Behaviour::Thinks(time, Box::new(Behaviour::Serves(script)))
}

/// Makes the cache nodes answer that they have no credentials.
fn answer_no_credentials(pull: &Pull<ScriptedBackends>) {
    let nothing = SourceAuthorization {
        authorization: None,
        seconds: 60,
        server: None,
    };
    *pull.backends.authorization.lock().unwrap() = Some(Ok(nothing));
}

fn n_asked(pull: &Pull<ScriptedBackends>, backend: Backend) -> usize {
    let requests = pull.backends.requests();
    requests.iter().filter(|(asked, _)| *asked == backend).count()
}

/// Pulls blobs of these lengths, and returns how long each took.
async fn times(pull: &Arc<Pull<ScriptedBackends>>, behave: impl Fn(&Bytes), lengths: &[usize]) -> Vec<Duration> {
    let mut times = Vec::new();
    for length in lengths {
        let body = content(*length);
        behave(&body);
        let started = Instant::now();
        assert_eq!(fetch_whole(pull, &body).await, (body, Ok(())));
        times.push(started.elapsed());
    }
    times
}

#[tokio::test(start_paused = true)]
async fn source_that_answers_only_this_node_costs_one_long_wait() {
    let pull = pull();
    let behave = |body: &Bytes| {
        pull.nodes_for(body)
            .iter()
            .for_each(|node| pull.backends.set(*node, Behaviour::Hangs));
        pull.serve(Backend::Upstream, Script::new(body, Source::Upstream));
    };
    let taken = times(&pull, behave, &[10, 11, 12]).await;
    assert_eq!(
        taken,
        [HEDGE_DELAY + GRACE_AFTER_SOURCE, HEDGE_DELAY_SHORT, HEDGE_DELAY_SHORT]
    );
}

/// containerd 2.3 gives up after 30 s.
#[tokio::test(start_paused = true)]
async fn waits_for_several_nodes_end_within_half_a_minute_together() {
    let pull = pull();
    let behave = |body: &Bytes| {
        for node in pull.nodes_for(body) {
            let gives_up = Behaviour::Thinks(14 * S, Box::new(Behaviour::Fails(Failure::Unavailable)));
            pull.backends.set(node, gives_up);
        }
        pull.serve(Backend::Upstream, Script::new(body, Source::Upstream));
    };
    assert_eq!(times(&pull, behave, &[10]).await, [HEDGE_DELAY + GRACE_AFTER_SOURCE]);
}

/// Otherwise every node would fetch the layer for itself.
#[tokio::test(start_paused = true)]
async fn cache_node_is_preferred_if_both_get_an_answer() {
    let pull = pull();
    let behave = |body: &Bytes| {
        pull.backends.set(pull.nodes_for(body)[0], thinks(61 * S, body));
        pull.backends.set(Backend::Upstream, thinks(60 * S - HEDGE_DELAY, body));
    };
    assert_eq!(times(&pull, behave, &[10]).await, [61 * S]);
}

#[tokio::test(start_paused = true)]
async fn slow_source_gets_no_more_requests_than_direct_pulls_would_send() {
    let pull = pull();
    let behave = |body: &Bytes| {
        let backends = pull.nodes_for(body).into_iter().chain([Backend::Upstream]);
        backends.for_each(|backend| pull.backends.set(backend, thinks(90 * S, body)));
    };
    assert_eq!(times(&pull, behave, &[10, 11, 12, 13]).await, [90 * S; 4]);
    assert_eq!(n_asked(&pull, Backend::Upstream), 4);
}

#[tokio::test(start_paused = true)]
async fn no_hedged_request_while_a_node_repeats_its_own_request() {
    let pull = pull();
    let behave = |body: &Bytes| {
        let nodes = pull.nodes_for(body);
        nodes
            .iter()
            .for_each(|node| pull.backends.set(*node, thinks(17 * S, body)));
        pull.serve(Backend::Upstream, Script::new(body, Source::Upstream));
    };
    times(&pull, behave, &[10, 11]).await;
    assert_eq!(n_asked(&pull, Backend::Upstream), 0);
}

#[tokio::test(start_paused = true)]
async fn failure_of_a_hedged_request_does_not_end_the_wait_for_the_node() {
    for failure in [
        Failure::NotFound,
        Failure::Denied,
        Failure::Unavailable,
        Failure::Unreachable,
    ] {
        let (pull, body) = (pull(), content(10));
        pull.backends.set(pull.nodes_for(&body)[0], thinks(60 * S, &body));
        pull.backends.set(Backend::Upstream, Behaviour::Fails(failure));
        let started = Instant::now();
        assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())), "{failure:?}");
        assert_eq!(started.elapsed(), 60 * S, "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn missing_image_is_refused_soon_if_the_source_answers_only_this_node() {
    let (pull, body) = (pull(), content(10));
    answer_no_credentials(&pull);
    for node in pull.nodes_for(&body) {
        pull.backends.set(node, Behaviour::Hangs);
    }
    pull.serve(Backend::Upstream, Script::new(&body, Source::Upstream));
    fetch_whole(&pull, &body).await.1.unwrap();
    pull.backends
        .set(Backend::Upstream, Behaviour::Fails(Failure::NotFound));
    let started = Instant::now();
    let got = fetch(&pull, &body, None, ClientFallback::None).await;
    assert_eq!(got, Err(Refusal::NotFound));
    assert_eq!(started.elapsed(), HEDGE_DELAY_SHORT + SHORT_SOURCE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn other_nodes_are_queried_after_one_dies_whatever_the_source_answers() {
    for failure in [Failure::NotFound, Failure::Denied, Failure::SourceTimedOut] {
        let (pull, body) = (pull(), content(10));
        let nodes = pull.nodes_for(&body);
        let dies = Behaviour::Thinks(HEDGE_DELAY + S, Box::new(Behaviour::Fails(Failure::Unreachable)));
        pull.backends.set(nodes[0], dies);
        pull.backends.set(Backend::Upstream, Behaviour::Fails(failure));
        pull.serve(nodes[1], Script::new(&body, Source::Local));
        assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())), "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn missing_image_is_refused_within_two_hedge_delays() {
    let (pull, body) = (pull(), content(10));
    answer_no_credentials(&pull);
    for node in pull.nodes_for(&body) {
        pull.backends.set(node, Behaviour::Hangs);
    }
    pull.backends
        .set(Backend::Upstream, Behaviour::Fails(Failure::NotFound));
    let started = Instant::now();
    let got = fetch(&pull, &body, None, ClientFallback::None).await;
    assert_eq!(got, Err(Refusal::NotFound));
    assert!(started.elapsed() <= 2 * HEDGE_DELAY + S, "{:?}", started.elapsed());
}

/// Some registries answer like this to clients that may not know whether a repository exists.
#[tokio::test(start_paused = true)]
async fn image_hidden_from_anonymous_clients_is_left_to_the_cache_node() {
    let (pull, body) = (pull(), content(10));
    pull.backends.set(pull.nodes_for(&body)[0], thinks(90 * S, &body));
    pull.backends
        .set(Backend::Upstream, Behaviour::Fails(Failure::NotFound));
    *pull.backends.authorization.lock().unwrap() = Some(Err(Failure::Unavailable));
    assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())));
}

#[tokio::test(start_paused = true)]
async fn hedged_request_continues_after_the_node_times_out() {
    let (pull, body) = (pull(), content(10));
    let gives_up = Behaviour::Thinks(HEDGE_DELAY + S, Box::new(Behaviour::Fails(Failure::SourceTimedOut)));
    pull.backends.set(pull.nodes_for(&body)[0], gives_up);
    pull.backends.set(Backend::Upstream, thinks(3 * S, &body));
    let started = Instant::now();
    assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())));
    assert_eq!(started.elapsed(), HEDGE_DELAY + 3 * S);
    assert_eq!(n_asked(&pull, Backend::Upstream), 1);
}

#[tokio::test(start_paused = true)]
async fn source_that_was_slow_before_still_gets_a_hedged_request() {
    let pull = pull();
    let slow = |body: &Bytes| {
        pull.backends.set(pull.nodes_for(body)[0], thinks(60 * S, body));
        pull.backends.set(Backend::Upstream, Behaviour::Hangs);
    };
    times(&pull, slow, &[10]).await;
    let silent = |body: &Bytes| {
        pull.backends.set(pull.nodes_for(body)[0], Behaviour::Hangs);
        pull.serve(Backend::Upstream, Script::new(body, Source::Upstream));
    };
    assert_eq!(times(&pull, silent, &[10]).await, [HEDGE_DELAY + GRACE_AFTER_SOURCE]);
}

#[tokio::test(start_paused = true)]
async fn node_that_is_back_before_its_next_probe_replaces_a_hanging_source() {
    let pull = pull();
    let body = content(100);
    let began = Instant::now();
    for node in pull.nodes_for(&body) {
        pull.breakers
            .failed(node, &repository().host, Failure::Unreachable, began);
    }
    pull.backends.set(Backend::Upstream, Behaviour::Hangs);
    pull.serve(Backend::Node(1), Script::new(&body, Source::Local));
    let fetched = tokio::time::timeout(Duration::from_secs(2), fetch_whole(&pull, &body)).await;
    assert_eq!(fetched, Ok((body, Ok(()))));
}
