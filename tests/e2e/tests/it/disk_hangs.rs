//! Tests a disk that hangs: all writes on the leader's volume block, without an error.

use std::time::Duration;

use e2e::{Cluster, SourceRegistry, http, image, wait};
use tokio::time::Instant;

const HOST: &str = "registry.test";
const VOLUME_BYTES: u64 = 512 * 1024 * 1024;
/// Timeout for a new leader, which takes two seconds on an idle machine.
const NEW_LEADER_WITHIN: Duration = Duration::from_secs(60);
/// Maximum duration of a pull. A fill waits for a write for five seconds, once.
const PULL_MAX: Duration = Duration::from_secs(60);

/// Waits until `node` reports another leader than `old`, and returns the leader's index.
fn new_leader(cluster: &Cluster, node: usize, old: usize) -> usize {
    let index = |id| cluster.nodes().iter().position(|node| node.id == id);
    let leader = wait::until(NEW_LEADER_WITHIN, "another leader", || {
        let leader = cluster.node_status(node)?.leader;
        Ok(leader.and_then(|id| index(Some(id))).filter(|leader| *leader != old))
    });
    leader.unwrap()
}

/// Returns the leader. If its disk cannot hang, lets another node become the leader first.
fn leader_that_can_hang(cluster: &Cluster) -> usize {
    let leader = cluster.leader().unwrap();
    if leader != 0 {
        return leader;
    }
    cluster.pause(0).unwrap();
    let leader = new_leader(cluster, 1, 0);
    cluster.resume(0).unwrap();
    leader
}

fn is_ready(cluster: &Cluster, node: usize) -> bool {
    http::get(&format!("{}/readyz", cluster.nodes()[node].admin)).is_ok_and(|answer| answer.status == 200)
}

#[test]
#[ignore = "needs root"]
fn pulls_work_and_another_node_becomes_leader_if_the_leaders_disk_hangs() {
    let source = SourceRegistry::start().unwrap();
    let builder = Cluster::builder().copies(3).upstream(HOST, &source.url());
    let cluster = (1..3).fold(builder, |builder, node| builder.own_disk(node, VOLUME_BYTES));
    let cluster = cluster.start().unwrap();
    let (cached, cold) = (format!("{HOST}/library/app:1"), format!("{HOST}/library/app:2"));
    let expected = [
        image::digests(&source.url(), "library/app:1"),
        image::digests(&source.url(), "library/app:2"),
    ];
    let [expected, expected_cold] = expected.map(Result::unwrap);
    image::digests(cluster.proxy_url(), &cached).unwrap();
    cluster.wait_complete(&cached).unwrap();
    let first = leader_that_can_hang(&cluster);

    cluster.disk(first).unwrap().freeze(true).unwrap();
    let started = Instant::now();
    assert_eq!(image::digests(cluster.proxy_url(), &cold).unwrap(), expected_cold);
    assert!(started.elapsed() < PULL_MAX, "a cold pull took {:?}", started.elapsed());
    let hung_url = &cluster.nodes()[first].url;
    assert_eq!(
        image::digests(hung_url, &cached).unwrap(),
        expected,
        "the hung node serves its cached images"
    );
    let second = new_leader(&cluster, (first + 1) % 3, first);
    let reported = wait::until(NEW_LEADER_WITHIN, "the hung node to report its disk", || {
        let reasons = cluster.node_status(first)?.degraded;
        let is_reported = reasons.iter().any(|reason| reason.contains("hangs")) && !is_ready(&cluster, first);
        Ok(is_reported.then_some(()))
    });
    cluster.disk(first).unwrap().freeze(false).unwrap();
    assert_ne!(second, first);
    reported.unwrap();

    cluster.wait_ready(first).unwrap();
    wait::until(PULL_MAX, "the new image to be complete", || {
        assert_eq!(image::digests(cluster.proxy_url(), &cold).unwrap(), expected_cold);
        Ok(cluster.is_complete(&cold)?.then_some(()))
    })
    .unwrap();
}
