//! The guide for air gaps, with all registries stopped.

use std::path::Path;

use anyhow::{Result, ensure};
use kubernetes_e2e::manual::{Terminal, block, fill_in};
use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Fixture, Pod, READY_DEADLINE, Source, wait_ready};

const GUIDE: &str = "docs/guides/air-gap.md";
const OWN_VALUES: &str = "registry: {persistence: {size: 5Gi}}
access: {rules: [{repositories: 'builds.test/team/*', namespaces: ['*']}]}";

#[test]
#[ignore = "long: 330 s, needs the test cluster"]
fn air_gap_is_installed_and_upgraded_from_files() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(follow_guide(&fixture));
}

fn follow_guide(fixture: &Fixture) -> Result<()> {
    // Each node has a /tmp of its own.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let (cluster, infra, files) = (fixture.cluster(), fixture.infra(), directory.path());
    let terminal = Terminal::open(cluster)?;
    let run = |script: &str| terminal.run(&format!("cd {files:?}\n{script}"));
    pack(&terminal, files, &infra.publish(Source::Public, "air-gap:1")?)?;
    // An earlier test may have left them, for a release with another name.
    cluster.kubectl(&["delete", "customresourcedefinitions", "--all"])?;
    infra.stop_sources()?;
    infra.stop_source("system")?;

    let import = |version: &str| {
        let script = fill_in(&block(GUIDE, "## Install", "sh")?, &[("VERSION", version)])?;
        // The second node has containerd 1, and its own ctr.
        let newest = std::env::var("KUIK_CONTAINERD")?;
        for (node, programs) in cluster.nodes()?.iter().zip([&newest, "/usr/bin", &newest]) {
            infra.exec(
                node,
                &["sh", "-ec", &format!("PATH={programs}; cd {files:?}\n{script}")],
            )?;
        }
        anyhow::Ok(())
    };
    import("7.0.0")?;
    std::fs::write(
        files.join("values.yaml"),
        block(GUIDE, "## Install", "yaml")? + OWN_VALUES,
    )?;
    run(&fill_in(
        &block(GUIDE, "get it from the cache:", "sh")?,
        &[("VERSION", "7.0.0")],
    )?)?;
    run(
        "kubectl kuik load app.tar --name builds.test/app:1 --public builds.test/app
         kubectl kuik load app.tar --name builds.test/team/app:1 2>&1 | grep 'must not be mirror'",
    )?;

    import("7.0.1")?;
    run(&fill_in(&block(GUIDE, "## Upgrade", "sh")?, &[("VERSION", "7.0.1")])?)?;
    let node = infra.add_node()?;
    wait_ready(cluster, READY_DEADLINE)?;

    // The webhook leaves kube-system alone, so this pod pulls through the mirror.
    run(&format!(
        r#"kubectl -n kube-system run mirrored --image builds.test/app:1 --overrides '{{"spec": {{"nodeName": "{node}"}}}}'
           kubectl -n kube-system wait pod/mirrored --for condition=Ready --timeout 60s
           kubectl -n kube-system get pod/mirrored --output 'jsonpath={{.spec.containers[0].image}}' | grep ^builds.test"#
    ))?;
    let private = Pod::new("private", "builds.test/team/app:1").on(&node);
    cluster.start(&private, READY_DEADLINE)?;
    ensure!(image_of(&cluster.pod(&private)?)?.starts_with("localhost"));
    Ok(())
}

/// Writes the packages of two versions, and the archive of an application.
fn pack(terminal: &Terminal<'_>, files: &Path, app: &str) -> Result<()> {
    let programs = testkit::built_programs()?;
    terminal.replace(
        "kubectl-kuik",
        &format!("exec -a kubectl-kuik {programs:?}/kuik \"$@\""),
    )?;
    let script = format!(
        "for version in 7.0.0 7.0.1; do
           helm package charts/kube-image-keeper --version $version --app-version $version --destination {files:?}
           {programs:?}/xtask image --compression fast --tag packages.test/kuik:$version --programs {programs:?} --output {files:?}/$version
           tar -C {files:?}/$version -cf {files:?}/kube-image-keeper-$version.oci.tar oci-layout index.json blobs
         done
         skopeo --insecure-policy copy --src-tls-verify=false docker://{app} oci-archive:{files:?}/app.tar"
    );
    terminal.run(&script).map(drop)
}
