use super::*;

/// Pulls a blob whose first node redirects to its last node. Returns the ranks of the nodes that got a request.
async fn ranks_asked(last: impl FnOnce(Script) -> Behaviour) -> Vec<usize> {
    let pull = pull();
    let body = content(100);
    let nodes = pull.nodes_for(&body);
    let Backend::Node(other) = nodes[2] else {
        panic!("not a node")
    };
    let script = Script::new(&body, Source::Local);
    pull.backends.set(nodes[2], last(script.clone()));
    pull.serve(
        nodes[0],
        Script {
            redirects_to: Some(other),
            ..script
        },
    );
    let began = Instant::now();
    let fetched = fetch(&pull, &body, None, ClientFallback::NextHost).await;
    assert_eq!(fetched, Ok((body, Ok(()))));
    assert!(began.elapsed() < Duration::from_secs(2));
    let rank = |(backend, _)| nodes.iter().position(|node| *node == backend).unwrap();
    pull.backends.requests().into_iter().map(rank).collect()
}

#[tokio::test(start_paused = true)]
async fn blob_comes_from_the_node_of_a_redirect() {
    assert_eq!(ranks_asked(Behaviour::Serves).await, [0, 2]);
}

#[tokio::test(start_paused = true)]
async fn first_node_serves_after_any_failure_of_a_redirect() {
    let failures = [
        Failure::Unreachable,
        Failure::Denied,
        Failure::NotFound,
        Failure::SourceTimedOut,
    ];
    for behaviour in failures.map(Behaviour::Fails).into_iter().chain([Behaviour::Hangs]) {
        assert_eq!(ranks_asked(|_| behaviour).await, [0, 2, 0]);
    }
    let breaks = Some((50, Break::Error));
    assert_eq!(
        ranks_asked(|script| Behaviour::Serves(Script { breaks, ..script })).await,
        [0, 2, 0]
    );
}
