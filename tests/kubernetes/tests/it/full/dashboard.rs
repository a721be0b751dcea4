//! Sends every query of the chart's dashboard to a Prometheus that scrapes kuik through the chart's monitors.
//!
//! Prometheus scrapes each pod twice, under the names of two clusters, so that it has the series of a fleet.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::{Cluster, Fixture, Kuik, NAMESPACE, Pod, Prometheus, RELEASE, Source, wait};
use serde_json::{Value, json};

use crate::full::object_store::{self, Store, wait_store};
use crate::full::{CACHED, READY, RUNNING};

const MONITORING: &str = "registry.serviceMonitor.create=true,proxy.podMonitor.create=true,\
    webhook.podMonitor.create=true,controllers.podMonitor.create=true,grafanaDashboard.create=true";
const MONITOR_KINDS: [&str; 2] = ["PodMonitor", "ServiceMonitor"];
const CLUSTERS: [&str; 2] = ["east", "west"];
/// Three cache nodes, three proxies, two webhooks and two controllers.
const N_PODS: f64 = 10.0;
const MEGABYTES: u32 = 10;
/// Timeout for a change to appear in Prometheus.
const SCRAPED: Duration = Duration::from_secs(60);

/// The values of the dashboard's variables, as regular expressions.
#[derive(Clone, Copy, Debug)]
struct Choice<'a> {
    cluster: &'a str,
    install: &'a str,
}

#[test]
#[ignore = "long: 140 s, needs the test cluster and an object store"]
fn prometheus_answers_every_query_of_the_dashboard() {
    let mut fixture = Fixture::bare_own();
    for kind in MONITOR_KINDS {
        fixture.must(define(fixture.cluster(), kind));
    }
    fixture.remove_kuik();
    let values = ["--set", object_store::VALUES, "--set", MONITORING];
    fixture.must(Kuik::install(fixture.cluster(), fixture.image(), &values));
    fixture.must(fixture.must(Store::new(&fixture)).install(&fixture));
    fixture.must(check_dashboard(&fixture));
    fixture.must(Store::remove(fixture.cluster()));
    fixture.remove_kuik();
    for kind in MONITOR_KINDS {
        fixture.must(fixture.cluster().kubectl(&["delete", "crd", &resource(kind)]));
    }
}

fn check_dashboard(fixture: &Fixture) -> Result<()> {
    let cluster = fixture.cluster();
    let name = format!("{RELEASE}-kube-image-keeper-dashboard");
    let config_map = cluster.get(&["configmap", &name, "--namespace", NAMESPACE])?;
    let text = config_map["data"]["kube-image-keeper.json"].as_str();
    let dashboard: Value = serde_json::from_str(text.context("the dashboard")?)?;
    let monitors = cluster.list(&[&MONITOR_KINDS.map(resource).join(","), "--all-namespaces"])?;
    let prometheus = Prometheus::start(cluster, &monitors, &CLUSTERS)?;
    wait::until(READY, "all pods to be scraped once", || {
        let up = prometheus.query("sum by (cluster) (up)")?;
        ensure!(up == [N_PODS; 2], "{up:?} targets are up");
        Ok(Some(()))
    })?;
    register_source(fixture, &prometheus)?;
    cause_traffic(fixture)?;

    let install = format!("{NAMESPACE}/{RELEASE}");
    let choice = |cluster, install| Choice { cluster, install };
    let (one, all) = (choice(CLUSTERS[0], &install), choice(".*", ".*"));
    let (other_cluster, other_install) = (choice("north", ".*"), choice(".*", "other/kuik"));
    for choice in [one, all] {
        wait::until(SCRAPED, "data in all panels", || {
            let empty = queries(&dashboard, choice, &prometheus, |values| {
                !values.iter().any(|value| value.is_finite())
            })?;
            ensure!(empty.is_empty(), "no data for {choice:?}: {empty:#?}");
            Ok(Some(()))
        })?;
    }
    for choice in [other_cluster, other_install] {
        let filled = queries(&dashboard, choice, &prometheus, |values| !values.is_empty())?;
        ensure!(filled.is_empty(), "data for {choice:?}: {filled:#?}");
    }
    let options = |name, choice| options(&dashboard, name, choice, &prometheus);
    ensure!(options("cluster", all)? == CLUSTERS);
    ensure!(options("install", one)? == [install.as_str()] && options("install", other_cluster)?.is_empty());
    check_overview(&dashboard, one, &prometheus)
}

/// Pulls small images until every cache node has counters for the source registry. Prometheus sees no increase in the
/// first sample of a counter.
fn register_source(fixture: &Fixture, prometheus: &Prometheus) -> Result<()> {
    const COUNTERS: &str = r#"kube_image_keeper_node_traffic_hits_total{cluster="east",registry="source.kuik.test"}"#;
    let (infra, node) = (fixture.infra(), fixture.cluster().nodes()?.remove(0));
    let mut tag = 0;
    wait::until(READY, "the counters of the source registry", || {
        if prometheus.query(COUNTERS)?.len() == 3 {
            return Ok(Some(()));
        }
        tag += 1;
        let image = infra.publish(Source::Public, &format!("small:{tag}"))?;
        infra.pull(&node, &format!("localhost:7439/{image}")).map(|()| None)
    })?;
    Ok(())
}

/// Pulls an image on all three nodes, the last time without its source. Also pulls an image that is not cached then,
/// and creates a pod that is not rewritten.
fn cause_traffic(fixture: &Fixture) -> Result<()> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let nodes = cluster.nodes()?;
    let image = infra.publish_sized(Source::Public, "shop:1", MEGABYTES)?;
    let pod = Pod::new("shop", &image).on(&nodes[0]);
    cluster.start(&pod, RUNNING)?;
    cluster.wait_cached(&image, CACHED)?;
    infra.pull(&nodes[1], &format!("localhost:7439/{image}"))?;
    wait_store(cluster, "the upload", |store| {
        store["objects"]["bytes"].as_u64() > Some(u64::from(MEGABYTES) << 20)
    })?;
    let never_pulls = Pod::new("never-pulls", &image);
    let mut manifest = never_pulls.manifest();
    manifest["spec"]["containers"][0]["imagePullPolicy"] = json!("Never");
    cluster.apply(&manifest)?;
    cluster.delete(&never_pulls)?;
    infra.stop_source("source")?;
    infra.pull(&nodes[2], &format!("localhost:7439/{image}"))?;
    let uncached = infra.pull(&nodes[2], "localhost:7439/source.kuik.test/shop:2");
    ensure!(uncached.is_err(), "an image is pulled that does not exist");
    cluster.delete(&pod)
}

/// Checks the figures that people read first. Prometheus extrapolates increases, so they are not exact.
fn check_overview(dashboard: &Value, choice: Choice, prometheus: &Prometheus) -> Result<()> {
    let image_bytes = f64::from(MEGABYTES << 20);
    for (title, expected) in [
        ("Hit rate", 0.2..=0.9),
        ("Bytes saved", 2.0 * image_bytes..=3.0 * image_bytes),
        ("Tags served without their registry", 1.0..=3.0),
        ("Failed requests", 1.0..=20.0),
        ("Failure tolerance", 1.0..=1.0),
        ("Fullest disk", 0.01..=0.8),
    ] {
        let panel = list(&dashboard["panels"]).find(|panel| panel["title"] == title);
        let query = choice.insert(&panel.context(title)?["targets"][0]["expr"])?;
        wait::until(SCRAPED, title, || {
            let values = prometheus.query(&query)?;
            ensure!(matches!(values[..], [value] if expected.contains(&value)), "{values:?}");
            println!("{title}: {}", values[0]);
            Ok(Some(()))
        })?;
    }
    Ok(())
}

/// Sends the queries of all panels, and returns those whose values are `selected`.
fn queries(
    dashboard: &Value,
    choice: Choice,
    prometheus: &Prometheus,
    selected: impl Fn(&[f64]) -> bool,
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for target in list(&dashboard["panels"]).flat_map(|panel| list(&panel["targets"])) {
        let query = choice.insert(&target["expr"])?;
        if selected(&prometheus.query(&query)?) {
            found.push(query);
        }
    }
    Ok(found)
}

/// Returns the options of a variable, whose query is Grafana's `label_values(SELECTOR, LABEL)`.
fn options(dashboard: &Value, name: &str, choice: Choice, prometheus: &Prometheus) -> Result<Vec<String>> {
    let variable = list(&dashboard["templating"]["list"]).find(|variable| variable["name"] == name);
    let query = choice.insert(&variable.context("the variable")?["query"])?;
    let arguments = query
        .strip_prefix("label_values(")
        .and_then(|rest| rest.strip_suffix(')'));
    let (selector, label) = arguments
        .and_then(|text| text.rsplit_once(", "))
        .context(query.clone())?;
    prometheus.label_values(selector, label)
}

impl Choice<'_> {
    /// Replaces the variables in a query, as Grafana does. The time ranges cover the whole test.
    fn insert(self, query: &Value) -> Result<String> {
        let query = query.as_str().context("a query")?;
        let query = query
            .replace("$cluster", self.cluster)
            .replace("$install", self.install);
        Ok(query.replace("$__range", "1h").replace("$__rate_interval", "1h"))
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn resource(kind: &str) -> String {
    format!("{}s.monitoring.coreos.com", kind.to_lowercase())
}

/// Defines a resource of the Prometheus operator, without a schema.
fn define(cluster: &Cluster, kind: &str) -> Result<()> {
    let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    cluster.apply(&json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": { "name": resource(kind) },
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": { "kind": kind, "plural": format!("{}s", kind.to_lowercase()) },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
        },
    }))?;
    let condition = ["wait", "--for=condition=Established", "crd", &resource(kind)];
    cluster.kubectl(&condition).map(drop)
}
