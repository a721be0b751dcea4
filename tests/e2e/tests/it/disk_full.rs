//! Tests full disks: of one node, and of all nodes.

use std::time::Duration;

use e2e::{Cluster, SourceRegistry, http, image, wait};

const HOST: &str = "registry.test";
const VOLUME_BYTES: u64 = 256 * 1024 * 1024;
/// Less than a twentieth of the volume: the node stores neither blobs nor new log entries.
const LEFT_BYTES: u64 = 8 * 1024 * 1024;
/// Less than an eightieth of the volume: the node deletes its ballast file.
const ALMOST_NOTHING: u64 = 2 * 1024 * 1024;
/// The minimum quota; less than the size of the big image.
const QUOTA_BYTES: u64 = 192 * 1024 * 1024;
/// Timeout for the metadata of an image. A pull proposes it again if it was not recorded, every ten seconds.
const RECORDED_WITHIN: Duration = Duration::from_secs(90);
/// Timeout for a node to notice a change of its free space, on a busy machine.
const SOON: Duration = Duration::from_secs(30);

fn is_degraded(cluster: &Cluster, node: usize, reason: &str) -> anyhow::Result<bool> {
    let reasons = cluster.node_status(node)?.degraded;
    Ok(reasons.iter().any(|found| found.contains(reason)))
}

fn wait_until_degraded(cluster: &Cluster, node: usize, reason: &str) {
    let degraded = wait::until(SOON, reason, || Ok(is_degraded(cluster, node, reason)?.then_some(())));
    degraded.unwrap();
}

fn assert_ready(cluster: &Cluster, node: usize) {
    let answer = http::get(&format!("{}/readyz", cluster.nodes()[node].admin)).unwrap();
    assert_eq!(answer.status, 200, "node {node} is not ready");
}

#[test]
#[ignore = "needs root"]
fn pulls_work_if_the_disk_of_one_node_is_full() {
    let mut source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder()
        .copies(3)
        .upstream(HOST, &source.url())
        .small_disk(1, VOLUME_BYTES)
        .start()
        .unwrap();
    cluster.fill_disk(1, LEFT_BYTES).unwrap();
    let names = ["library/big:1", "library/app:1", "library/app:2"];
    for name in names {
        let expected = image::digests(&source.url(), name).unwrap();
        let pulled = image::digests(cluster.proxy_url(), &format!("{HOST}/{name}")).unwrap();
        assert_eq!(pulled, expected, "{name}");
        cluster.wait_complete(&format!("{HOST}/{name}")).unwrap();
    }
    wait_until_degraded(&cluster, 1, "disk full");
    assert_ready(&cluster, 1);
    source.stop();
    for name in names {
        image::digests(cluster.proxy_url(), &format!("{HOST}/{name}")).unwrap();
    }
}

#[test]
#[ignore = "long: 40 s"]
fn nodes_stay_below_their_quota_and_report_images_that_are_too_large() {
    let source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder()
        .copies(3)
        .upstream(HOST, &source.url())
        .settings(&format!("[storage]\nquota_bytes = {QUOTA_BYTES}\n"))
        .start()
        .unwrap();
    let pulled = |name: &str| {
        let expected = image::digests(&source.url(), name).unwrap();
        assert_eq!(
            image::digests(cluster.proxy_url(), &format!("{HOST}/{name}")).unwrap(),
            expected
        );
    };
    pulled("library/app:1");
    cluster.wait_complete(&format!("{HOST}/library/app:1")).unwrap();
    let (_, bytes) = image::largest_blob(&source.url(), "library/big:1").unwrap();
    for node in 0..3 {
        let disk = cluster.node_status(node).unwrap().disk;
        assert!(disk.total_bytes == QUOTA_BYTES && disk.free_bytes < bytes, "{disk:?}");
    }
    for _ in 0..3 {
        pulled("library/big:1");
    }
    assert!((0..3).any(|node| is_degraded(&cluster, node, "disk too small").unwrap()));
    for node in 0..3 {
        assert_ready(&cluster, node);
        let taken = cluster.disk_usage(node);
        assert!(taken <= QUOTA_BYTES, "node {node} uses {taken} bytes");
    }
}

#[test]
#[ignore = "needs root"]
fn cluster_starts_on_a_disk_that_other_files_have_filled() {
    let source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder().nodes(1).upstream(HOST, &source.url());
    let mut cluster = cluster.shared_disk(3 * VOLUME_BYTES).start().unwrap();
    let cached = format!("{HOST}/library/app:1");
    let expected = image::digests(cluster.proxy_url(), &cached).unwrap();
    cluster.wait_complete(&cached).unwrap();
    wait::until(SOON, "the ballast file", || Ok(cluster.has_ballast(0).then_some(()))).unwrap();
    cluster.stop().unwrap();
    drop(source);
    let mut other = std::fs::File::create(cluster.data().join("other")).unwrap();
    cluster.fill_disk(0, ALMOST_NOTHING).unwrap();
    std::io::copy(&mut std::io::repeat(1), &mut other).unwrap_err();

    cluster.restart().unwrap();

    assert_eq!(image::digests(cluster.proxy_url(), &cached).unwrap(), expected);
}

#[test]
#[ignore = "needs root"]
fn full_cluster_serves_cached_images_and_recovers_when_space_is_freed() {
    let source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder()
        .copies(3)
        .upstream(HOST, &source.url())
        .shared_disk(3 * VOLUME_BYTES)
        .start()
        .unwrap();
    let (cached, new) = (format!("{HOST}/library/app:1"), format!("{HOST}/library/app:2"));
    let expected = |name: &str| image::digests(&source.url(), name).unwrap();
    let pull = |name: &str| image::digests(cluster.proxy_url(), name).unwrap();
    assert_eq!(pull(&cached), expected("library/app:1"));
    cluster.wait_complete(&cached).unwrap();
    wait::until(SOON, "the ballast files to be created", || {
        Ok((0..3).all(|node| cluster.has_ballast(node)).then_some(()))
    })
    .unwrap();

    cluster.fill_disk(0, 3 * LEFT_BYTES).unwrap();
    for node in 0..3 {
        wait_until_degraded(&cluster, node, "proposes no changes");
        assert_ready(&cluster, node);
        assert!(
            cluster.has_ballast(node),
            "the ballast is deleted only when the disk is fuller"
        );
    }
    assert_eq!(pull(&cached), expected("library/app:1"));
    assert_eq!(pull(&new), expected("library/app:2"), "streamed");
    assert!(!cluster.is_complete(&new).unwrap(), "recorded on a full disk");

    cluster.fill_disk(0, ALMOST_NOTHING).unwrap();
    wait::until(SOON, "a ballast file to be deleted", || {
        Ok((0..3).any(|node| !cluster.has_ballast(node)).then_some(()))
    })
    .unwrap();
    assert_eq!(pull(&cached), expected("library/app:1"));

    cluster.empty_disk(0).unwrap();
    wait::until(SOON, "the ballast files to be created again", || {
        Ok((0..3).all(|node| cluster.has_ballast(node)).then_some(()))
    })
    .unwrap();
    // The image that could not be recorded is recorded at the next pull.
    wait::until(RECORDED_WITHIN, "the new image to be complete", || {
        assert_eq!(pull(&new), expected("library/app:2"));
        Ok(cluster.is_complete(&new)?.then_some(()))
    })
    .unwrap();
}

/// Otherwise the other nodes of a drained cluster would wait for it until their deadline, and stop with all images.
#[test]
#[ignore = "long: 20 s, needs root"]
fn new_disk_is_ready_without_replicas_that_do_not_fit_if_two_other_nodes_have_them() {
    let mut source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder().copies(3).restart(true).upstream(HOST, &source.url());
    let mut cluster = cluster.with_copies().small_disk(1, 2 * VOLUME_BYTES).start().unwrap();
    let name = format!("{HOST}/library/big:1");
    image::digests(cluster.proxy_url(), &name).unwrap();
    cluster.wait_complete(&name).unwrap();
    cluster.wait_copies_made().unwrap();
    source.stop();
    let replace_disk = |cluster: &Cluster| cluster.disk(1)?.replace(QUOTA_BYTES);
    cluster.without(&[1], replace_disk).unwrap();
    assert_ready(&cluster, 1);
    assert!(cluster.node_status(1).unwrap().copies.missing > 0);
    image::digests(cluster.proxy_url(), &name).unwrap();
}
