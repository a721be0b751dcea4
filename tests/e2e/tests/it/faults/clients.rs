//! Tests real clients under faults. Each client pulls through the proxy and directly at the same time, so that both pulls
//! meet the same fault and the same load. The tests print the table of `docs/reference/clients.md`.

mod race;

use std::time::Duration;

use e2e::client::Client;

use race::{Failure, Outcome, Pair, Timing};

const CLIENTS: [Client; 7] = [
    Client::Containerd,
    Client::Containerd2,
    Client::Podman,
    Client::Skopeo,
    Client::Crane,
    Client::Oras,
    Client::Helm,
];

/// How much longer a pull may take through kuik than directly: the promised two seconds, and one for debug builds on a busy
/// machine. A pull that waits for two hung nodes exceeds it.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// How much later a hopeless pull may fail. Some clients repeat a request after a 503, but not after a refused connection.
const FAILURE_DELAY_MAX: Duration = Duration::from_secs(20);

#[test]
#[ignore = "long: 80 s, needs root, crane, oras and Helm"]
fn clients_do_as_well_as_directly_while_cache_nodes_fail() {
    assert_rows(&[
        (Failure::OneNodeDown, Timing::Cached),
        (Failure::OneNodeDown, Timing::New),
        (Failure::OneNodeHung, Timing::Cached),
        (Failure::OneNodeHung, Timing::New),
        (Failure::OneNodeHung, Timing::InLayer),
        (Failure::AllNodesDown, Timing::Cached),
        (Failure::AllNodesDown, Timing::InLayer),
        (Failure::AllNodesHung, Timing::Cached),
        (Failure::AllNodesHung, Timing::InLayer),
        (Failure::ReplicasCorrupt, Timing::Cached),
    ]);
}

#[test]
#[ignore = "long: 100 s, needs root, crane, oras and Helm"]
fn clients_do_as_well_as_directly_while_the_source_fails() {
    assert_rows(&[
        (Failure::SourceDown, Timing::Cached),
        (Failure::SourceDown, Timing::New),
        (Failure::SourceHung, Timing::Cached),
        (Failure::SourceHung, Timing::New),
        (Failure::SourceThrottles, Timing::Cached),
        (Failure::SourceThrottlesBriefly, Timing::New),
    ]);
}

#[test]
#[ignore = "long: 15 s, needs root, crane, oras and Helm"]
fn clients_do_as_well_as_directly_while_the_proxy_restarts() {
    assert_rows(&[
        (Failure::ProxyReplaced, Timing::InLayer),
        (Failure::ProxyKilled, Timing::InLayer),
    ]);
}

fn assert_rows(rows: &[(Failure, Timing)]) {
    println!("| | {} |", CLIENTS.map(|client| format!("{client:?}")).join(" | "));
    let mut violations = Vec::new();
    for &(failure, timing) in rows {
        let pairs = race::run(failure, timing, &CLIENTS);
        let cells: Vec<String> = pairs
            .iter()
            .map(|pair| format!("{} / {}", pair.kuik, pair.direct))
            .collect();
        println!("| {failure:?}, {timing:?} | {} |", cells.join(" | "));
        for pair in pairs.iter().filter(|pair| !is_acceptable(pair, failure, timing)) {
            let Pair { client, kuik, direct } = pair;
            let error = if let Outcome::Failed(_, error) = kuik {
                error
            } else {
                ""
            };
            violations.push(format!(
                "{failure:?}, {timing:?}, {client:?}: {kuik} s, but directly {direct} s {error}"
            ));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

fn is_acceptable(pair: &Pair, failure: Failure, timing: Timing) -> bool {
    match (&pair.kuik, &pair.direct) {
        (Outcome::Waits, _) => false,
        (Outcome::Pulled(kuik), Outcome::Pulled(direct)) => *kuik <= *direct + DELAY_MAX,
        (Outcome::Pulled(_), _) => true,
        // Nothing can save the connection to a killed proxy, so only the client can repeat its request.
        (Outcome::Failed(kuik, _), Outcome::Pulled(direct)) => failure == Failure::ProxyKilled && kuik <= direct,
        (Outcome::Failed(..), _) if timing == Timing::Cached => false,
        (Outcome::Failed(kuik, _), Outcome::Failed(direct, _)) => *kuik <= *direct + FAILURE_DELAY_MAX,
        (Outcome::Failed(..), Outcome::Waits) => true,
    }
}
