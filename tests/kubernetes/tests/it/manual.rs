//! Runs the commands of the README and of the first pages of the manual, from their own text.

mod air_gap;
mod install;
mod object_stores;
mod share;
mod tutorial;

use anyhow::Result;
use kubernetes_e2e::manual::{Terminal, block, fill_in};
use kubernetes_e2e::{Fixture, NAMESPACE, Source};

/// The placeholder for a registry in the pages, and the registry of the test cluster.
const REGISTRY: (&str, &str) = ("registry.example/team", "http://system.kuik.test/team");

/// The values that only the test cluster needs: Docker Hub is one of its own registries, and its volumes are small.
const SITE: &str = "--set-json 'upstream.hosts.docker\\.io={\"url\": \"http://source.kuik.test\"}' \
    --set registry.persistence.size=5Gi";

/// Returns a cluster on which kuik has never been.
fn new_cluster() -> Fixture {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(remove_all(&fixture));
    fixture
}

/// Removes what the commands have installed. Their release has another name than that of the other tests.
fn remove_all(fixture: &Fixture) -> Result<()> {
    Terminal::open(fixture.cluster())?.run(&format!(
        "helm uninstall kube-image-keeper --namespace {NAMESPACE} --ignore-not-found --no-hooks
         for namespace in {NAMESPACE} {NAMESPACE}-proxy; do
           kubectl delete pods --all --namespace $namespace --force --grace-period=0
         done
         kubectl delete --ignore-not-found namespace/{NAMESPACE} namespace/{NAMESPACE}-proxy \
           crd/cachedimages.kuik.enix.io crd/prefetches.kuik.enix.io crd/recalls.kuik.enix.io crd/repositories.kuik.enix.io"
    ))?;
    fixture.infra().free_volumes()
}

/// Returns a terminal whose `helm upgrade` adds the values of the test cluster, and these arguments.
fn terminal<'a>(fixture: &'a Fixture, arguments: &str) -> Result<Terminal<'a>> {
    let terminal = Terminal::open(fixture.cluster())?;
    let helm = format!("[ $1 != upgrade ] || set -- \"$@\" {SITE} {arguments}\nexec helm \"$@\"");
    terminal.replace("helm", &helm)?;
    Ok(terminal)
}

#[test]
#[ignore = "needs the test cluster"]
fn readme_installs_kuik_and_starts_a_pod_through_it() {
    let fixture = new_cluster();
    fixture.must(install_as_in_the_readme(&fixture));
    fixture.must(remove_all(&fixture));
}

fn install_as_in_the_readme(fixture: &Fixture) -> Result<()> {
    const HEADING: &str = "## Install it on Kubernetes";
    fixture.infra().publish(Source::Public, "library/nginx:1.27")?;
    let terminal = terminal(fixture, "")?;

    let output = terminal.run(&fill_in(&block("README.md", HEADING, "sh")?, &[REGISTRY])?)?;

    println!("{output}");
    let shown = block("README.md", HEADING, "text")?;
    let printed: Vec<&str> = output.lines().skip_while(|line| !line.starts_with("NAME  ")).collect();
    for line in shown.lines() {
        let (without_age, _) = line.rsplit_once(' ').unwrap();
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_printed = printed
            .iter()
            .any(|found| words(found).starts_with(&words(without_age)));
        assert!(is_printed, "{line:?} is not in {printed:#?}");
    }
    let pod = terminal.run(
        "kubectl wait pod/hello --for=condition=Ready --timeout=60s
         kubectl get pod hello --output jsonpath='{.spec.containers[0].image}'
         kubectl delete pod hello --now",
    )?;
    assert!(pod.contains("localhost:7439/nginx:1.27"), "{pod}");
    Ok(())
}

#[test]
#[ignore = "needs the test cluster"]
fn readme_serves_a_pull_after_the_source_was_stopped() {
    let fixture = Fixture::bare_own();
    fixture.must(run_as_in_the_readme(&fixture));
}

fn run_as_in_the_readme(fixture: &Fixture) -> Result<()> {
    let commands = block("README.md", "## Run it on one machine", "sh")?;
    let (up, second_terminal) = commands.split_once('\n').unwrap();
    let terminal = Terminal::open(fixture.cluster())?;
    // There is no Docker engine. Each pull goes into an empty directory, so the second one fetches everything again.
    let docker = "exec skopeo copy --src-tls-verify=false docker://$2 dir:$(mktemp -d $XDG_DATA_HOME/pull.XXXX)";
    terminal.replace("docker", docker)?;
    let log = terminal.write("up.log", "")?;

    let output = terminal.run(&format!(
        "set -m
         ({up}
         ) >{log} 2>&1 &
         trap 'kill -- -$!; wait; cat {log} >&2' EXIT
         until grep -q '^ *kill ' {log}; do kill -0 $!; sleep 0.2; done
         {second_terminal}
         until ./bin/kuik images | grep -q complete; do sleep 0.2; done
         $(grep -o 'kill [0-9]*' {log})
         sleep 2 # The last check of the tag is valid for a second.
         {second_terminal}"
    ))?;

    assert_eq!(output.matches("Writing manifest").count(), 2, "{output}");
    assert!(output.contains("stale"), "the source was not stopped: {output}");
    Ok(())
}
