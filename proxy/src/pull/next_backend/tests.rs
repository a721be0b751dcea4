//! The next step for each state, and properties for every order of failures.

use proptest::prelude::*;

use super::*;

const FRESH: BackendState = BackendState::Untried { suspect: false };
const SUSPECT: BackendState = BackendState::Untried { suspect: true };
const DEAD: BackendState = BackendState::Failed(Failure::Unreachable);

fn state(nodes: &[BackendState], upstream: BackendState) -> SearchState {
    SearchState {
        nodes: nodes.to_vec(),
        upstream,
        next_host: false,
        elapsed: Duration::ZERO,
        limit: None,
    }
}

#[test]
fn backends_are_queried_in_order() {
    let table = [
        (state(&[FRESH, FRESH, FRESH], FRESH), Step::Node(0)),
        (state(&[DEAD, FRESH, FRESH], FRESH), Step::Node(1)),
        (state(&[SUSPECT, DEAD, FRESH], FRESH), Step::Node(2)),
        (state(&[SUSPECT, DEAD, DEAD], FRESH), Step::Upstream),
        (state(&[SUSPECT, DEAD, DEAD], DEAD), Step::Node(0)),
        (state(&[SUSPECT, DEAD, DEAD], SUSPECT), Step::Node(0)),
        (state(&[DEAD, DEAD, DEAD], SUSPECT), Step::Upstream),
        (state(&[], FRESH), Step::Upstream),
    ];
    for (state, step) in table {
        assert_eq!(next(&state), step, "{state:?}");
    }
}

#[test]
fn cache_miss_of_a_node_is_no_final_answer() {
    let missing = BackendState::Failed(Failure::CacheMiss);
    assert_eq!(
        next(&state(&[missing, FRESH], FRESH)),
        Step::Upstream,
        "the source registry knows, other nodes may not"
    );
    assert_eq!(next(&state(&[missing, FRESH], SUSPECT)), Step::Node(1));
    assert_eq!(
        next(&state(&[missing, FRESH], DEAD)),
        Step::Node(1),
        "another node may have a copy"
    );
    assert_eq!(
        next(&state(&[missing, missing], DEAD)),
        Step::Answer(Refusal::Unavailable)
    );
    let denied = BackendState::Failed(Failure::Denied);
    assert_eq!(
        next(&state(&[missing, missing], denied)),
        Step::Answer(Refusal::NotFound),
        "nodes have credentials"
    );
}

#[test]
fn failed_source_is_queried_directly_before_other_nodes() {
    let failed = BackendState::Failed(Failure::SourceFailed);
    assert_eq!(next(&state(&[failed, FRESH, FRESH], FRESH)), Step::Upstream);
    let of_source = [Failure::Denied, Failure::SourceTimedOut].map(BackendState::Failed);
    for upstream in [DEAD, SUSPECT].into_iter().chain(of_source) {
        let state = state(&[failed, FRESH, FRESH], upstream);
        assert_eq!(next(&state), Step::Node(1), "it may have a copy: {upstream:?}");
    }
    let absent = BackendState::Failed(Failure::NotFound);
    assert_eq!(next(&state(&[failed, FRESH], absent)), Step::Node(1));
    assert_eq!(next(&state(&[failed, DEAD], absent)), Step::Answer(Refusal::NotFound));
}

#[test]
fn not_found_from_the_source_registry_ends_the_search() {
    let absent = BackendState::Failed(Failure::NotFound);
    assert_eq!(
        next(&state(&[DEAD, absent, FRESH], FRESH)),
        Step::Answer(Refusal::NotFound)
    );
    assert_eq!(next(&state(&[DEAD, SUSPECT], absent)), Step::Answer(Refusal::NotFound));
}

#[test]
fn final_refusal_matches_the_last_failure() {
    let table = [
        (Failure::Denied, Refusal::Denied),
        (Failure::Unreachable, Refusal::Unavailable),
        (Failure::Unavailable, Refusal::Unavailable),
        (Failure::SourceFailed, Refusal::Unavailable),
        (Failure::Invalid, Refusal::Unavailable),
        (Failure::SourceTimedOut, Refusal::TimedOut),
    ];
    for (failure, refusal) in table {
        assert_eq!(
            next(&state(&[DEAD], BackendState::Failed(failure))),
            Step::Answer(refusal),
            "{failure:?}"
        );
    }
}

#[test]
fn nodes_decide_the_refusal_for_a_forbidden_host() {
    let table = [
        (vec![BackendState::Failed(Failure::Denied)], Refusal::Denied),
        (vec![BackendState::Failed(Failure::CacheMiss)], Refusal::NotFound),
        (vec![DEAD], Refusal::Unavailable),
        (vec![], Refusal::Denied),
    ];
    for (nodes, refusal) in table {
        let state = state(&nodes, BackendState::Failed(Failure::Forbidden));
        assert_eq!(next(&state), Step::Answer(refusal), "{nodes:?}");
    }
}

#[test]
fn refusal_of_one_node_counts_for_all_and_the_source_is_queried_once() {
    let denied = BackendState::Failed(Failure::Denied);
    assert_eq!(next(&state(&[denied, FRESH, SUSPECT], FRESH)), Step::Upstream);
    assert_eq!(next(&state(&[denied, FRESH], SUSPECT)), Step::Upstream);
    for upstream in [denied, DEAD, BackendState::Failed(Failure::SourceTimedOut)] {
        let state = state(&[DEAD, denied, FRESH], upstream);
        assert_eq!(next(&state), Step::Answer(Refusal::Denied), "{upstream:?}");
    }
}

#[test]
fn source_timeout_counts_for_all_nodes() {
    let silent = BackendState::Failed(Failure::SourceTimedOut);
    assert_eq!(next(&state(&[silent, FRESH, SUSPECT], FRESH)), Step::Upstream);
    assert_eq!(
        next(&state(&[silent, FRESH, SUSPECT], DEAD)),
        Step::Answer(Refusal::TimedOut)
    );
}

#[test]
fn client_with_a_next_host_gets_an_early_error() {
    let limit = Some(Duration::from_secs(3));
    let late = SearchState {
        elapsed: Duration::from_secs(3),
        limit,
        next_host: true,
        ..state(&[DEAD, FRESH], FRESH)
    };
    assert_eq!(next(&late), Step::Answer(Refusal::TimedOut));
    let known_down = SearchState {
        next_host: true,
        limit,
        ..state(&[DEAD], SUSPECT)
    };
    assert_eq!(next(&known_down), Step::Answer(Refusal::Unavailable));
}

fn failure() -> impl Strategy<Value = Failure> {
    prop::sample::select(vec![
        Failure::Unreachable,
        Failure::Unavailable,
        Failure::SourceFailed,
        Failure::SourceTimedOut,
        Failure::Outdated,
        Failure::CacheMiss,
        Failure::NotFound,
        Failure::Denied,
        Failure::Forbidden,
        Failure::Invalid,
    ])
}

proptest! {
    #[test]
    fn every_search_ends_and_respects_the_breakers(
        suspects in prop::collection::vec(any::<bool>(), 0..8),
        suspect_upstream: bool,
        next_host: bool,
        failures in prop::collection::vec(failure(), 9),
    ) {
        let nodes: Vec<_> = suspects.iter().map(|suspect| BackendState::Untried { suspect: *suspect }).collect();
        let mut state = state(&nodes, BackendState::Untried { suspect: suspect_upstream });
        state.next_host = next_host;
        for _ in 0..=nodes.len() + 1 {
            match next(&state) {
                Step::Node(position) => {
                    let BackendState::Untried { suspect } = state.nodes[position] else {
                        return Err(TestCaseError::fail("queried twice"));
                    };
                    prop_assert!(!suspect || !state.nodes.contains(&FRESH), "an open breaker before a closed one");
                    state.nodes[position] = BackendState::Failed(failures[position]);
                }
                Step::Upstream => {
                    prop_assert!(matches!(state.upstream, BackendState::Untried { .. }), "queried twice");
                    state.upstream = BackendState::Failed(failures[8]);
                }
                Step::Answer(refusal) => {
                    let queried_upstream = matches!(state.upstream, BackendState::Failed(_));
                    let is_not_found = state.any(Failure::NotFound);
                    prop_assert!(queried_upstream || is_not_found || (next_host && suspect_upstream));
                    prop_assert!(!is_not_found || refusal == Refusal::NotFound);
                    return Ok(());
                }
            }
        }
        Err(TestCaseError::fail("did not end"))?;
    }
}
