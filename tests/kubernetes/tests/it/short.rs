//! Tests of kuik's main features on a real cluster. `full` has the long ones.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::{image_of, is_ready, name_of, node_of};
use kubernetes_e2e::{
    Cluster, Deployment, Fixture, Installer, NAMESPACE, PROXY_NAMESPACE, Pod, READY_DEADLINE, RELEASE, Source, wait,
};
use serde_json::{Value, json};

/// Timeout for a pod that pulls through the cache, on a busy machine.
const RUNNING: Duration = Duration::from_secs(60);

/// Timeout for a pod's image to be completely cached.
const CACHED: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs Kubernetes"]
fn three_cache_nodes_are_ready_after_helm_install() {
    let fixture = Fixture::with_kuik();
    println!(
        "ready {:.1} s after helm install",
        fixture.kuik().ready_after.as_secs_f64()
    );
    let nodes = fixture.must(fixture.cluster().list(&[
        "pods",
        "--namespace",
        NAMESPACE,
        "--selector",
        "app.kubernetes.io/component=registry",
    ]));
    assert_eq!(nodes.iter().filter(|pod| is_ready(pod)).count(), 3);
    let has_machines = fixture.must(fixture.cluster().nodes()).len() >= 3;
    let redundant = &format!("--for=condition=kuik.enix.io/Redundant={has_machines}");
    let selector = "--selector=app.kubernetes.io/component=registry";
    let wait = [
        "wait",
        redundant,
        "pods",
        selector,
        "--namespace",
        NAMESPACE,
        "--timeout=60s",
    ];
    let output = fixture.must(fixture.cluster().kubectl(&wait));
    assert_eq!(output.matches("condition met").count(), 3, "{output}");
}

#[test]
#[ignore = "needs Kubernetes"]
fn helm_test_passes_and_shows_its_logs() {
    let fixture = Fixture::with_kuik();
    let test = ["test", RELEASE, "--namespace", NAMESPACE, "--logs"];
    let output = fixture.must(fixture.cluster().helm(&test));
    assert!(output.contains("all cache nodes are ready"), "{output}");
    assert!(output.contains("cache nodes that can still fail: 1"), "{output}");
    let status = fixture.must(fixture.cluster().kubectl_kuik(&["status"]));
    assert!(
        !status.contains("kuik.invalid") && !status.contains("localhost") && !status.contains("webhook"),
        "{status}"
    );
}

#[test]
#[ignore = "needs Kubernetes"]
fn pods_of_a_deployment_run_from_rewritten_images_on_every_node() {
    let fixture = Fixture::with_kuik();
    let image = fixture.app_image("rewritten:1");
    fixture.must(run_everywhere(fixture.cluster(), "rewritten", &image));
    fixture.must(fixture.cluster().kubectl(&["delete", "deployment", "rewritten"]));
}

/// Runs a pod of a Deployment on each node and checks that the webhook has rewritten them.
fn run_everywhere(cluster: &Cluster, name: &str, image: &str) -> Result<()> {
    let n_nodes = cluster.nodes()?.len();
    cluster.apply(&Deployment::new(name, image, u32::try_from(n_nodes)?).manifest())?;
    cluster.wait_for(&["deployment", name], "available", RUNNING, |found| {
        found["status"]["readyReplicas"] == n_nodes
    })?;
    let pods = cluster.pods_of(name)?;
    for pod in &pods {
        ensure!(image_of(pod)? == format!("localhost:7439/{image}"), "{pod}");
        let annotation = &pod["metadata"]["annotations"]["original-image-app"];
        ensure!(
            annotation == image,
            "the pod's annotation has another image: {annotation}"
        );
    }
    let mut nodes = pods.iter().map(node_of).collect::<Result<Vec<_>>>()?;
    nodes.sort_unstable();
    nodes.dedup();
    ensure!(nodes.len() == n_nodes, "the pods are on {nodes:?}");
    Ok(())
}

#[test]
#[ignore = "needs the test cluster"]
fn image_is_warmed_pinned_and_removed_with_the_plugin() {
    let fixture = Fixture::own_with_kuik();
    let image = fixture.must(fixture.infra().publish(Source::Public, "plugin-changes:1"));
    let kuik = |words: &[&str]| fixture.must(fixture.cluster().kubectl_kuik(words));
    let digest = || fixture.must(fixture.cluster().wait_cached(&image, CACHED))["status"]["digest"].clone();
    kuik(&["warm", &image]);
    let first = digest();
    fixture.must(fixture.infra().publish(Source::Public, "plugin-changes:1"));
    kuik(&["warm", &image]);
    fixture.must(wait::until(CACHED, "the tag's new image", || {
        Ok((digest() != first).then_some(()))
    }));
    for (command, expected) in [
        ("warm", "is cached"),
        ("pin", "is pinned by CachedImage source.kuik.test-plugin-changes-1"),
        ("remove", "stays"),
        ("unpin", "is not pinned any more"),
        ("remove", "is removed after the grace"),
    ] {
        let running = fixture.cluster().start_kuik(&[command, &image]);
        let (code, output) = fixture.must(fixture.must(running).wait_exit(CACHED));
        assert_eq!(code, Some(if expected == "stays" { 3 } else { 0 }), "{output}");
        assert!(output.contains(&format!("{image} {expected}")), "{command}: {output}");
    }
    let is_listed = || kuik(&["images"]).contains("plugin-changes");
    assert!(is_listed(), "it stays for an hour");
    kuik(&["gc"]);
    fixture.must(wait::until(CACHED, "its removal", || Ok((!is_listed()).then_some(()))));
}

#[test]
#[ignore = "needs the test cluster"]
fn kubectl_prints_the_columns_of_v1_with_correct_values() {
    let fixture = Fixture::own_with_kuik();
    let image = fixture.must(fixture.infra().publish(Source::Public, "columns:1"));
    let pod = Pod::new("columns", &image);
    fixture.must(fixture.cluster().start(&pod, RUNNING));
    let cached = fixture.must(fixture.cluster().wait_cached(&image, CACHED));
    let name = fixture.must(name_of(&cached)).to_owned();
    assert_eq!(name, "source.kuik.test-columns-1", "v1's name");

    let (header, row) = fixture.must(table(fixture.cluster(), "cachedimages", &name));
    assert_eq!(
        header,
        ["NAME", "STATUS", "CACHED", "RETAIN", "EXPIRES AT", "PODS COUNT", "AGE"]
    );
    assert_eq!(&row[..3], [name.as_str(), "Ready", "true"]);
    assert_eq!(row[5], "1", "one pod uses the image: {row:?}");

    let (header, row) = fixture.must(table(fixture.cluster(), "repositories", "source.kuik.test-columns"));
    assert_eq!(header, ["NAME", "STATUS", "IMAGES", "AGE"]);
    assert_eq!(&row[..3], ["source.kuik.test-columns", "Ready", "1"]);

    fixture.must(fixture.cluster().delete(&pod));
    fixture.must(wait::until(CACHED, "the image to be unused", || {
        let (_, row) = table(fixture.cluster(), "cachedimages", &name)?;
        Ok((row[5] == "0" && !row[4].is_empty()).then_some(()))
    }));
    let unused = fixture.must(fixture.cluster().get(&["cachedimage", &name]));
    let users = unused["status"]["usedBy"]["pods"].as_array().map_or(0, Vec::len);
    assert_eq!(users, 0, "{}", unused["status"]);
}

#[test]
#[ignore = "needs Kubernetes"]
fn kubectl_kuik_finds_the_cache_nodes_and_lists_their_images() {
    let fixture = Fixture::with_kuik();
    let image = fixture.app_image("plugin:1");
    let pod = Pod::new("plugin", &image);
    fixture.must(fixture.cluster().start(&pod, RUNNING));
    fixture.must(fixture.cluster().wait_cached(&image, CACHED));
    let query = |arguments: &[&str]| -> Result<Value> {
        let text = fixture
            .cluster()
            .kubectl_kuik(&[arguments, &["--output", "json"]].concat())?;
        serde_json::from_str(&text).context("parse its output")
    };
    let status = fixture.must(query(&["status"]));
    assert_eq!(status["quorum"], true, "{status}");
    let names: Vec<&str> = status["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|node| node["name"].as_str())
        .collect();
    assert_eq!(
        names,
        [0, 1, 2].map(|ordinal| format!("kuik-kube-image-keeper-registry-{ordinal}"))
    );
    let images = fixture.must(query(&["images", "--namespace", NAMESPACE]));
    assert!(images.to_string().contains("plugin"), "{images}");
    let explained = fixture.must(query(&["explain", &format!("localhost:7439/{image}")]));
    assert_eq!(explained["cached"], true, "{explained}");
    let error = fixture
        .cluster()
        .kubectl_kuik(&["status", "--namespace", "default"])
        .unwrap_err();
    let error = format!("{error:#}");
    assert!(
        error.contains("no cache nodes of kube-image-keeper in namespace default"),
        "{error}"
    );
    fixture.must(fixture.cluster().delete(&pod));
}

/// Returns the header and the row of one object in the output of `kubectl get`.
fn table(cluster: &Cluster, kind: &str, name: &str) -> Result<(Vec<String>, Vec<String>)> {
    let text = cluster.kubectl(&["get", kind, name])?;
    let mut lines = text.lines();
    let header = lines.next().context("a header")?;
    let row = lines.next().context("a row")?;
    let starts = column_starts(header);
    Ok((cells(header, &starts), cells(row, &starts)))
}

/// Returns the positions at which the columns of `kubectl get` start: after two spaces or more.
fn column_starts(header: &str) -> Vec<usize> {
    let two_before = |at: usize| at == 0 || header[..at].ends_with("  ");
    let starts = header
        .char_indices()
        .filter(|(at, letter)| *letter != ' ' && two_before(*at));
    starts.map(|(at, _)| at).collect()
}

fn cells(line: &str, starts: &[usize]) -> Vec<String> {
    let ends = starts.iter().skip(1).copied().chain([line.len()]);
    let cells = starts
        .iter()
        .zip(ends)
        .map(|(start, end)| line.get(*start..end).unwrap_or("").trim());
    cells.map(str::to_owned).collect()
}

#[test]
#[ignore = "needs the test cluster"]
fn pod_restarts_on_another_node_while_its_source_and_a_cache_node_are_down() {
    let fixture = Fixture::own_with_kuik();
    let image = fixture.must(fixture.infra().publish_sized(Source::Public, "outage:1", 20));
    fixture.must(
        fixture
            .cluster()
            .apply(&Deployment::new("outage", &image, 1).manifest()),
    );
    fixture.must(
        fixture
            .cluster()
            .wait_for(&["deployment", "outage"], "available", RUNNING, is_available),
    );
    fixture.must(fixture.cluster().wait_cached(&image, CACHED));
    let first = fixture.must(only_node(fixture.cluster(), "outage"));
    fixture.must(fixture.cluster().kubectl(&["cordon", &first]));
    for node in fixture
        .must(fixture.cluster().nodes())
        .iter()
        .filter(|node| **node != first)
    {
        fixture.must(fixture.infra().remove_image(node, &image));
        let images = fixture.must(fixture.infra().images(node));
        assert!(
            !images.iter().any(|name| name.ends_with(&image)),
            "{node} has it already: {images:?}"
        );
    }

    fixture.must(fixture.infra().stop_sources());
    let cache_pod = fixture.must(a_pod_of(fixture.cluster(), "registry"));
    fixture.must(fixture.cluster().kubectl(&[
        "delete",
        "pod",
        "--namespace",
        NAMESPACE,
        &cache_pod,
        "--force",
        "--grace-period=0",
    ]));
    fixture.must(
        fixture
            .cluster()
            .kubectl(&["delete", "pod", "--selector", "app=outage", "--wait=false"]),
    );
    let restarted = wait::until(RUNNING, "the pod to restart", || {
        let pods = fixture.cluster().pods_of("outage")?;
        Ok(pods.into_iter().find(is_ready))
    });
    let (pod, took) = fixture.must(restarted);
    println!("restarted {:.1} s after it was deleted", took.as_secs_f64());
    assert_ne!(fixture.must(node_of(&pod)), first);

    fixture.must(fixture.infra().start_sources());
    fixture.must(fixture.cluster().kubectl(&["uncordon", &first]));
    fixture.must(fixture.cluster().kubectl(&["delete", "deployment", "outage"]));
    fixture.must(kubernetes_e2e::wait_ready(fixture.cluster(), READY_DEADLINE));
    let image = fixture.must(fixture.infra().publish(Source::Public, "after-outage:1"));
    let took = fixture.must(wait_until_rewritten(fixture.cluster(), &image));
    println!("new images are rewritten {:.1} s after the outage", took.as_secs_f64());
}

/// Waits until the webhook rewrites a new image, which it does once a cache node has found out that the source registry is
/// up again.
fn wait_until_rewritten(cluster: &Cluster, image: &str) -> Result<Duration> {
    let arguments = ["run", "new", "--image", image, "--dry-run=server", "--output=json"];
    let ((), took) = wait::until(READY_DEADLINE, "new images to be rewritten", || {
        let pod: Value = serde_json::from_str(&cluster.kubectl(&arguments)?)?;
        Ok(image_of(&pod)?.starts_with("localhost:").then_some(()))
    })?;
    Ok(took)
}

fn is_available(deployment: &Value) -> bool {
    deployment["status"]["availableReplicas"].as_u64().unwrap_or(0) > 0
}

fn only_node(cluster: &Cluster, app: &str) -> Result<String> {
    let pods = cluster.pods_of(app)?;
    Ok(node_of(pods.first().context("a pod")?)?.to_owned())
}

/// Returns the name of a pod of one of kuik's components.
fn a_pod_of(cluster: &Cluster, component: &str) -> Result<String> {
    let selector = format!("app.kubernetes.io/component={component}");
    let pods = cluster.list(&["pods", "--namespace", NAMESPACE, "--selector", &selector])?;
    Ok(name_of(pods.first().context("a pod")?)?.to_owned())
}

#[test]
#[ignore = "needs the test cluster"]
fn original_image_is_restored_on_a_node_without_a_proxy() {
    let fixture = Fixture::own_with_kuik();
    let image = fixture.must(fixture.infra().publish(Source::Public, "no-proxy:1"));
    let node = fixture.must(fixture.cluster().nodes()).pop().unwrap();
    let proxies = [
        "daemonsets",
        "--all-namespaces",
        "--selector=app.kubernetes.io/component=proxy",
    ];
    let affinity = fixture.must(fixture.cluster().list(&proxies))[0]["spec"]["template"]["spec"]["affinity"].take();
    fixture.must(remove_proxy(fixture.cluster(), &node));
    let pod = Pod::new("no-proxy", &image).on(&node);
    let took = fixture.must(fixture.cluster().start(&pod, RUNNING));
    println!("running {:.1} s after it was created", took.as_secs_f64());
    let found = fixture.must(fixture.cluster().pod(&pod));
    assert_eq!(fixture.must(image_of(&found)), image, "the original image is restored");
    let about = "involvedObject.name=no-proxy,reason=OriginalImageRestored";
    let events = fixture.must(fixture.cluster().list(&["events", "--field-selector", about]));
    assert_eq!(events.len(), 1, "an event reports it");
    fixture.must(fixture.cluster().delete(&pod));
    fixture.must(set_proxy_affinity(fixture.cluster(), &affinity));
    fixture.must(kubernetes_e2e::wait_ready(fixture.cluster(), READY_DEADLINE));
}

/// Excludes one node from the proxy's DaemonSet and waits until its pod there is deleted.
fn remove_proxy(cluster: &Cluster, node: &str) -> Result<()> {
    let other_nodes = json!([{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": [node]}]);
    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
        "nodeSelectorTerms": [{"matchExpressions": other_nodes}],
    }}});
    set_proxy_affinity(cluster, &affinity)?;
    wait::until(RUNNING, "the proxy to leave its node", || {
        let on_node = format!("spec.nodeName={node}");
        let pods = cluster.list(&["pods", "--namespace", PROXY_NAMESPACE, "--field-selector", &on_node])?;
        Ok(pods.is_empty().then_some(()))
    })?;
    kubernetes_e2e::wait_ready(cluster, READY_DEADLINE)
}

fn set_proxy_affinity(cluster: &Cluster, affinity: &Value) -> Result<()> {
    let patch = json!({"spec": {"template": {"spec": {"affinity": affinity}}}}).to_string();
    let names = cluster.list(&["daemonsets", "--namespace", PROXY_NAMESPACE])?;
    let name = name_of(names.first().context("a DaemonSet")?)?;
    let patching = [
        "patch",
        "daemonset",
        name,
        "--namespace",
        PROXY_NAMESPACE,
        "--patch",
        &patch,
    ];
    cluster.kubectl(&patching)?;
    Ok(())
}

#[test]
#[ignore = "needs the test cluster"]
fn uninstall_leaves_nothing_that_depends_on_kuik() {
    let mut fixture = Fixture::own_with_kuik();
    let image = fixture.must(fixture.infra().publish(Source::Public, "uninstall:1"));
    let running = Pod::new("uninstall-running", &image);
    fixture.must(fixture.cluster().start(&running, RUNNING));
    fixture.must(fixture.cluster().wait_cached(&image, CACHED));
    let waiting = Pod::new("uninstall-waiting", "source.kuik.test/not-there-yet:1");
    fixture.must(fixture.cluster().apply(&waiting.manifest()));
    fixture.forget_kuik();
    fixture.must(Installer::Helm3.uninstall(fixture.cluster(), fixture.image(), &[]));

    let webhooks =
        fixture.must(
            fixture
                .cluster()
                .kubectl(&["get", "mutatingwebhookconfigurations", "--output", "name"]),
        );
    assert_eq!(webhooks, "", "no webhook is left");
    let found = fixture.must(fixture.cluster().pod(&waiting));
    assert_eq!(fixture.must(image_of(&found)), "source.kuik.test/not-there-yet:1");
    assert!(found["metadata"]["finalizers"].is_null(), "no finalizer on a pod");
    fixture.must(fixture.infra().publish(Source::Public, "not-there-yet:1"));
    fixture.must(fixture.cluster().delete(&waiting));
    fixture.must(fixture.cluster().start(&waiting, RUNNING));
    let found = fixture.must(fixture.cluster().pod(&running));
    assert!(is_ready(&found), "running pods are not interrupted");
    // The CRDs and their objects stay. The objects can be deleted without a controller, because they have no
    // finalizers.
    fixture.must(
        fixture
            .cluster()
            .kubectl(&["delete", "cachedimages,repositories", "--all", "--timeout=20s"]),
    );
    for pod in [running, waiting] {
        fixture.must(fixture.cluster().delete(&pod));
    }
}
