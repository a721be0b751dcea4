//! Tests of other ways to install kuik: with Helm 4, from plain YAML, and with certificates of cert-manager.

use anyhow::{Result, ensure};
use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Cluster, Fixture, Installer, NAMESPACE, Pod, Source};

use crate::full::issuer::Issuer;
use crate::full::{CACHED, READY, RUNNING, VOLUMES, cached_image, disks};

#[test]
#[ignore = "long: 220 s, needs the test cluster"]
fn helm_3_and_helm_4_install_test_and_uninstall_the_chart() {
    let mut fixture = Fixture::bare_own();
    for (installer, name) in [(Installer::Helm3, "helm-3"), (Installer::Helm4, "helm-4")] {
        fixture.remove_kuik();
        fixture.must(installer.install(fixture.cluster(), fixture.image(), &[]));
        fixture.must(kubernetes_e2e::wait_ready(fixture.cluster(), READY));
        fixture.must(installer.test(fixture.cluster()));
        fixture.must(caches(&fixture, name));
        fixture.must(installer.uninstall(fixture.cluster(), fixture.image(), &[]));
        fixture.must(rewrites_nothing(&fixture, name));
    }
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 100 s, needs the test cluster"]
fn plain_yaml_installs_and_uninstalls_the_chart() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(Installer::PlainYaml.install(fixture.cluster(), fixture.image(), &[]));
    fixture.must(kubernetes_e2e::wait_ready(fixture.cluster(), READY));
    fixture.must(caches(&fixture, "plain-yaml"));
    fixture.must(Installer::PlainYaml.uninstall(fixture.cluster(), fixture.image(), &[]));
    fixture.must(rewrites_nothing(&fixture, "plain-yaml"));
    fixture.must(fixture.cluster().kubectl(&["delete", "namespace", NAMESPACE]));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 310 s, needs the test cluster"]
fn cache_continues_on_its_volumes_when_it_is_installed_again_with_fewer_nodes() {
    let five = [VOLUMES.as_slice(), &["--set", "registry.replicas=5"]].concat();
    let mut fixture = Fixture::own_with_values(&five);
    let images = ["again-1", "again-2", "again-3"].map(|name| cached_image(&fixture, name));
    let before = fixture.must(disks::wait_whole(&fixture, 5, READY));
    fixture.forget_kuik();
    fixture.must(Installer::Helm3.uninstall(fixture.cluster(), fixture.image(), &[]));
    fixture.must(fixture.infra().stop_sources());
    fixture.must(Installer::Helm3.install(fixture.cluster(), fixture.image(), &VOLUMES));
    let after = fixture.must(disks::wait_whole(&fixture, 3, READY));
    assert_eq!(before, after);
    fixture.must(disks::start_from_the_cache(&fixture, &images));
    fixture.remove_kuik();
}

/// [`Issuer`] does the work of cert-manager.
#[test]
#[ignore = "long: 160 s, needs the test cluster"]
fn certificates_of_cert_manager_are_used_and_renewed() {
    const VALUES: [&str; 6] = [
        "--set",
        "certificates.mode=certManager",
        "--set",
        "certificates.issuerRef.kind=ClusterIssuer",
        "--set",
        "certificates.issuerRef.name=test",
    ];
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let issuer = fixture.must(Issuer::install(fixture.cluster()));
    fixture.must(Installer::Helm3.install(fixture.cluster(), fixture.image(), &VALUES));
    fixture.must(issuer.issue_all(fixture.cluster()));
    fixture.must(kubernetes_e2e::wait_ready(fixture.cluster(), READY));
    fixture.must(caches(&fixture, "issued"));
    let since = fixture.must(crate::full::certificates::now());
    fixture.must(issuer.issue_all(fixture.cluster()));
    fixture.must(crate::full::certificates::wait_loaded(fixture.cluster(), &since, true));
    fixture.must(caches(&fixture, "renewed"));
    fixture.remove_kuik();
    // Deletes the Secrets too, which have no owner any more.
    fixture.must(fixture.cluster().kubectl(&["delete", "namespace", NAMESPACE]));
    fixture.must(issuer.uninstall(fixture.cluster()));
}

/// Checks that a pod runs from a rewritten image and that the image gets cached.
fn caches(fixture: &Fixture, name: &str) -> Result<()> {
    let cluster = fixture.cluster();
    let image = fixture.infra().publish(Source::Public, &format!("{name}:1"))?;
    let pod = Pod::new(name, &image);
    cluster.start(&pod, RUNNING)?;
    let found = cluster.pod(&pod)?;
    let used = image_of(&found)?;
    ensure!(used == format!("localhost:7439/{image}"), "{name} runs from {used}");
    cluster.wait_cached(&image, CACHED)?;
    cluster.delete(&pod)
}

/// Checks that pods pull directly from their registry.
fn rewrites_nothing(fixture: &Fixture, name: &str) -> Result<()> {
    let cluster: &Cluster = fixture.cluster();
    ensure!(cluster.list(&["mutatingwebhookconfigurations"])?.is_empty());
    let image = fixture.infra().publish(Source::Public, &format!("{name}-after:1"))?;
    let pod = Pod::new(name, &image);
    cluster.start(&pod, RUNNING)?;
    let found = cluster.pod(&pod)?;
    let used = image_of(&found)?;
    ensure!(used == image, "{name} runs from {used}");
    cluster.delete(&pod)
}
