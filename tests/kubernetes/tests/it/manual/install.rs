//! Tests of `make install` besides the README's way.

use anyhow::Result;
use kubernetes_e2e::Fixture;
use kubernetes_e2e::manual::{Terminal, block, fill_in};
use serde_json::json;

use super::{REGISTRY, new_cluster, remove_all, terminal};

#[test]
#[ignore = "needs the test cluster"]
fn mistakes_are_named_before_anything_is_built() {
    // `make install` would take over the CRDs that an earlier test has left, and later installs would be refused.
    let fixture = new_cluster();
    let terminal = fixture.must(Terminal::open(fixture.cluster()));
    let to_registry = format!("make install REGISTRY={}", REGISTRY.1);
    for (command, expected) in [
        ("make install".to_owned(), "make install REGISTRY=registry.example/team"),
        (
            format!("{to_registry} ARGS='--set image.tag=1'"),
            "names the image itself",
        ),
        ("make install REGISTRY=team".to_owned(), "REGISTRY must be a host"),
        (
            "make install REGISTRY=system.kuik.test:abc".to_owned(),
            "REGISTRY must be a host",
        ),
        (format!("make install REGISTRY={}", REGISTRY.0), "is a placeholder"),
        (format!("{to_registry} PROFILE=debug"), "dev or release"),
        (format!("{to_registry} ARGS=--dry-run"), "would not stop the build"),
        (
            "make install REGISTRY=system.kuik.test/kuik:1".to_owned(),
            "REGISTRY must be a host",
        ),
        (
            "KUBECONFIG=/dev/null make install".to_owned(),
            "kubectl has no current context",
        ),
        (
            format!("{to_registry} ARGS='--kube-context other'"),
            "kubectl config use-context",
        ),
        (format!("{to_registry} ARGS='--set registry.replicaz=3'"), "replicaz"),
    ] {
        let output = fixture.must(terminal.run(&format!("if {command} 2>&1; then exit 1; fi")));
        assert!(
            output.contains(expected) && !output.contains("building"),
            "{command}: {output}"
        );
    }
    fixture.must(terminal.replace("uname", "echo Darwin"));
    for target in ["up", "install"] {
        let output = fixture.must(terminal.run(&format!("if make {target} 2>&1; then exit 1; fi")));
        assert!(output.contains("docker build"), "{output}");
    }
}

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn node_of_fargate_holds_up_neither_the_install_nor_its_checks() {
    const KEY: &str = "eks.amazonaws.com/compute-type";
    let fixture = new_cluster();
    fixture.must(fixture.cluster().apply(&json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": "virtual", "labels": {KEY: "fargate", "kubernetes.io/os": "linux"}},
        "spec": {"taints": [{"key": KEY, "value": "fargate", "effect": "NoSchedule"}]},
    })));
    let output = fixture.must(terminal(&fixture, "")).run(&format!(
        "make install REGISTRY={} ARGS='--set mode=both,mirror.skip={{system.kuik.test}}'
         helm test kube-image-keeper --namespace kuik-system
         bin/kubectl-kuik preflight",
        REGISTRY.1
    ));
    fixture.must(fixture.cluster().kubectl(&["delete", "node", "virtual"]));
    assert!(fixture.must(output).contains("the mirror works on 3 of 3 nodes"));
    fixture.must(remove_all(&fixture));
}

/// The test cluster stands in for kind: it has a context of that name, and its nodes import the archive as kind's do.
#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn image_is_loaded_without_a_registry_and_a_second_install_keeps_the_values() {
    let fixture = new_cluster();
    fixture.must(install_twice(&fixture));
    fixture.must(remove_all(&fixture));
}

fn install_twice(fixture: &Fixture) -> Result<()> {
    let terminal = terminal(fixture, "")?;
    let kind = r#"[ "${*:1:4}" = "load image-archive --name trial" ] || exit
        for node in n1 n2 n3; do tools/cluster/cluster ctr $node images import - <"$5" || exit; done"#;
    terminal.replace("kind", kind)?;
    let kubeconfig = terminal.write("kubeconfig", &terminal.run("kubectl config view --flatten")?)?;
    let in_kind = |commands: &str| terminal.run(&format!("export KUBECONFIG={kubeconfig}\n{commands}"));
    in_kind("kubectl config rename-context $(kubectl config current-context) kind-trial")?;
    let pods = "kubectl get pods --all-namespaces --output jsonpath='{.items[*].metadata.uid}' \
        --selector app.kubernetes.io/name=kube-image-keeper";

    let output = in_kind(
        "make install ARGS='--set architectures={amd64,arm64},registry.persistence.s3.bukket=a \
                 --set registry.updateStrategy.rollingUpdate.partition=0' 2>&1",
    )?;
    let (before_the_build, _) = output.split_once("building kuik").unwrap();
    assert!(before_the_build.contains("s3: not used: it has no bucket"), "{output}");
    let before = in_kind(pods)?;
    in_kind("make install")?;

    let values = in_kind("helm get values kube-image-keeper --namespace kuik-system --output json")?;
    assert!(
        values.contains(r#"["amd64","arm64"]"#) && values.contains("loaded.invalid"),
        "{values}"
    );
    assert!(
        !values.contains("partition"),
        "the quorum is not protected again: {values}"
    );

    assert!(values.contains("bukket"), "{values}");
    terminal.replace("vi", "sed -i /bukket/d $1")?;
    let change = block("docs/guides/upgrade.md", "## Change a value without an upgrade", "sh")?;
    let package = concat!("kube-image-keeper-", env!("CARGO_PKG_VERSION"), ".tgz");
    let paths = [
        ("values.yaml", "$XDG_DATA_HOME/values.yaml"),
        (package, "charts/kube-image-keeper"),
    ];
    let notes = in_kind(&fill_in(&change, &paths)?)?;
    assert!(
        !notes.contains("s3: not used"),
        "the deleted value is still set: {notes}"
    );
    assert!(!before.is_empty() && in_kind(pods)? == before, "pods were replaced");
    Ok(())
}
