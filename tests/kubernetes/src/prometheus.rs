//! Runs this machine's Prometheus in the network of the test cluster.
//!
//! Its scrape jobs are made from PodMonitors and ServiceMonitors, with their selectors, ports and relabelings. Debian's
//! Prometheus has no discovery for Kubernetes, so the targets are the pods that exist when it starts.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::recording::Recording;
use crate::shell;

/// On the loopback of the cluster's own network, where the port is free.
const ADDRESS: &str = "127.0.0.1:9090";
const SCRAPE_INTERVAL: &str = "3s";
const QUERY_DEADLINE: Duration = Duration::from_secs(30);

/// A Prometheus server, which runs until it is dropped.
#[derive(Debug)]
pub struct Prometheus<'a> {
    cluster: &'a Cluster,
    _server: Recording,
    _directory: TempDir,
}

impl<'a> Prometheus<'a> {
    /// Starts to scrape the targets of `monitors`, once for each of `clusters`, which is their label `cluster`.
    ///
    /// # Errors
    /// If a monitor is incomplete, or the server cannot be started.
    pub fn start(cluster: &'a Cluster, monitors: &[Value], clusters: &[&str]) -> Result<Self> {
        let mut jobs = Vec::new();
        for monitor in monitors {
            for name in clusters {
                jobs.push(job(cluster, monitor, name).with_context(|| monitor.to_string())?);
            }
        }
        let directory = tempfile::tempdir().context("create a directory for Prometheus")?;
        let file = directory.path().join("prometheus.yaml");
        let configuration = json!({ "global": { "scrape_interval": SCRAPE_INTERVAL }, "scrape_configs": jobs });
        std::fs::write(&file, configuration.to_string()).context("write the configuration of Prometheus")?;
        let mut command = cluster.access().with_kubeconfig();
        command.args([
            "prometheus",
            &format!("--config.file={}", file.display()),
            &format!("--storage.tsdb.path={}", directory.path().join("data").display()),
            &format!("--web.listen-address={ADDRESS}"),
            "--log.level=warn",
        ]);
        Ok(Self {
            cluster,
            _server: Recording::start(command)?,
            _directory: directory,
        })
    }

    /// Returns the current value of each series of a query.
    ///
    /// # Errors
    /// If Prometheus does not respond, or refuses the query.
    pub fn query(&self, query: &str) -> Result<Vec<f64>> {
        let data = self.get("query", &format!("query={query}"))?;
        let series = data["result"].as_array().context("a list of series")?;
        let value = |series: &Value| Ok(series["value"][1].as_str().context("a value")?.parse()?);
        series.iter().map(value).collect()
    }

    /// Returns the values of `label` in the series that match `selector`.
    ///
    /// # Errors
    /// As [`Prometheus::query`].
    pub fn label_values(&self, selector: &str, label: &str) -> Result<Vec<String>> {
        let data = self.get(&format!("label/{label}/values"), &format!("match[]={selector}"))?;
        serde_json::from_value(data).context("a list of values")
    }

    fn get(&self, path: &str, parameter: &str) -> Result<Value> {
        let mut curl = self.cluster.access().with_kubeconfig();
        curl.args(["curl", "--silent", "--fail-with-body", "--noproxy", "*", "--get"]);
        curl.args([
            "--data-urlencode",
            parameter,
            &format!("http://{ADDRESS}/api/v1/{path}"),
        ]);
        let mut answer: Value = serde_json::from_str(&shell::output(curl, None, QUERY_DEADLINE)?)?;
        Ok(answer["data"].take())
    }
}

/// Returns the scrape job of a monitor with one endpoint.
fn job(cluster: &Cluster, monitor: &Value, cluster_name: &str) -> Result<Value> {
    let (metadata, spec) = (&monitor["metadata"], &monitor["spec"]);
    let (namespace, labels) = (text(&metadata["namespace"])?, &spec["selector"]["matchLabels"]);
    let (endpoint, pods, port_name) = if monitor["kind"] == "PodMonitor" {
        let endpoint = &spec["podMetricsEndpoints"][0];
        let pods = select(cluster, "pods", namespace, labels)?;
        (endpoint, pods, endpoint["port"].clone())
    } else {
        let (endpoint, services) = (&spec["endpoints"][0], select(cluster, "services", namespace, labels)?);
        let [service] = &services[..] else {
            bail!("the monitor selects {} Services", services.len());
        };
        let port = list(&service["spec"]["ports"]).find(|port| port["name"] == endpoint["port"]);
        let pods = select(cluster, "pods", namespace, &service["spec"]["selector"])?;
        (
            endpoint,
            pods,
            port.context("the Service's port")?["targetPort"].clone(),
        )
    };
    let mut found = Vec::new();
    for pod in &pods {
        found.extend(targets(pod, &port_name, cluster_name)?);
    }
    // The operator writes `sourceLabels` for `source_labels`, and so on.
    let in_snake_case = |rule: &Map<String, Value>| -> Value {
        let fields = rule
            .iter()
            .map(|(name, value)| (name.replace("Label", "_label"), value.clone()));
        fields.collect()
    };
    let rules = list(&endpoint["relabelings"]).filter_map(Value::as_object);
    Ok(json!({
        "job_name": format!("{cluster_name}/{}", text(&metadata["name"])?),
        "metrics_path": endpoint["path"],
        "static_configs": found,
        "relabel_configs": Vec::from_iter(rules.map(in_snake_case)),
    }))
}

/// Returns a target for each container of a pod that has the named port; without a name, for each container.
fn targets(pod: &Value, port_name: &Value, cluster_name: &str) -> Result<Vec<Value>> {
    let (metadata, address) = (&pod["metadata"], text(&pod["status"]["podIP"])?);
    let target = |container: &Value| {
        let address = match list(&container["ports"]).find(|port| port["name"] == *port_name) {
            Some(port) => format!("{address}:{}", port["containerPort"]),
            None => port_name.is_null().then(|| address.to_owned())?,
        };
        let labels = json!({
            "cluster": cluster_name,
            "namespace": metadata["namespace"],
            "pod": metadata["name"],
            "__meta_kubernetes_pod_container_name": container["name"],
            "__meta_kubernetes_pod_host_ip": pod["status"]["hostIP"],
        });
        Some(json!({ "targets": [address], "labels": labels }))
    };
    Ok(list(&pod["spec"]["containers"]).filter_map(target).collect())
}

fn select(cluster: &Cluster, kind: &str, namespace: &str, labels: &Value) -> Result<Vec<Value>> {
    let labels = labels.as_object().context("a selector")?.iter();
    let terms = labels.map(|(name, value)| Ok(format!("{name}={}", text(value)?)));
    let selector = terms.collect::<Result<Vec<_>>>()?.join(",");
    cluster.list(&[kind, "--namespace", namespace, "--selector", &selector])
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("{value} is no string"))
}
