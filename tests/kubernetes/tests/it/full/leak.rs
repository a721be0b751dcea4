//! Searches logs, metrics, objects and files of kuik for passwords.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Cluster, Fixture, NAMESPACE, PROXY_NAMESPACE};
use serde_json::Value;

/// The port of `/metrics` of all parts of kuik except the proxy.
const ADMIN_PORT: u16 = 8080;

/// The port of the proxy's `/metrics`, on its node.
const PROXY_ADMIN_PORT: u16 = 7440;

/// Fails if a log, metric, object or file of kuik contains one of the passwords, in plain text or encoded as in a
/// registry's credentials.
pub(crate) fn check(fixture: &Fixture, passwords: &[&str]) -> Result<()> {
    let mut needles = Vec::new();
    for password in passwords {
        needles.extend(forms(password)?);
    }
    let cluster = fixture.cluster();
    let secrets = cluster.kubectl(&["get", "secrets", "--namespace", "team", "--output", "yaml"])?;
    ensure!(
        !found(&secrets, &needles).is_empty(),
        "the search does not even find the pull secret"
    );
    let texts = [logs(cluster)?, metrics(fixture)?, objects(cluster)?].concat();
    for (name, text) in &texts {
        let found = found(text, &needles);
        ensure!(found.is_empty(), "{name} contains {found:?}");
    }
    println!("no password in {} logs, metrics and lists of objects", texts.len());
    check_files(fixture, &needles)
}

/// Returns the forms in which a password may appear: in plain text, in base64, and in base64 after its user name.
fn forms(password: &str) -> Result<Vec<String>> {
    let mut forms = vec![password.to_owned()];
    for text in [password.to_owned(), format!("puller:{password}")] {
        // Base64 encodes groups of three bytes, so there are three alignments. The ends depend on the text around.
        for before in ["", "x", "xx"] {
            let encoded = base64(&format!("{before}{text}"))?;
            let inner = encoded.get(4..encoded.len().saturating_sub(4)).unwrap_or_default();
            forms.push(inner.to_owned());
        }
    }
    ensure!(
        forms.iter().all(|form| form.len() >= 8),
        "{password} is too short to search for"
    );
    Ok(forms)
}

fn base64(text: &str) -> Result<String> {
    let script = "printf %s \"$1\" | base64 --wrap=0";
    let printed = Command::new("sh").args(["-c", script, "sh", text]).output();
    Ok(String::from_utf8(printed.context("start base64")?.stdout)?)
}

fn found<'a>(text: &str, needles: &'a [String]) -> Vec<&'a String> {
    needles.iter().filter(|needle| text.contains(*needle)).collect()
}

fn kuiks_pods(cluster: &Cluster) -> Result<Vec<Value>> {
    let mut pods = cluster.list(&["pods", "--namespace", NAMESPACE])?;
    pods.extend(cluster.list(&["pods", "--namespace", PROXY_NAMESPACE])?);
    Ok(pods)
}

/// Returns the logs of all containers of kuik's pods, also those of their previous runs.
fn logs(cluster: &Cluster) -> Result<Vec<(String, String)>> {
    let mut logs = Vec::new();
    // The log of a controller that is not the leader may be empty.
    for pod in kuiks_pods(cluster)? {
        let (name, namespace) = (
            name_of(&pod)?,
            pod["metadata"]["namespace"].as_str().unwrap_or_default(),
        );
        let arguments = ["logs", name, "--namespace", namespace, "--all-containers"];
        logs.push((format!("the log of {name}"), cluster.kubectl(&arguments)?));
        // Fails for pods that have not restarted, which is most of them.
        if let Ok(previous) = cluster.kubectl(&[arguments.as_slice(), &["--previous"]].concat()) {
            logs.push((format!("the previous log of {name}"), previous));
        }
    }
    Ok(logs)
}

fn metrics(fixture: &Fixture) -> Result<Vec<(String, String)>> {
    let mut metrics = Vec::new();
    for pod in kuiks_pods(fixture.cluster())? {
        // The pod of `helm test` outlives its release.
        if pod["status"]["phase"] == "Succeeded" {
            continue;
        }
        let is_proxy = pod["metadata"]["namespace"] == PROXY_NAMESPACE;
        let port = if is_proxy { PROXY_ADMIN_PORT } else { ADMIN_PORT };
        let address = pod["status"]["podIP"].as_str().context("a pod has an address")?;
        let url = format!("http://{address}:{port}/metrics");
        let text = fixture
            .infra()
            .exec("n1", &["curl", "--silent", "--fail", "--max-time", "5", &url])?;
        metrics.push((format!("the metrics of {}", name_of(&pod)?), text));
    }
    Ok(metrics)
}

fn objects(cluster: &Cluster) -> Result<Vec<(String, String)>> {
    let namespaced = "all,configmaps,secrets,serviceaccounts,leases,events";
    let lists: [&[&str]; 4] = [
        &["get", namespaced, "--namespace", NAMESPACE],
        &["get", namespaced, "--namespace", PROXY_NAMESPACE],
        &["get", "cachedimages,repositories,mutatingwebhookconfigurations"],
        &["get", "events,pods", "--all-namespaces"],
    ];
    let get = |arguments: &&[&str]| {
        let text = cluster.kubectl(&[arguments, ["--output", "yaml"].as_slice()].concat())?;
        Ok((format!("kubectl {}", arguments.join(" ")), text))
    };
    lists.iter().map(get).collect()
}

/// Searches the disks of the nodes, where cache nodes store encrypted credentials.
fn check_files(fixture: &Fixture, needles: &[String]) -> Result<()> {
    for node in fixture.cluster().nodes()? {
        let mut arguments = vec!["grep", "--recursive", "--files-with-matches", "--fixed-strings"];
        for needle in needles {
            arguments.extend(["--regexp", needle.as_str()]);
        }
        arguments.extend(["/var/lib/volumes", "/var/lib/kubelet/pods"]);
        // `grep` fails if it finds nothing, or if a file is deleted during the search.
        let files = fixture.infra().exec(&node, &arguments).unwrap_or_default();
        ensure!(files.is_empty(), "on {node}: {files}");
    }
    Ok(())
}

#[test]
fn search_finds_a_password_in_every_form() {
    let needles = forms("canary-b81f5d0c7e").unwrap();
    for text in [
        "canary-b81f5d0c7e",
        "puller:canary-b81f5d0c7e",
        "{\"password\":\"canary-b81f5d0c7e\"}",
    ] {
        for written in [text.to_owned(), base64(text).unwrap()] {
            assert!(!found(&written, &needles).is_empty(), "{written}");
        }
    }
    assert!(found("nothing of the kind", &needles).is_empty());
}
