//! Tests a disk error: all writes and fsyncs fail on the volume of one node, if possible the leader's.

use std::time::Duration;

use e2e::{Cluster, SourceRegistry, image, wait};

const HOST: &str = "registry.test";
const VOLUME_BYTES: u64 = 512 * 1024 * 1024;
/// Timeout of each step. A node that cannot open its databases restarts every ten seconds.
const SOON: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs root"]
fn node_with_a_disk_error_ends_and_restarts_after_the_repair() {
    let source = SourceRegistry::start().unwrap();
    let builder = Cluster::builder().copies(3).restart(true).upstream(HOST, &source.url());
    let builder = (1..3).fold(builder, |builder, node| builder.own_disk(node, VOLUME_BYTES));
    let mut cluster = builder.start().unwrap();
    let images = ["library/app:1", "library/app:2"].map(|name| {
        let expected = image::digests(&source.url(), name).unwrap();
        (format!("{HOST}/{name}"), expected)
    });
    let [(cached, expected), (cold, expected_cold)] = images;
    image::digests(cluster.proxy_url(), &cached).unwrap();
    cluster.wait_complete(&cached).unwrap();
    let failed = cluster.leader().unwrap().max(1);

    cluster.disk(failed).unwrap().fail().unwrap();
    assert_eq!(image::digests(cluster.proxy_url(), &cold).unwrap(), expected_cold);
    let ended = || {
        let log = cluster.log_tail();
        Ok((log.contains("fatal error, aborting") && log.contains("SIGABRT")).then_some(()))
    };
    wait::until(SOON, "the node with the failed disk to end", ended).unwrap();
    for (name, expected) in [(&cached, &expected), (&cold, &expected_cold)] {
        assert_eq!(image::digests(cluster.proxy_url(), name).unwrap(), *expected);
    }
    let one_leads = || Ok((cluster.leader().is_ok_and(|leader| leader != failed)).then_some(()));
    wait::until(SOON, "another node to become the leader", one_leads).unwrap();
    cluster.wait_complete(&cold).unwrap();

    wait::until(SOON, "the volume to be unused", || {
        Ok(cluster.disk(failed)?.repair().is_ok().then_some(()))
    })
    .unwrap();
    cluster.wait_restarted(failed).unwrap();
    cluster.wait_ready(failed).unwrap();
    let repaired_url = cluster.nodes()[failed].url.clone();
    for (name, expected) in [(&cached, &expected), (&cold, &expected_cold)] {
        assert_eq!(image::digests(&repaired_url, name).unwrap(), *expected);
    }
}
