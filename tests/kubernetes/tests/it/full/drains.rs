//! Tests that drain every Kubernetes node in turn, as an upgrade of Kubernetes does.
//!
//! Helm and plain YAML create the same workloads and disruption budgets, so each installs one kind of storage.

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::node_of;
use kubernetes_e2e::{Fixture, Installer, NAMESPACE, wait};

use crate::full::{NO_VOLUMES, READY, VOLUMES, cached_image, disks, n_rounds, pods_of, traffic};

#[test]
#[ignore = "long: 200 s, needs the test cluster"]
fn all_nodes_are_drained_in_turn_and_the_cache_has_volumes() {
    drain_installed(Installer::Helm3, &VOLUMES);
}

#[test]
#[ignore = "long: 180 s, needs the test cluster"]
fn all_nodes_are_drained_in_turn_although_the_cache_has_no_volumes() {
    drain_installed(Installer::PlainYaml, &NO_VOLUMES);
}

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn cache_is_not_redundant_while_a_drain_has_left_two_cache_nodes_on_one_machine() {
    let mut fixture = Fixture::own_with_values(&NO_VOLUMES);
    let cluster = fixture.cluster();
    let status = || fixture.must(cluster.kubectl_kuik(&["status"]));
    fixture.must(disks::wait_redundant(cluster, "true"));
    let pods = fixture.must(pods_of(cluster, "registry"));
    let node = fixture.must(node_of(&pods[0]));
    let drain = [
        "drain",
        node,
        "--ignore-daemonsets",
        "--delete-emptydir-data",
        "--force",
    ];
    fixture.must(cluster.kubectl(&drain));
    fixture.must(disks::wait_whole(&fixture, 3, READY));
    fixture.must(cluster.kubectl(&["uncordon", node]));

    fixture.must(disks::wait_shared_machine(cluster));
    fixture.must(disks::wait_redundant(cluster, "false"));
    let text = status();
    println!("{text}");
    assert!(text.contains("cannot lose machine n"), "{text}");

    let command = text
        .lines()
        .filter(|line| line.contains("move one there"))
        .find_map(|line| line.split_once(": kubectl "))
        .expect("a command");
    fixture.must(cluster.kubectl(&command.1.split(' ').collect::<Vec<_>>()));
    fixture.must(disks::wait_whole(&fixture, 3, READY));
    fixture.must(disks::wait_redundant(cluster, "true"));
    assert!(status().contains(", and 1 may fail"), "{}", status());
    fixture.forget_kuik();
}

/// Installs kuik, drains all nodes, and checks that nothing was lost.
fn drain_installed(installer: Installer, values: &[&str]) {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(installer.install(fixture.cluster(), fixture.image(), values));
    fixture.must(kubernetes_e2e::wait_ready(fixture.cluster(), READY));
    let images = ["drained-1", "drained-2"].map(|name| cached_image(&fixture, name));
    fixture.must(fixture.infra().stop_sources());
    let ((), tally) = fixture.must(traffic::under_pulls(&fixture, &images[0], || drain_all(&fixture)));
    fixture.must(tally.check_pulls());
    fixture.must(disks::start_from_the_cache(&fixture, &images));
    if installer == Installer::PlainYaml {
        fixture.must(installer.uninstall(fixture.cluster(), fixture.image(), values));
        fixture.must(fixture.cluster().kubectl(&["delete", "namespace", NAMESPACE]));
    }
    fixture.remove_kuik();
}

/// Drains one node after the other and brings it back. After each, quorum and copies must be as before.
fn drain_all(fixture: &Fixture) -> Result<()> {
    let cluster = fixture.cluster();
    let before = disks::wait_whole(fixture, 3, READY)?;
    for round in 0..n_rounds() {
        for node in cluster.nodes()? {
            let started = wait::now();
            let drain = ["drain", &node, "--ignore-daemonsets", "--delete-emptydir-data"];
            cluster.kubectl(&[&drain[..], &["--force", "--timeout=100s"]].concat())?;
            let drained = started.elapsed();
            cluster.kubectl(&["uncordon", &node])?;
            let after = disks::wait_whole(fixture, 3, READY).with_context(|| format!("after the drain of {node}"))?;
            ensure!(after == before, "the quorum was lost: {before:?}, {after:?}");
            let whole = started.elapsed();
            println!("round {round}: {node} drained after {drained:.0?}, all copies after {whole:.0?}");
        }
    }
    Ok(())
}
