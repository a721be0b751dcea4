//! Runs the shell steps of the release workflow from its own text, against a registry with TLS and a login.
//!
//! The test does the work of the steps that are GitHub actions. cosign signs with a key instead of GitHub's identity, `gh`
//! only records its arguments, and the image has no arm64 variant.

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::manual::{Terminal, fill_in};
use kubernetes_e2e::{Fixture, PASSWORD};
use serde_json::Value;

use crate::full::set_up;

const WORKFLOW: &str = include_str!("../../../../../.github/workflows/release.yml");
const VERSION: &str = env!("CARGO_PKG_VERSION");
const REMOVE: &str = "kubectl delete crds --selector app.kubernetes.io/part-of=kube-image-keeper
    rm -rf dist programs-* digest pushed";

/// Runs a step as a job container does: in a process namespace whose first process reaps no orphans.
const IN_CONTAINER: &str = r#"
    unshare --pid --fork --kill-child --mount-proc tail -f /dev/null &
    trap "kill -9 $!" EXIT
    until pgrep --parent $! tail >"$XDG_DATA_HOME/first"; do sleep 0.1; done
    nsenter --target "$(cat "$XDG_DATA_HOME/first")" --pid --mount --wd="$PWD" bash -eo pipefail "$XDG_DATA_HOME/step""#;

struct Runner<'a> {
    terminal: Terminal<'a>,
    jobs: Value,
}

impl Runner<'_> {
    /// Runs the shell steps of a job, with these replacements in their text.
    fn run(&self, job: &str, changes: &[(&str, &str)]) -> Result<()> {
        let steps = self.jobs[job]["steps"].as_array().context("steps")?;
        let script = |step: &Value| match (step["run"].as_str(), step["with"]["output-file"].as_str()) {
            (Some(run), _) => format!("(\n{run}\n)\n"),
            (None, Some(sbom)) => format!("echo '{{}}' >{sbom}\n"),
            (None, None) => String::new(),
        };
        let script: String = steps.iter().map(script).collect();
        self.step(&fill_in(&script, changes)?).map(drop).context(job.to_owned())
    }

    fn step(&self, script: &str) -> Result<String> {
        self.terminal.write("step", script)?;
        self.terminal.run(&format!(
            "export REGISTRY_HOST=system.kuik.test GITHUB_REPOSITORY_OWNER=Team GITHUB_REPOSITORY=Team/Kuik \
               GITHUB_REF_NAME=v{VERSION} GITHUB_SHA=0123abcd GITHUB_SERVER_URL=https://forge.kuik.test GITHUB_WORKSPACE=$PWD \
               GITHUB_ACTOR=puller GH_TOKEN={PASSWORD} SSL_CERT_FILE=${{KUBECONFIG%/*}}/ca.crt \
               GIT_CONFIG_GLOBAL=$XDG_DATA_HOME/gitconfig DOCKER_CONFIG=$XDG_DATA_HOME/docker \
               HELM_CONFIG_HOME=$XDG_DATA_HOME/helm-config HELM_CACHE_HOME=$XDG_DATA_HOME/helm-cache TUF_ROOT=$XDG_DATA_HOME/tuf \
               COSIGN_KEY=$XDG_DATA_HOME/cosign.key COSIGN_PASSWORD= COSIGN_TLOG_UPLOAD=false PATH=$PATH:${{KUIK_COSIGN%/*}}
             {IN_CONTAINER}"
        ))
    }
}

#[test]
#[ignore = "long: 300 s, needs the test cluster"]
fn release_workflow_publishes_a_chart_that_helm_alone_installs() {
    set_up("clients");
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(publish(&fixture));
    fixture.remove_kuik();
}

fn publish(fixture: &Fixture) -> Result<()> {
    let runner = Runner {
        terminal: Terminal::open(fixture.cluster())?,
        jobs: serde_yaml_ng::from_str::<Value>(WORKFLOW)?["jobs"].take(),
    };
    let terminal = &runner.terminal;
    terminal.run(REMOVE)?;
    terminal.replace("gh", r#"echo "$@" >"$XDG_DATA_HOME/released""#)?;
    let fast = ("tools/package-programs", "tools/package-programs --fast");
    runner.run("programs", &[fast])?;
    terminal.run(
        "ln -s bin programs-amd64
         mkdir programs-{darwin-arm64,darwin-amd64,windows-amd64}
         touch programs-darwin-{arm64,amd64}/kubectl-kuik programs-windows-amd64/kubectl-kuik.exe",
    )?;
    runner.run("files", &[("--programs arm64=programs-arm64", "--fast")])?;

    terminal.run("tools/cluster/cluster source tls login")?;
    runner.step(r#"cd "$XDG_DATA_HOME" && cosign generate-key-pair"#)?;
    runner.run("publish", &[])?;
    let released = terminal.run(r#"cat "$XDG_DATA_HOME/released""#)?;
    for part in ["--prerelease=false", ".deb", ".oci.tar", "kuik.yaml", "SHA256SUMS"] {
        ensure!(released.contains(part), "{released}");
    }

    // The packages are made public, and the next job has no login.
    terminal.run(r#"tools/cluster/cluster source tls open; rm -r "$XDG_DATA_HOME"/{docker,helm-config}"#)?;
    for name in ["kuik", "charts/kube-image-keeper"] {
        let verify = r#"cosign verify --insecure-ignore-tlog --key "$XDG_DATA_HOME/cosign.pub""#;
        runner.step(&format!("{verify} system.kuik.test/team/{name}:{VERSION}"))?;
    }
    runner.run("install", &[("--wait", "--wait --set registry.persistence.size=5Gi")])?;
    terminal
        .run("helm uninstall kube-image-keeper --namespace kuik-system --wait; tools/cluster/cluster source tls off")?;
    terminal.run(REMOVE).map(drop)
}
