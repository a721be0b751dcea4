use super::*;
use crate::peers::{test_view as view, views_while_scaling};

/// For a blob that no node has.
const UNCACHED: AllowedSources = AllowedSources {
    copies: false,
    owner: true,
    ongoing_fetches: false,
    source_registry: true,
    sharing: Sharing::Shared,
};

/// The same on a node that restarted recently.
const AFTER_RESTART: AllowedSources = AllowedSources {
    ongoing_fetches: true,
    ..UNCACHED
};

fn digest() -> Digest {
    Digest::sha256(b"a blob")
}

fn attempts() -> Attempts {
    Attempts::new(FillLimits::default())
}

fn failure(received_bytes: u64, error: PullError) -> SourceFailure {
    SourceFailure {
        received_bytes,
        silent_for: Duration::ZERO,
        error,
    }
}

fn connection_reset() -> PullError {
    PullError::Unavailable {
        why: "connection reset".into(),
        after: None,
    }
}

#[tokio::test(start_paused = true)]
async fn the_owner_fetches_from_the_source_registry_and_the_others_from_the_owner() {
    let owner = view(0, 3).ranking(digest().as_str())[0];
    for own in 0..3 {
        let next = attempts().choose_next(&view(own, 3), &digest(), UNCACHED);
        let expected = if own == owner {
            FetchFrom::SourceRegistry
        } else {
            FetchFrom::Owner(owner)
        };
        assert_eq!(next, Some(expected), "node {own}");
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_disagree_about_the_members_never_wait_for_each_other() {
    let asked_by = |own| {
        let views = views_while_scaling(own, 3).into_iter();
        let owners = views.filter_map(|view| match attempts().choose_next(&view, &digest(), UNCACHED)? {
            FetchFrom::Owner(owner) => Some(owner),
            _ => None,
        });
        owners.collect::<BTreeSet<_>>()
    };
    let ranking = view(0, 3).ranking(digest().as_str());
    for (rank, own) in ranking.iter().enumerate() {
        assert_eq!(asked_by(*own), ranking[..rank].iter().copied().collect(), "node {own}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_node_in_the_ranking_replaces_an_owner_that_fails() {
    let ranking = view(0, 3).ranking(digest().as_str());
    let (second, third) = (ranking[1], ranking[2]);
    for (own, expected) in [(second, FetchFrom::SourceRegistry), (third, FetchFrom::Owner(second))] {
        let mut attempts = attempts();
        attempts.last = attempts.choose_next(&view(own, 3), &digest(), UNCACHED);
        assert!(attempts.record_failure(&failure(1000, connection_reset())));
        assert_eq!(
            attempts.choose_next(&view(own, 3), &digest(), UNCACHED),
            Some(expected),
            "node {own}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_of_the_source_registry_through_the_owner_is_final() {
    for error in [
        PullError::NotFound,
        PullError::Denied("401".into()),
        PullError::Timeout("no response".into()),
    ] {
        let mut attempts = attempts();
        attempts.last = Some(FetchFrom::Owner(1));
        let failure = failure(0, error.clone());
        assert!(!attempts.record_failure(&failure), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_nodes_are_tried_for_a_copy_before_the_source_registry() {
    let allowed = AllowedSources {
        copies: true,
        owner: false,
        ongoing_fetches: false,
        source_registry: true,
        sharing: Sharing::Shared,
    };
    let ranking = view(0, 3).ranking(digest().as_str());
    let own = ranking[0];
    let mut attempts = attempts();
    let mut order = Vec::new();
    while let Some(next) = attempts.choose_next(&view(own, 3), &digest(), allowed) {
        order.push(next);
        attempts.last = Some(next);
        let FetchFrom::Copy(peer) = next else { break };
        attempts.tried_peers.insert(peer);
        assert!(attempts.record_failure(&failure(0, PullError::NotFound)));
    }
    let expected = [
        FetchFrom::Copy(ranking[1]),
        FetchFrom::Copy(ranking[2]),
        FetchFrom::SourceRegistry,
    ];
    assert_eq!(order, expected);
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_restarted_first_looks_for_ongoing_fetches_of_other_nodes() {
    let ranking = view(0, 3).ranking(digest().as_str());
    let view = view(ranking[0], 3);
    let mut attempts = attempts();
    for peer in [ranking[1], ranking[2]] {
        let next = attempts.choose_next(&view, &digest(), AFTER_RESTART);
        assert_eq!(next, Some(FetchFrom::OngoingFetch(peer)));
        attempts.last = next;
        attempts.tried_peers.insert(peer);
        assert!(attempts.record_failure(&failure(0, PullError::NotFound)));
    }
    let next = attempts.choose_next(&view, &digest(), AFTER_RESTART);
    assert_eq!(next, Some(FetchFrom::SourceRegistry));
}

#[tokio::test(start_paused = true)]
async fn the_search_for_ongoing_fetches_ends_at_the_first_timeout() {
    let ranking = view(0, 3).ranking(digest().as_str());
    let view = view(ranking[0], 3);
    let mut attempts = attempts();
    attempts.last = attempts.choose_next(&view, &digest(), AFTER_RESTART);
    attempts.tried_peers.insert(ranking[1]);
    let timeout = PullError::Timeout("no response".into());
    assert!(attempts.record_failure(&failure(0, timeout)));
    let next = attempts.choose_next(&view, &digest(), AFTER_RESTART);
    assert_eq!(next, Some(FetchFrom::SourceRegistry));
}

#[tokio::test(start_paused = true)]
async fn ongoing_fetches_are_not_used_without_a_proof_that_the_repository_has_the_blob() {
    let unproven = AllowedSources {
        ongoing_fetches: false,
        ..AFTER_RESTART
    };
    let owner = view(view(0, 3).ranking(digest().as_str())[0], 3);
    let next = attempts().choose_next(&owner, &digest(), unproven);
    assert_eq!(next, Some(FetchFrom::SourceRegistry));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_replaces_a_dead_owner_does_not_wait_for_other_nodes() {
    let ranking = view(0, 3).ranking(digest().as_str());
    let view = view(ranking[1], 3);
    let mut attempts = attempts();
    attempts.last = attempts.choose_next(&view, &digest(), AFTER_RESTART);
    assert_eq!(attempts.last, Some(FetchFrom::Owner(ranking[0])));
    assert!(attempts.record_failure(&failure(1000, connection_reset())));
    let next = attempts.choose_next(&view, &digest(), AFTER_RESTART);
    assert_eq!(next, Some(FetchFrom::SourceRegistry));
}

#[tokio::test(start_paused = true)]
async fn a_failing_source_registry_is_retried_while_it_sends_new_bytes() {
    let mut attempts = attempts();
    attempts.last = Some(FetchFrom::SourceRegistry);
    for n in 1..10 {
        assert!(attempts.record_failure(&failure(n * 1000, connection_reset())));
    }
    let without_new_bytes = failure(9000, connection_reset());
    let retries = (0..).take_while(|_| attempts.record_failure(&without_new_bytes));
    assert_eq!(retries.count() as u32, REGISTRY_FAILURES_MAX - 2);
}

#[tokio::test(start_paused = true)]
async fn no_other_node_is_tried_after_one_has_used_up_the_timeout_for_source_registries() {
    let limits = FillLimits::default();
    let almost = |limit: Duration| limit - Duration::from_secs(1);
    // This holds even after new bytes: the owner waited that long for the source registry, and so would the next node.
    for (received_bytes, silent_for, tries_another) in [
        (1000, almost(limits.no_progress), false),
        (1000, limits.no_progress / 2, true),
        (0, almost(limits.first_byte), false),
        (0, limits.no_progress * 2, true),
    ] {
        let mut attempts = attempts();
        attempts.last = Some(FetchFrom::Owner(1));
        let failure = SourceFailure {
            silent_for,
            ..failure(received_bytes, connection_reset())
        };
        assert_eq!(
            attempts.record_failure(&failure),
            tries_another,
            "{received_bytes} {silent_for:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_owner_reads_the_object_store_and_before_the_source_registry() {
    let ranking = view(0, 3).ranking(digest().as_str());
    let mut attempts = Attempts {
        is_store_next: true,
        ..attempts()
    };
    let next = |attempts: &Attempts, own| attempts.choose_next(&view(own, 3), &digest(), UNCACHED);
    assert_eq!(next(&attempts, ranking[1]), Some(FetchFrom::Owner(ranking[0])));
    assert_eq!(next(&attempts, ranking[0]), Some(FetchFrom::Store));
    attempts.last = Some(FetchFrom::Store);
    assert!(attempts.record_failure(&failure(0, connection_reset())));
}

#[test]
fn restarted_owner_continues_a_download_only_at_the_node_that_has_taken_it_over() {
    let fill = |source, done_bytes| FillStatus {
        digest: Digest::sha256(b"layer"),
        done_bytes,
        ahead_bytes: 0,
        total_bytes: None,
        repository: None,
        source: Some(source),
        running_for: Duration::ZERO,
        n_readers: 1,
        has_client: false,
        is_storing: true,
    };
    assert!(may_relay(&fill(SourceName::Registry, 0), false));
    assert!(!may_relay(&fill(SourceName::Node(0), 1000), false));
    // The replicas of a cached blob are verified.
    assert!(may_relay(&fill(SourceName::Node(0), 1000), true));
    assert!(!may_relay(&fill(SourceName::Node(0), 0), true));
}
