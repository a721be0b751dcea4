//! Tests of installs that cannot work, and of an uninstall that would harm pods.

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::manual::Terminal;
use kubernetes_e2e::pods::{image_of, is_ready};
use kubernetes_e2e::{Deployment, Fixture, Installer, Kuik, NAMESPACE, RELEASE, wait, wait_ready};

use crate::full::{READY, RUNNING};

const INSTALL: &str = "helm install first charts/kube-image-keeper --namespace first --create-namespace";
const DELETE_CRDS: &str = "kubectl delete crds --selector app.kubernetes.io/part-of=kube-image-keeper";
const MISTYPED: &str = "system.kuik.test/kuik:mistyped";

/// Runs a command that must fail, and returns its messages.
fn refusal(terminal: &Terminal<'_>, command: &str) -> Result<String> {
    terminal.run(&format!("if {command} 2>&1; then exit 1; fi"))
}

#[test]
#[ignore = "long: 150 s, needs the test cluster"]
fn install_without_an_image_leaves_nothing_and_one_with_a_wrong_image_can_be_replaced() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(fail_to_install(&fixture));
    fixture.remove_kuik();
}

fn fail_to_install(fixture: &Fixture) -> Result<()> {
    let (cluster, terminal) = (fixture.cluster(), Terminal::open(fixture.cluster())?);
    terminal.run(DELETE_CRDS)?;
    let everything =
        "kubectl get namespaces,crds,clusterroles,mutatingwebhookconfigurations --output name; helm list --all -A";
    let before = terminal.run(everything)?;
    let message = refusal(&terminal, INSTALL)?;
    ensure!(message.contains("\n  make install REGISTRY="), "{message}");
    ensure!(
        terminal.run(everything)? == before,
        "the refused install has left something"
    );

    // The notes of the install and the refusal of the next one have all commands that are needed.
    let notes = terminal.run(&format!("{INSTALL} --set image.repository=system.kuik.test/mistyped"))?;
    terminal.run(line_with(&notes, "helm uninstall")?)?;
    let refused = Installer::Helm3.install(cluster, MISTYPED, &[]);
    terminal.run(line_with(
        &refused.err().context("no refusal")?.to_string(),
        "kubectl annotate",
    )?)?;
    terminal.run("kubectl delete namespace first")?;
    fixture.infra().free_volumes()?;

    Installer::Helm3.install(cluster, MISTYPED, &[])?;
    wait::until(READY, "the pulls to fail", || {
        let pods = cluster.kubectl(&["get", "pods", "--namespace", NAMESPACE])?;
        Ok(pods.contains("ImagePullBackOff").then_some(()))
    })?;
    Kuik::install(cluster, fixture.image(), &[]).map(drop)
}

#[test]
#[ignore = "long: 100 s, needs the test cluster"]
fn install_with_a_mistyped_storage_class_is_replaced_with_the_commands_of_the_refusal() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(correct_the_class(&fixture));
    fixture.remove_kuik();
}

fn correct_the_class(fixture: &Fixture) -> Result<()> {
    let (cluster, terminal) = (fixture.cluster(), Terminal::open(fixture.cluster())?);
    let class = |name: &str| format!("--set=registry.persistence.storageClass={name}");
    Installer::Helm3.install(cluster, fixture.image(), &[&class("lokal")])?;
    wait::until(RUNNING, "the claims", || {
        Ok(cluster.list(&["pvc", "--namespace", NAMESPACE])?.pop())
    })?;
    let refused = Installer::Helm3.install(cluster, fixture.image(), &[&class("local")]);
    let message = refused.err().context("no refusal")?.to_string();
    for command in ["helm uninstall", "kubectl --namespace"] {
        terminal.run(line_with(&message, command)?)?;
    }
    wait::until(READY, "the install", || {
        Installer::Helm3
            .install(cluster, fixture.image(), &[&class("local")])
            .map(Some)
    })?;
    wait_ready(cluster, READY)
}

fn line_with<'text>(text: &'text str, command: &str) -> Result<&'text str> {
    let line = text.lines().rfind(|line| line.trim_start().starts_with(command));
    line.with_context(|| format!("no {command} in {text}"))
}

#[test]
#[ignore = "long: 200 s, needs the test cluster"]
fn first_uninstall_stops_for_pods_that_could_not_restart() {
    let mut fixture = Fixture::bare_own();
    for installer in [Installer::Helm3, Installer::Helm4] {
        fixture.remove_kuik();
        fixture.must(uninstall_twice(&fixture, installer));
    }
    fixture.remove_kuik();
}

fn uninstall_twice(fixture: &Fixture, installer: Installer) -> Result<()> {
    let cluster = fixture.cluster();
    let helm = |arguments: &[&str]| installer.helm(cluster, &[arguments, &["--namespace", NAMESPACE]].concat());
    installer.install(cluster, fixture.image(), &[])?;
    wait_ready(cluster, READY)?;
    let image = fixture.app_image("tool:latest");
    cluster.apply(&Deployment::new("tool", &image, 1).manifest())?;
    let recreate = |expected: &str| {
        let has_image = || {
            cluster.kubectl(&["delete", "pods", "--selector=app=tool"])?;
            let ready = || Ok(cluster.pods_of("tool")?.into_iter().find(is_ready));
            let pod = wait::until(RUNNING, "the pod", ready)?.0;
            Ok((image_of(&pod)? == expected).then_some(()))
        };
        wait::until(RUNNING, expected, has_image).map(drop)
    };
    let stop = || {
        recreate(&format!("localhost:7439/{image}"))?;
        let message = helm(&["uninstall", RELEASE]).err().context("no stop")?.to_string();
        println!("{message}");
        ensure!(message.contains("Such pods (1): default/tool-"), "{message}");
        let status = cluster.kubectl_kuik(&["status"])?;
        ensure!(
            status.contains("BYPASSED") && status.contains("configuration is missing"),
            "{status}"
        );
        wait_ready(cluster, READY)
    };
    stop()?;
    // The user changes their mind.
    helm(&["rollback", RELEASE, "1"])?;
    stop()?;
    recreate(&image)?;
    helm(&["uninstall", RELEASE, "--wait"])?;
    recreate(&image)?;
    cluster.kubectl(&["delete", "deployment", "tool"]).map(drop)
}

#[test]
#[ignore = "long: 80 s, needs the test cluster"]
fn status_names_a_missing_crd_until_an_upgrade_restores_it() {
    let mut fixture = Fixture::own_with_values(&[]);
    let cluster = fixture.cluster();
    let wait_for_warning = |is_expected: bool| {
        let has_status = || {
            let status = cluster.kubectl_kuik(&["status"])?;
            Ok((status.contains("cachedimages.kuik.enix.io is missing") == is_expected).then_some(()))
        };
        fixture.must(wait::until(RUNNING, "the status", has_status));
    };
    fixture.must(cluster.kubectl(&["delete", "crd", "cachedimages.kuik.enix.io"]));
    wait_for_warning(true);
    fixture.must(fixture.kuik().upgrade(cluster, &[], READY));
    wait_for_warning(false);
    fixture.remove_kuik();
}
