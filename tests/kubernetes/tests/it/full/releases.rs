//! Tests an upgrade from an earlier release and its rollback.

use anyhow::{Context, Result};
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Cluster, Fixture, Installer, Kuik, NAMESPACE, RELEASE, wait};

use crate::full::disks::RECOVERED;
use crate::full::nodes::status_of;
use crate::full::{NO_VOLUMES, READY, VOLUMES, cached_image, disks, pods_of, traffic};

const FIRST_RELEASE: (&str, Installer) = ("0cdc728", Installer::Helm3);
const SECOND_RELEASE: &str = "8a36b19e";
const THIRD_RELEASE: &str = "d649f581";
pub(super) const FOURTH_RELEASE: &str = "62c49fe4";

/// Settings with which an upgrade only replaces cache nodes whose pods are deleted by hand.
const BY_HAND: [&str; 4] = [
    "--set",
    "registry.persistence.enabled=true",
    "--set",
    "registry.updateStrategy.type=OnDelete",
];

/// Installs a release with [`traffic::BUSY_NODES`]. If a proxy of 0.3.0 or earlier gets no CPU time for a second while it
/// hands over its port, it can reset connections.
fn install_for_traffic(fixture: &Fixture, release: (&str, Installer), values: &[&str]) -> Kuik {
    let values = [values, &traffic::BUSY_NODES].concat();
    fixture.must(Kuik::install_released(
        fixture.cluster(),
        fixture.image(),
        release,
        &values,
    ))
}

#[test]
#[ignore = "long: 570 s, needs the test cluster and earlier releases"]
fn no_pull_fails_during_an_upgrade_from_the_first_release_and_its_rollback() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let kuik = install_for_traffic(&fixture, FIRST_RELEASE, &BY_HAND);
    let tally = fixture.must(traffic::during(&fixture, "release", || {
        let cluster = fixture.cluster();
        kuik.upgrade(cluster, &BY_HAND, READY)?;
        restart_container(&fixture, 0).context("the old program with the new chart")?;
        replace_cache_nodes(cluster)?;
        kuik.rollback(cluster, READY)?;
        restart_container(&fixture, 0).context("the new program with the old chart")?;
        replace_cache_nodes(cluster)
    }));
    fixture.must(tally.check());
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 200 s, needs the test cluster and earlier releases"]
fn no_pull_fails_during_an_upgrade_from_the_third_release_with_the_source_down() {
    upgrade_with_the_source_down(THIRD_RELEASE);
}

#[test]
#[ignore = "long: 200 s, needs the test cluster and earlier releases"]
fn no_pull_fails_during_an_upgrade_from_the_fourth_release_with_the_source_down() {
    upgrade_with_the_source_down(FOURTH_RELEASE);
}

fn upgrade_with_the_source_down(commit: &str) {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let cluster = fixture.cluster();
    let values = [&VOLUMES[..], &traffic::BUSY_NODES].concat();
    let kuik = install_for_traffic(&fixture, (commit, Installer::Helm3), &VOLUMES);
    let tally = fixture.must(traffic::during(&fixture, &format!("from-{commit}"), || {
        fixture.infra().stop_sources()?;
        kuik.upgrade(cluster, &values, READY)
    }));
    fixture.must(tally.check());
    fixture.must(tally.check_speed());
    let status = fixture.must(cluster.kubectl_kuik(&["status", "--output=wide"]));
    assert_eq!(status.matches(env!("CARGO_PKG_VERSION")).count(), 3, "{status}");
    fixture.remove_kuik();
}

/// Helm 4 applies on the server, so fields that the controller has set can conflict with those of the other chart.
#[test]
#[ignore = "long: 400 s, needs the test cluster and earlier releases"]
fn helm_4_upgrades_the_second_release_and_rolls_it_back() {
    upgrade_and_roll_back_with_helm_4(SECOND_RELEASE);
}

#[test]
#[ignore = "long: 400 s, needs the test cluster and earlier releases"]
fn helm_4_upgrades_the_third_release_and_rolls_it_back() {
    upgrade_and_roll_back_with_helm_4(THIRD_RELEASE);
}

#[test]
#[ignore = "long: 400 s, needs the test cluster and earlier releases"]
fn helm_4_upgrades_the_fourth_release_and_rolls_it_back() {
    upgrade_and_roll_back_with_helm_4(FOURTH_RELEASE);
}

fn upgrade_and_roll_back_with_helm_4(commit: &str) {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let cluster = fixture.cluster();
    install_for_traffic(&fixture, (commit, Installer::Helm4), &VOLUMES);
    let images = [cached_image(&fixture, &format!("before-{commit}"))];
    let tally = fixture.must(traffic::during(&fixture, &format!("during-{commit}"), || {
        Installer::Helm4.install(cluster, fixture.image(), &VOLUMES)?;
        kubernetes_e2e::wait_ready(cluster, READY)?;
        cluster.helm4(&["rollback", RELEASE, "--namespace", NAMESPACE])?;
        kubernetes_e2e::wait_ready(cluster, READY)
    }));
    fixture.must(tally.check());
    fixture.must(disks::start_from_the_cache(&fixture, &images));
    fixture.remove_kuik();
}

/// No leader of the first release gives a vote to a new disk. So the quorum is lost with the second pod, and a new node
/// continues the cluster five minutes later.
#[test]
#[ignore = "long: 800 s, needs the test cluster and earlier releases"]
fn cache_nodes_without_volumes_are_upgraded_from_the_first_release() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let kuik = install_for_traffic(&fixture, FIRST_RELEASE, &NO_VOLUMES);
    let images = ["old-1", "old-2"].map(|name| cached_image(&fixture, name));
    let pod = &fixture.must(pods_of(fixture.cluster(), "registry"))[0];
    let before = fixture.must(status_of(&fixture, pod));
    let tally = fixture.must(traffic::during(&fixture, "emptied", || {
        let started = wait::now();
        kuik.upgrade(fixture.cluster(), &NO_VOLUMES, RECOVERED * 2)?;
        println!("upgraded after {:.0?}", started.elapsed());
        Ok(())
    }));
    let after = fixture.must(disks::wait_whole(&fixture, 3, READY));
    assert_eq!(before["cluster_id"], after.cluster_id);
    fixture.must(tally.check());
    fixture.must(disks::start_from_the_cache(&fixture, &images));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 250 s, needs the test cluster and earlier releases"]
fn cache_nodes_that_have_lost_a_vote_get_the_new_image_in_place_first() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let cluster = fixture.cluster();
    let installed = Kuik::install_released(cluster, fixture.image(), FIRST_RELEASE, &NO_VOLUMES);
    let kuik = fixture.must(installed);
    let image = cached_image(&fixture, "lost-vote");
    let names = || -> Result<Vec<String>> {
        let pods = pods_of(fixture.cluster(), "registry")?;
        pods.iter().map(|pod| name_of(pod).map(str::to_owned)).collect()
    };
    let names = fixture.must(names());
    fixture.must(cluster.kubectl(&["delete", "pod", &names[1], "--namespace", NAMESPACE]));
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));

    fixture.must(kuik.upgrade(cluster, &NO_VOLUMES, READY));
    let notes = fixture.must(cluster.helm(&["get", "notes", RELEASE, "--namespace", NAMESPACE]));
    assert!(notes.contains("replaces none of them"), "{notes}");
    for name in &names {
        fixture.must(replace_program(&fixture, name));
    }
    let forced = ["--set", "registry.updateStrategy.rollingUpdate.partition=0"];
    fixture.must(kuik.upgrade(cluster, &[NO_VOLUMES, forced].concat(), READY));
    fixture.must(disks::wait_whole(&fixture, 3, READY));
    fixture.must(disks::start_from_the_cache(&fixture, &[image]));
    fixture.remove_kuik();
}

/// Restarts the container of a cache node with the new image, as CHANGELOG.md says. Its emptyDir stays.
fn replace_program(fixture: &Fixture, pod: &str) -> Result<()> {
    let (cluster, image) = (fixture.cluster(), format!("registry={}", fixture.image()));
    let pod = ["pod", pod, "--namespace", NAMESPACE];
    cluster.kubectl(&[&["set", "image"], &pod[..], &[&image]].concat())?;
    cluster.wait_for(&pod, "restarted and ready", READY, |pod| {
        pod["status"]["containerStatuses"][0]["restartCount"] == 1 && kubernetes_e2e::pods::is_ready(pod)
    })?;
    Ok(())
}

/// Deletes the pods of the cache nodes one by one, and waits after each until all are ready.
fn replace_cache_nodes(cluster: &Cluster) -> Result<()> {
    for pod in pods_of(cluster, "registry")? {
        cluster.kubectl(&["delete", "pod", name_of(&pod)?, "--namespace", NAMESPACE])?;
        kubernetes_e2e::wait_ready(cluster, READY)?;
    }
    Ok(())
}

/// Terminates the container of a cache node but not its pod, and waits until it has restarted and is ready.
fn restart_container(fixture: &Fixture, ordinal: usize) -> Result<()> {
    let pod = &pods_of(fixture.cluster(), "registry")?[ordinal];
    let status = &pod["status"]["containerStatuses"][0];
    let id = status["containerID"].as_str().context("a container")?;
    let id = id.trim_start_matches("containerd://");
    let node = kubernetes_e2e::pods::node_of(pod)?;
    fixture.infra().end_container(node, id)?;
    let restarts = status["restartCount"].as_u64();
    let name = name_of(pod)?;
    let pod = ["pod", name, "--namespace", NAMESPACE];
    fixture.cluster().wait_for(&pod, "restarted and ready", READY, |pod| {
        pod["status"]["containerStatuses"][0]["restartCount"].as_u64() > restarts && kubernetes_e2e::pods::is_ready(pod)
    })?;
    Ok(())
}
