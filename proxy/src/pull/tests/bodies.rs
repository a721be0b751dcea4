//! Bodies: if backends die, stall or send corrupt bytes, the client gets the right bytes or a visible end.

use proptest::prelude::*;
use tokio::time::Instant;

use super::*;
use crate::pull::search::SHORT_SOURCE_TIMEOUT;

#[tokio::test(start_paused = true)]
async fn client_does_not_notice_a_node_that_dies_during_a_body() {
    for how in [Break::Error, Break::End] {
        let (pull, body) = (pull(), content(100));
        let nodes = pull.nodes_for(&body);
        pull.serve(
            nodes[0],
            Script {
                breaks: Some((33, how)),
                ..Script::new(&body, Source::Local)
            },
        );
        pull.serve(nodes[1], Script::new(&body, Source::Local));
        assert_eq!(fetch_whole(&pull, &body).await, (body.clone(), Ok(())), "{how:?}");
        assert_eq!(
            pull.backends.requests(),
            [(nodes[0], Part::WHOLE), (nodes[1], from(33))],
            "{how:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn fill_continues_at_the_source_if_all_nodes_die() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    for node in &nodes {
        pull.serve(
            *node,
            Script {
                breaks: Some((0, Break::Error)),
                ..Script::new(&body, Source::Upstream)
            },
        );
    }
    pull.serve(
        nodes[0],
        Script {
            breaks: Some((55, Break::Error)),
            ..Script::new(&body, Source::Upstream)
        },
    );
    pull.serve(Backend::Upstream, Script::new(&body, Source::Upstream));
    assert_eq!(fetch_whole(&pull, &body).await, (body.clone(), Ok(())));
    assert_eq!(pull.backends.requests().last(), Some(&(Backend::Upstream, from(55))));
}

#[tokio::test(start_paused = true)]
async fn cached_body_that_continues_at_the_source_is_verified_from_the_start() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    pull.serve(
        nodes[0],
        Script {
            breaks: Some((55, Break::Error)),
            ..Script::new(&body, Source::Local)
        },
    );
    pull.serve(Backend::Upstream, Script::new(&body, Source::Upstream));
    assert_eq!(fetch_whole(&pull, &body).await, (body.clone(), Ok(())));
    assert_eq!(pull.backends.requests().last(), Some(&(Backend::Upstream, Part::WHOLE)));

    let lying = super::pull();
    lying.serve(
        nodes[0],
        Script {
            breaks: Some((55, Break::Error)),
            ..Script::new(&body, Source::Local)
        },
    );
    lying.serve(
        Backend::Upstream,
        Script {
            flips: Some(90),
            ..Script::new(&body, Source::Upstream)
        },
    );
    let (got, end) = fetch_whole(&lying, &body).await;
    assert!(end.is_err() && got.len() < body.len(), "{} bytes, {end:?}", got.len());
}

#[tokio::test(start_paused = true)]
async fn bytes_of_a_failed_fill_are_not_trusted() {
    for source in [Source::Peer, Source::Upstream] {
        let (pull, body) = (pull(), content(100));
        let nodes = pull.nodes_for(&body);
        let flawed = Script {
            flips: Some(5),
            checks: true,
            ..Script::new(&body, source)
        };
        pull.serve(nodes[0], flawed);
        pull.serve(nodes[1], Script::new(&body, Source::Local));
        let (got, end) = fetch_whole(&pull, &body).await;
        assert!(
            end.is_err() && got.len() < body.len(),
            "{source:?}: {} bytes",
            got.len()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn stored_copy_that_continues_as_a_fill_is_verified_from_the_start() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    let dying = Script {
        breaks: Some((55, Break::Error)),
        ..Script::new(&body, Source::Local)
    };
    pull.serve(nodes[0], dying);
    pull.serve(nodes[1], Script::new(&body, Source::Upstream));
    assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())));
    let requests = pull.backends.requests();
    assert_eq!(requests[1..], [(nodes[1], from(55)), (nodes[1], Part::WHOLE)]);
}

#[tokio::test(start_paused = true)]
async fn bytes_the_client_has_are_skipped_if_the_source_ignores_ranges() {
    for tells_size in [true, false] {
        let (pull, body) = (pull(), content(100));
        let script = Script {
            tells_size,
            ..Script::new(&body, Source::Upstream)
        };
        pull.serve(
            pull.nodes_for(&body)[0],
            Script {
                breaks: Some((47, Break::Error)),
                ..script.clone()
            },
        );
        pull.serve(
            Backend::Upstream,
            Script {
                ignores_ranges: true,
                ..script
            },
        );
        assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())), "{tells_size}");
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_body_from_the_source_never_ends_cleanly() {
    for tells_size in [true, false] {
        for flips in [0, 50, 99] {
            let (pull, body) = (pull(), content(100));
            let script = Script {
                flips: Some(flips),
                tells_size,
                ..Script::new(&body, Source::Upstream)
            };
            pull.serve(Backend::Upstream, script);
            let (got, end) = fetch_whole(&pull, &body).await;
            assert!(
                end.is_err() && got.len() < body.len(),
                "flip at {flips}: {} bytes, {end:?}",
                got.len()
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_body_over_a_link_without_tls_never_ends_cleanly() {
    let pull = pull_over(ScriptedBackends {
        plain: true,
        ..ScriptedBackends::default()
    });
    let body = content(100);
    let nodes = pull.nodes_for(&body);
    pull.serve(
        nodes[0],
        Script {
            flips: Some(5),
            ..Script::new(&body, Source::Local)
        },
    );
    pull.serve(nodes[1], Script::new(&body, Source::Local));
    let (got, end) = fetch_whole(&pull, &body).await;
    assert!(end.is_err() && got.len() < body.len());
}

#[tokio::test(start_paused = true)]
async fn small_corrupt_body_is_replaced_before_the_client_gets_it() {
    let (pull, body) = (pull(), content(8));
    let nodes = pull.nodes_for(&body);
    pull.serve(
        Backend::Upstream,
        Script {
            flips: Some(3),
            ..Script::new(&body, Source::Upstream)
        },
    );
    let (got, end) = fetch_whole(&pull, &body).await;
    assert!(got.is_empty() && end.is_err(), "no backend has a correct copy");
    pull.serve(nodes[2], Script::new(&body, Source::Local));
    assert_eq!(
        fetch_whole(&pull, &body).await,
        (body, Ok(())),
        "the last resort has it"
    );
}

#[tokio::test(start_paused = true)]
async fn empty_blobs_and_unknown_lengths_are_served() {
    for (length, tells_size) in [(0, true), (0, false), (1, false), (95, false)] {
        // The frames panic if they are polled after their end.
        let (pull, body) = (pull(), content(length));
        pull.serve(
            Backend::Upstream,
            Script {
                tells_size,
                ..Script::new(&body, Source::Upstream)
            },
        );
        assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())), "{length} {tells_size}");
    }
}

#[tokio::test(start_paused = true)]
async fn body_does_not_continue_at_a_backend_with_another_length() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    pull.serve(
        nodes[0],
        Script {
            breaks: Some((20, Break::Error)),
            ..Script::new(&body, Source::Local)
        },
    );
    pull.serve(nodes[1], Script::new(&content(90), Source::Local));
    pull.serve(nodes[2], Script::new(&body, Source::Local));
    assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())));
}

#[tokio::test(start_paused = true)]
async fn range_is_requested_and_resumed_as_a_range() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    pull.serve(
        nodes[0],
        Script {
            breaks: Some((15, Break::Error)),
            ..Script::new(&body, Source::Local)
        },
    );
    pull.serve(nodes[1], Script::new(&body, Source::Local));
    let got = fetch(&pull, &body, Some("bytes=40-79"), ClientFallback::None).await;
    assert_eq!(got, Ok((body.slice(40..80), Ok(()))));
    let part = |start| Part { start, end: Some(80) };
    assert_eq!(pull.backends.requests(), [(nodes[0], part(40)), (nodes[1], part(55))]);
}

#[tokio::test(start_paused = true)]
async fn ranges_work_with_backends_that_ignore_them() {
    for ignores_ranges in [true, false] {
        for (range, expected) in [
            ("bytes=90-", 90..100),
            ("bytes=-7", 93..100),
            ("bytes=0-", 0..100),
            ("bytes=5-5", 5..6),
        ] {
            let (pull, body) = (pull(), content(100));
            pull.serve(
                Backend::Upstream,
                Script {
                    ignores_ranges,
                    ..Script::new(&body, Source::Upstream)
                },
            );
            let got = fetch(&pull, &body, Some(range), ClientFallback::None).await;
            assert_eq!(got, Ok((body.slice(expected), Ok(()))), "{range} {ignores_ranges}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn range_of_a_blob_of_unknown_length_gets_the_complete_blob() {
    let (pull, body) = (pull(), content(100));
    let script = Script {
        tells_size: false,
        ..Script::new(&body, Source::Upstream)
    };
    pull.serve(Backend::Upstream, script);
    let got = fetch(&pull, &body, Some("bytes=0-9"), ClientFallback::None).await;
    assert_eq!(got, Ok((body, Ok(()))));
}

#[tokio::test(start_paused = true)]
async fn client_with_a_next_host_gets_an_error_after_its_limit() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    for node in &nodes {
        pull.backends.set(*node, Behaviour::Hangs);
    }
    let started = Instant::now();
    assert_eq!(
        fetch(&pull, &body, None, ClientFallback::NextHost).await,
        Err(Refusal::TimedOut)
    );
    assert_eq!(started.elapsed(), Duration::from_secs(3));

    let silent = Script {
        breaks: Some((0, Break::Hang)),
        ..Script::new(&body, Source::Upstream)
    };
    pull.serve(nodes[0], silent);
    let started = Instant::now();
    let got = fetch(&pull, &body, None, ClientFallback::NextHost).await;
    assert_eq!(
        got,
        Ok((Bytes::new(), Err(Refusal::TimedOut))),
        "headers are not yet an answer"
    );
    assert_eq!(started.elapsed(), Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn timeout_is_short_for_a_source_that_timed_out_for_a_node() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    pull.backends.set(nodes[0], Behaviour::Fails(Failure::SourceTimedOut));
    let headers_only = Script {
        breaks: Some((0, Break::Hang)),
        ..Script::new(&body, Source::Upstream)
    };
    pull.serve(Backend::Upstream, headers_only);
    let started = Instant::now();
    let got = fetch(&pull, &body, None, ClientFallback::None).await;
    assert_eq!(got, Err(Refusal::TimedOut), "headers are not yet an answer");
    assert_eq!(started.elapsed(), SHORT_SOURCE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn stalled_source_ends_the_pull_after_the_configured_timeout() {
    for seconds in [10, 30, 120] {
        let limit = Duration::from_secs(seconds);
        let mut pull = pull();
        Arc::get_mut(&mut pull).unwrap().source_timeouts.no_progress = limit;
        let body = content(100);
        // Each cache node reports that it has the blob, waits for the source until its timeout, and breaks off.
        let stops = Script {
            breaks: Some((33, Break::ErrorAfter(limit))),
            ..Script::new(&body, Source::Upstream)
        };
        for node in pull.nodes_for(&body) {
            pull.serve(node, stops.clone());
        }
        let silent = Script {
            breaks: Some((0, Break::Hang)),
            ..Script::new(&body, Source::Upstream)
        };
        pull.serve(Backend::Upstream, silent);
        let started = Instant::now();
        let (got, end) = fetch_whole(&pull, &body).await;
        assert_eq!((got.len(), end), (33, Err(Refusal::TimedOut)));
        assert_eq!(started.elapsed(), limit + SHORT_SOURCE_TIMEOUT);
    }
}

#[tokio::test(start_paused = true)]
async fn client_with_part_of_a_layer_does_not_wait_as_for_a_first_byte() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    let breaks_off = Script {
        breaks: Some((33, Break::Error)),
        ..Script::new(&body, Source::Upstream)
    };
    pull.serve(nodes[0], breaks_off);
    pull.backends.set(nodes[1], Behaviour::Hangs);
    let silent = Script {
        breaks: Some((0, Break::Hang)),
        ..Script::new(&body, Source::Upstream)
    };
    pull.serve(Backend::Upstream, silent);
    let started = Instant::now();
    let (got, end) = fetch_whole(&pull, &body).await;
    assert_eq!((got.len(), end), (33, Err(Refusal::TimedOut)));
    assert_eq!(started.elapsed(), Duration::from_secs(40) + SHORT_SOURCE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn dead_node_costs_one_timeout() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    pull.serve(nodes[1], Script::new(&body, Source::Local));
    for _ in 0..3 {
        assert_eq!(fetch_whole(&pull, &body).await, (body.clone(), Ok(())));
    }
    let n_requests_to_dead = pull
        .backends
        .requests()
        .iter()
        .filter(|(backend, _)| *backend == nodes[0])
        .count();
    assert_eq!(n_requests_to_dead, 1);
}

#[tokio::test(start_paused = true)]
async fn body_ends_if_its_backends_keep_breaking_off() {
    let (pull, body) = (pull(), content(10_000));
    for node in pull.nodes_for(&body) {
        pull.serve(
            node,
            Script {
                breaks: Some((10, Break::Error)),
                ..Script::new(&body, Source::Local)
            },
        );
    }
    let (got, end) = fetch_whole(&pull, &body).await;
    assert_eq!(end, Err(Refusal::Unavailable));
    assert!(
        body.starts_with(&got) && pull.backends.requests().len() < 100,
        "requests {}",
        pull.backends.requests().len()
    );
}

#[tokio::test(start_paused = true)]
async fn recovered_node_is_used_again_by_the_same_body() {
    let (pull, body) = (pull(), content(100));
    let nodes = pull.nodes_for(&body);
    for node in &nodes {
        pull.serve(
            *node,
            Script {
                breaks: Some((40, Break::Error)),
                ..Script::new(&body, Source::Local)
            },
        );
    }
    assert_eq!(fetch_whole(&pull, &body).await, (body, Ok(())));
    assert_eq!(pull.backends.requests().len(), 3);
}

fn break_strategy() -> impl Strategy<Value = Option<(usize, Break)>> {
    prop::option::of((0usize..120, prop::sample::select(vec![Break::Error, Break::End])))
}

fn script_strategy() -> impl Strategy<Value = (bool, bool, usize, Option<(usize, Break)>, Source)> {
    let source = prop::sample::select(vec![Source::Local, Source::Peer, Source::Upstream]);
    (any::<bool>(), any::<bool>(), 1usize..40, break_strategy(), source)
}

proptest! {
    #[test]
    fn no_body_ends_cleanly_unless_it_is_complete_and_correct(
        length in 0usize..120,
        plain: bool,
        scripts in prop::collection::vec(prop::option::of(script_strategy()), 4),
        flips in prop::collection::vec(prop::option::of(0usize..120), 4),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let pull = pull_over(ScriptedBackends { plain, ..ScriptedBackends::default() });
            let body = content(length);
            let backends: Vec<_> = pull.nodes_for(&body).into_iter().chain([Backend::Upstream]).collect();
            for ((backend, script), flip) in backends.iter().zip(&scripts).zip(&flips) {
                let Some((tells_size, ignores_ranges, frame_bytes, breaks, source)) = *script else { continue };
                let body = body.clone();
                let source = if *backend == Backend::Upstream { Source::Upstream } else { source };
                // A cache node behind an authenticated link verifies stored chunks before it sends them, and a fill
                // before it sends its last bytes.
                let checks = pull.backends.trusts(*backend);
                let flips = flip.filter(|at| *at < length && !(checks && source == Source::Local));
                // A trusted node frames its answers, so a clean end is never an early one.
                let tells_size = tells_size || breaks.is_some_and(|(_, how)| how == Break::End);
                pull.serve(*backend, Script { body, source, tells_size, ignores_ranges, frame_bytes, breaks, flips, checks, redirects_to: None });
            }
            match fetch(&pull, &body, None, ClientFallback::None).await {
                Ok((got, Ok(()))) => prop_assert_eq!(got, body),
                Ok((got, Err(_))) => prop_assert!(got.len() < length.max(1)),
                Err(_) => {}
            }
            Ok(())
        })?;
    }

    #[test]
    fn no_range_ends_cleanly_unless_it_is_complete_and_correct(
        (length, start, last) in (1usize..120).prop_flat_map(|n| (Just(n), 0..n, 0usize..120)),
        scripts in prop::collection::vec(prop::option::of(script_strategy()), 4),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (pull, body) = (pull(), content(length));
            let backends: Vec<_> = pull.nodes_for(&body).into_iter().chain([Backend::Upstream]).collect();
            for (backend, script) in backends.iter().zip(&scripts) {
                let Some((_, ignores_ranges, frame_bytes, breaks, source)) = *script else { continue };
                let script = Script { ignores_ranges, frame_bytes, breaks, ..Script::new(&body, source) };
                pull.serve(*backend, script);
            }
            let last = last.max(start);
            let range = format!("bytes={start}-{last}");
            let expected = body.slice(start..(last + 1).min(length));
            match fetch(&pull, &body, Some(&range), ClientFallback::None).await {
                Ok((got, Ok(()))) => prop_assert_eq!(got, expected),
                Ok((got, Err(_))) => prop_assert!(expected.starts_with(&got) && got.len() < expected.len()),
                Err(_) => {}
            }
            Ok(())
        })?;
    }
}

#[tokio::test(start_paused = true)]
async fn busy_nodes_are_used_after_the_loss_of_a_node_unless_the_source_answers_first() {
    let busy_for = Duration::from_millis(800);
    for source_hangs in [true, false] {
        let (pull, body) = (pull(), content(100));
        let serves = |source| Behaviour::Serves(Script::new(&body, source));
        for node in &pull.nodes_for(&body)[1..] {
            pull.backends
                .set(*node, Behaviour::Busy(busy_for, Box::new(serves(Source::Local))));
        }
        let (source, expected) = if source_hangs {
            (Behaviour::Hangs, 2 * busy_for)
        } else {
            (serves(Source::Upstream), node_client::CONNECT_TIMEOUT)
        };
        pull.backends.set(Backend::Upstream, source);
        let started = Instant::now();
        assert_eq!(fetch_whole(&pull, &body).await, (body.clone(), Ok(())));
        assert_eq!(started.elapsed(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_has_just_recovered_comes_before_the_source_if_the_other_nodes_are_lost() {
    let (pull, body) = (pull(), content(100));
    let recovered = pull.nodes_for(&body)[0];
    pull.breakers
        .failed(recovered, &repository().host, Failure::Unreachable, Instant::now());
    pull.serve(recovered, Script::new(&body, Source::Local));
    pull.serve(Backend::Upstream, Script::new(&body, Source::Upstream));
    assert_eq!(fetch_whole(&pull, &body).await, (body.clone(), Ok(())));
    assert_eq!(
        pull.backends.requests().last().map(|(backend, _)| *backend),
        Some(recovered)
    );
}

#[tokio::test(start_paused = true)]
async fn cached_blob_overtakes_downloads_that_are_ready() {
    let pull = pull();
    let body = content(100);
    let first = pull.nodes_for(&body)[0];
    pull.serve(first, Script::new(&body, Source::Upstream));
    let mut downloads = futures::future::join_all((0..20).map(|_| fetch_whole(&pull, &body)));
    assert!(futures::poll!(&mut downloads).is_pending());
    pull.serve(first, Script::new(&body, Source::Local));
    assert_eq!(fetch_whole(&pull, &body).now_or_never(), Some((body.clone(), Ok(()))));
    assert_eq!(downloads.await, vec![(body.clone(), Ok(())); 20]);
}
