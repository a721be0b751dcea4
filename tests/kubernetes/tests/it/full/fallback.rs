//! Tests of pods that cannot pull their original image, and fall back to the cache.

use std::time::Duration;

use anyhow::{Result, ensure};
use kubernetes_e2e::pods::{image_of, is_ready};
use kubernetes_e2e::{Cluster, Fixture, Pod, Source, pull_secret, wait, wait_ready};
use serde_json::{Value, json};

use crate::full::backup::lose_all_volumes;
use crate::full::object_store::{CONTINUED, SAVED, Store, VALUES, wait_saved, wait_store};
use crate::full::{CACHED, READY, RUNNING};

const SYSTEM: &str = "kube-system";

/// Timeout for a pod to fall back and start. The controller waits for 20 s, and retries after a minute at most.
const FALLEN_BACK: Duration = Duration::from_secs(120);

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn pods_of_a_fallback_namespace_start_without_their_registry_and_without_dns() {
    let values = "controllers.webhook.fallbackNamespaces={kube-system},controllers.webhook.ignoredImages={/ignored}";
    let mut fixture = Fixture::own_with_values(&["--set", values]);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let nodes = fixture.must(cluster.nodes());
    let [dns, agent, ignored] = ["infra/dns:1", "infra/agent:1", "infra/ignored:1"]
        .map(|name| fixture.must(infra.publish(Source::Public, name)));
    let private = fixture.must(infra.publish(Source::Private, "infra/secret:1"));
    fixture.must(cluster.make_namespace("cni"));
    fixture.must(cluster.apply(&pull_secret("pull", SYSTEM)));
    let system = |name: &str, image: &str, node: usize| Pod::new(name, image).namespace(SYSTEM).on(&nodes[node]);
    for (name, image) in [
        ("dns", &dns),
        ("agent", &agent),
        ("ignored", &ignored),
        ("secret", &private),
    ] {
        let first = system(name, image, 0).pull_secret("pull");
        fixture.must(cluster.start(&first, RUNNING));
        fixture.must(cluster.wait_cached(image, CACHED));
        assert_eq!(fixture.must(image_of(&fixture.must(cluster.pod(&first)))), image);
    }
    fixture.must(infra.pull(&nodes[1], &agent));

    fixture.must(infra.stop_sources());
    let dns_servers = fixture.must(set_dns_servers(cluster, json!([])));
    let stay = [
        (system("opted-out", &dns, 2).direct(), &dns),
        (system("excluded", &ignored, 2), &ignored),
        (Pod::new("stranger", &private).namespace("cni").on(&nodes[2]), &private),
    ];
    for (pod, _) in &stay {
        fixture.must(cluster.apply(&pod.manifest()));
    }
    // Its init container has run from an image that the node has.
    let with_setup = system("dns-2", &dns, 1);
    let mut manifest = with_setup.manifest();
    manifest["spec"]["initContainers"] = json!([{"name": "setup", "image": agent, "args": ["true"]}]);
    fixture.must(cluster.apply(&manifest));
    let of_private = system("secret-2", &private, 1).pull_secret("pull");
    fixture.must(cluster.apply(&of_private.manifest()));
    let networks = [(SYSTEM, 2), ("cni", 0)].map(|(namespace, node)| {
        Pod::new("network", &agent)
            .namespace(namespace)
            .on(&nodes[node])
            .always()
    });
    for network in &networks {
        let mut manifest = network.manifest();
        manifest["spec"]["hostNetwork"] = json!(true);
        manifest["spec"]["priorityClassName"] = json!("system-node-critical");
        fixture.must(cluster.apply(&manifest));
    }

    let started = fixture.must(falls_back(cluster, &with_setup, &dns));
    assert_eq!(started["spec"]["initContainers"][0]["image"], agent);
    fixture.must(falls_back(cluster, &of_private, &private));
    for network in &networks {
        fixture.must(falls_back(cluster, network, &agent));
    }
    for (pod, image) in &stay {
        let found = fixture.must(cluster.pod(pod));
        assert!(!is_ready(&found) && fixture.must(image_of(&found)) == *image, "{found}");
        assert_eq!(found["metadata"]["annotations"]["kuik.enix.io/fallback"], Value::Null);
    }

    fixture.must(set_dns_servers(cluster, dns_servers));
    fixture.must(cluster.kubectl(&["delete", "pods", "--all", "--namespace", SYSTEM]));
    fixture.must(cluster.kubectl(&["delete", "pods", "--all", "--namespace", "cni"]));
    fixture.forget_kuik();
}

#[test]
#[ignore = "long: 300 s, needs the test cluster and an object store"]
fn pods_that_are_created_while_the_cache_returns_from_its_bucket_start_by_themselves() {
    let mut fixture = Fixture::own_with_values(&["--set", VALUES]);
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let nodes = fixture.must(cluster.nodes());
    fixture.must(fixture.must(Store::new(&fixture)).install(&fixture));
    fixture.must(cluster.apply(&pull_secret("pull", "default")));
    let images =
        [Source::Public, Source::Private].map(|source| fixture.must(infra.publish_sized(source, "shop/web:1", 5)));
    let pods = |node: &str| {
        let pod = |(at, image): (usize, &String)| {
            Pod::new(&format!("web-{at}-{node}"), image)
                .pull_secret("pull")
                .on(node)
        };
        images.iter().enumerate().map(pod).collect::<Vec<_>>()
    };
    for (first, image) in pods(&nodes[0]).iter().zip(&images) {
        fixture.must(cluster.start(first, RUNNING));
        fixture.must(cluster.wait_cached(image, CACHED));
    }
    // These two images, and that of the store.
    fixture.must(wait_store(cluster, "the uploads", |store| {
        store["objects"]["bytes"].as_u64() > Some(15 << 20)
    }));
    fixture.must(wait_saved(cluster));
    std::thread::sleep(SAVED);

    fixture.must(infra.stop_sources());
    fixture.must(lose_all_volumes(cluster));
    fixture.must(wait_ready(cluster, READY));
    let waiting = pods(&nodes[1]);
    for pod in &waiting {
        fixture.must(cluster.apply(&pod.manifest()));
        fixture.must(wait_failed_directly(cluster, pod));
    }
    let back = wait::until(CONTINUED, "the saved state", || {
        cluster.wait_cached(&images[0], CACHED).map(Some)
    });
    println!("the image was back after {:.0?}", fixture.must(back).1);
    for (pod, image) in waiting.iter().zip(&images) {
        fixture.must(falls_back(cluster, pod, image));
    }

    for pod in waiting.iter().chain(&pods(&nodes[0])) {
        fixture.must(cluster.delete(pod));
    }
    fixture.must(cluster.kubectl(&["delete", "secret", "pull"]));
    fixture.must(Store::remove(cluster));
    fixture.remove_kuik();
}

/// Waits until a pod has its original image, and cannot pull it.
fn wait_failed_directly(cluster: &Cluster, pod: &Pod) -> Result<()> {
    let has_failed = || {
        let found = cluster.pod(pod)?;
        let reason = found["status"]["containerStatuses"][0]["state"]["waiting"]["reason"].as_str();
        let has_failed = matches!(reason, Some("ErrImagePull" | "ImagePullBackOff"));
        Ok((has_failed && !image_of(&found)?.starts_with("localhost:")).then_some(()))
    };
    wait::until(RUNNING, "a failed direct pull", has_failed).map(drop)
}

/// Waits until a pod runs `image` from the cache because it fell back, and returns it.
fn falls_back(cluster: &Cluster, pod: &Pod, image: &str) -> Result<Value> {
    let took = cluster.wait_running(pod, FALLEN_BACK)?;
    println!("{image} ran after another {took:.0?}");
    let found = cluster.pod(pod)?;
    ensure!(image_of(&found)? == format!("localhost:7439/{image}"), "{found}");
    let annotations = &found["metadata"]["annotations"];
    ensure!(annotations["kuik.enix.io/fallback"].is_string(), "{annotations}");
    ensure!(annotations["original-image-app"] == image, "{annotations}");
    Ok(found)
}

/// Replaces the endpoints of the Service that pods use for DNS, and returns the previous ones.
fn set_dns_servers(cluster: &Cluster, endpoints: Value) -> Result<Value> {
    let slice = ["endpointslice", "kube-dns", "--namespace", SYSTEM];
    let before = cluster.get(&slice)?["endpoints"].take();
    let patch = json!({"endpoints": endpoints}).to_string();
    cluster.kubectl(&[&["patch"], &slice[..], &["--type=merge", "--patch", &patch]].concat())?;
    Ok(before)
}
