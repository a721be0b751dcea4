//! Tests that replace certificates during pulls. The controllers spread the replacement of a CA over days, so the test
//! starts each step itself by writing the CA's Secret.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kubernetes_e2e::pods::{image_of, name_of};
use kubernetes_e2e::{Cluster, Fixture, NAMESPACE, PROXY_NAMESPACE, Pod, Source, wait};
use serde_json::{Value, json};

use crate::full::{CACHED, READY, RUNNING, pods_of, traffic};

/// The Secret of the CA, and of the next one during a replacement.
const CA_SECRET: &str = "kuik-kube-image-keeper-ca";

/// The Secrets with the certificates of cache nodes, webhook and proxies.
const LEAF_SECRETS: [(&str, &str); 3] = [
    (NAMESPACE, "kuik-kube-image-keeper-registry-tls"),
    (NAMESPACE, "kuik-kube-image-keeper-webhook-tls"),
    (PROXY_NAMESPACE, "kuik-kube-image-keeper-proxy-tls"),
];

/// The webhook's log message when it serves with a new certificate.
const SERVING: &str = "serving certificate reloaded";

/// Timeout for the controllers to update all Secrets, which they check once a minute.
const UPDATED: Duration = Duration::from_secs(120);

/// Timeout for a kubelet to update a mounted Secret, and for the program to reload it.
const LOADED: Duration = Duration::from_secs(180);

#[test]
#[ignore = "long: 270 s, needs the test cluster"]
fn no_pull_fails_while_the_ca_is_replaced() {
    let fixture = Fixture::own_with_kuik();
    let cluster = fixture.cluster();
    let old = fixture.must(secret(cluster, NAMESPACE, CA_SECRET));
    let next = fixture.must(create_ca());
    let tally = fixture.must(traffic::during(&fixture, "ca", || {
        let trusted = json!({"next.crt": next.cert, "next.key": next.key});
        step(cluster, &trusted, false, |secret| secret["ca.crt"] != old["ca.crt"])?;
        let signing = json!({"ca.crt": next.cert, "ca.key": next.key, "previous.crt": old["ca.crt"],
            "next.crt": null, "next.key": null});
        let before = secret(cluster, LEAF_SECRETS[0].0, LEAF_SECRETS[0].1)?;
        step(cluster, &signing, true, |secret| secret["tls.crt"] != before["tls.crt"])?;
        let only_next = json!({"previous.crt": null});
        step(cluster, &only_next, false, |secret| secret["ca.crt"] == next.cert)
    }));
    fixture.must(tally.check());
    fixture.must(tally.check_all_rewritten());
    fixture.must(check_trust(cluster, &next.cert));
    fixture.must(check_all_parts(&fixture, "ca-after"));
}

#[test]
#[ignore = "long: 150 s, needs the test cluster"]
fn no_pull_fails_while_deleted_secrets_are_restored() {
    let fixture = Fixture::own_with_kuik();
    let cluster = fixture.cluster();
    let tally = fixture.must(traffic::during(&fixture, "lost-secrets", || {
        let since = now()?;
        for (namespace, name) in LEAF_SECRETS.into_iter().chain([(NAMESPACE, CA_SECRET)]) {
            cluster.kubectl(&["delete", "secret", name, "--namespace", namespace])?;
        }
        wait::until(UPDATED, "the Secrets to be restored", || {
            let ca = secret(cluster, NAMESPACE, CA_SECRET)?;
            Ok(all_leaf_secrets(cluster, |secret| secret["ca.crt"] == ca["ca.crt"])?.then_some(()))
        })?;
        wait_loaded(cluster, &since, true)
    }));
    fixture.must(tally.check());
    fixture.must(kubernetes_e2e::wait_ready(cluster, READY));
    fixture.must(check_all_parts(&fixture, "lost-secrets-after"));
}

/// Performs one step of the replacement: patches the CA's Secret, and waits until `is_updated` is true for all other
/// Secrets and every program has reloaded its certificate.
fn step(cluster: &Cluster, patch: &Value, new_leaves: bool, is_updated: impl Fn(&Value) -> bool) -> Result<()> {
    let since = now()?;
    let patch = json!({"data": patch}).to_string();
    cluster.kubectl(&[
        "patch",
        "secret",
        CA_SECRET,
        "--namespace",
        NAMESPACE,
        "--type=merge",
        "--patch",
        &patch,
    ])?;
    wait::until(UPDATED, "the Secrets to be updated", || {
        Ok(all_leaf_secrets(cluster, &is_updated)?.then_some(()))
    })?;
    wait_loaded(cluster, &since, new_leaves)
}

fn all_leaf_secrets(cluster: &Cluster, condition: impl Fn(&Value) -> bool) -> Result<bool> {
    for (namespace, name) in LEAF_SECRETS {
        if !condition(&secret(cluster, namespace, name)?) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the data of a Secret, in base64.
fn secret(cluster: &Cluster, namespace: &str, name: &str) -> Result<Value> {
    Ok(cluster.get(&["secret", name, "--namespace", namespace])?["data"].take())
}

/// Waits until every program has reloaded its certificate.
pub(crate) fn wait_loaded(cluster: &Cluster, since: &str, new_leaves: bool) -> Result<()> {
    touch_pods(cluster, since)?;
    wait::until(LOADED, "every program to reload its certificate", || {
        for component in ["registry", "proxy", "webhook"] {
            for pod in pods_of(cluster, component)? {
                let (name, namespace) = (
                    name_of(&pod)?,
                    pod["metadata"]["namespace"].as_str().unwrap_or_default(),
                );
                let log = cluster.kubectl(&["logs", name, "--namespace", namespace, "--since-time", since])?;
                let has_logged = |message: &str| log.contains(message);
                let is_serving = !new_leaves || component != "webhook" || has_logged(SERVING);
                if !has_logged("TLS certificates reloaded") || !is_serving {
                    bail!("{name} has not reloaded it");
                }
            }
        }
        Ok(Some(()))
    })?;
    Ok(())
}

/// Changes an annotation of all pods, because kubelets update mounted Secrets once a minute, or when the pod changes.
fn touch_pods(cluster: &Cluster, since: &str) -> Result<()> {
    let annotation = format!("kuik.test/touched={since}");
    for namespace in [NAMESPACE, PROXY_NAMESPACE] {
        cluster.kubectl(&[
            "annotate",
            "pods",
            "--all",
            "--overwrite",
            "--namespace",
            namespace,
            &annotation,
        ])?;
    }
    Ok(())
}

/// Checks that the API server and all parts of kuik trust this CA and no other.
fn check_trust(cluster: &Cluster, ca: &str) -> Result<()> {
    ensure!(
        all_leaf_secrets(cluster, |secret| secret["ca.crt"] == ca)?,
        "a part of kuik trusts another CA"
    );
    let webhooks = cluster.list(&["mutatingwebhookconfigurations"])?;
    let bundles = webhooks
        .iter()
        .flat_map(|found| found["webhooks"].as_array().into_iter().flatten());
    for webhook in bundles {
        let bundle = &webhook["clientConfig"]["caBundle"];
        ensure!(bundle == ca, "the API server trusts {bundle} for {}", webhook["name"]);
    }
    Ok(())
}

/// Checks that the webhook rewrites pods, every node's proxy reaches the cache nodes, and these record new images.
fn check_all_parts(fixture: &Fixture, name: &str) -> Result<()> {
    let cluster = fixture.cluster();
    let image = fixture.infra().publish(Source::Public, &format!("{name}:1"))?;
    let nodes = cluster.nodes()?;
    let pods: Vec<Pod> = nodes
        .iter()
        .map(|node| Pod::new(&format!("{name}-{node}"), &image).on(node))
        .collect();
    cluster.start(&pods[0], RUNNING)?;
    cluster.wait_cached(&image, CACHED)?;
    fixture.infra().stop_sources()?;
    for pod in &pods {
        cluster.start(pod, RUNNING)?;
        let found = cluster.pod(pod)?;
        ensure!(
            image_of(&found)? == format!("localhost:7439/{image}"),
            "{} is not rewritten",
            name_of(&found)?
        );
    }
    fixture.infra().start_sources()?;
    cluster.kubectl(&["delete", "pods", "--all"])?;
    Ok(())
}

/// The certificate and key of a CA, in base64 as in a Secret.
struct Ca {
    cert: String,
    key: String,
}

fn create_ca() -> Result<Ca> {
    let directory = tempfile::tempdir().context("create a directory for the CA")?;
    let (cert, key) = (directory.path().join("ca.crt"), directory.path().join("ca.key"));
    let mut openssl = Command::new("openssl");
    openssl.args([
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        "3650",
    ]);
    openssl.args([
        "-subj",
        "/CN=another CA",
        "-addext",
        "keyUsage=critical,keyCertSign,cRLSign",
    ]);
    openssl.arg("-keyout").arg(&key).arg("-out").arg(&cert);
    let output = openssl.output().context("start openssl")?;
    ensure!(
        output.status.success(),
        "openssl: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(Ca {
        cert: base64_of(&cert)?,
        key: base64_of(&key)?,
    })
}

fn base64_of(path: &Path) -> Result<String> {
    let encoded = Command::new("base64")
        .arg("--wrap=0")
        .arg(path)
        .output()
        .context("start base64")?;
    Ok(String::from_utf8(encoded.stdout)?)
}

/// Returns the current time in the format of `kubectl logs --since-time`.
pub(crate) fn now() -> Result<String> {
    let printed = Command::new("date").args(["--utc", "+%Y-%m-%dT%H:%M:%SZ"]).output();
    Ok(String::from_utf8(printed.context("start date")?.stdout)?
        .trim()
        .to_owned())
}
