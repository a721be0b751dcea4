//! Tests that only pods with valid credentials get private images.

use std::time::Duration;

use anyhow::{Result, ensure};
use kubernetes_e2e::pods::{image_of, is_ready};
use kubernetes_e2e::{Cluster, Fixture, PASSWORD, Pod, Source, pull_secret, pull_secret_of, wait};

use crate::full::{CACHED, RUNNING, leak};

/// A password that the registry rejects.
const WRONG: &str = "canary-wrong-77d1";

/// How long to watch a pod that must not start: several pull attempts of the kubelet.
const OBSERVED: Duration = Duration::from_secs(20);

/// Time for a proxy to learn which private repositories its node may pull. It asks every five seconds.
const PROXY_LEARNS: Duration = Duration::from_secs(15);

#[test]
#[ignore = "long: 170 s, needs the test cluster"]
fn private_image_is_served_only_to_namespaces_with_its_secret() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    for namespace in ["team", "other"] {
        fixture.must(cluster.make_namespace(namespace));
    }
    fixture.must(cluster.apply(&pull_secret("pull", "team")));
    let image = fixture.must(infra.publish(Source::Private, "team/app:1"));
    let nodes = fixture.must(cluster.nodes());

    // The first pod of a namespace pulls with its own secret. This gives the namespace a grant for the repository.
    let first = Pod::new("first", &image)
        .namespace("team")
        .pull_secret("pull")
        .on(&nodes[0]);
    fixture.must(cluster.start(&first, RUNNING));
    fixture.must(cluster.wait_cached(&image, CACHED));

    fixture.must(infra.stop_sources());
    let second = Pod::new("second", &image)
        .namespace("team")
        .pull_secret("pull")
        .on(&nodes[1]);
    fixture.must(cluster.start(&second, RUNNING));
    let found = fixture.must(cluster.pod(&second));
    assert_eq!(fixture.must(image_of(&found)), format!("localhost:7439/{image}"));
    fixture.must(infra.start_sources());

    fixture.must(cluster.apply(&pull_secret_of("wrong", "other", WRONG)));
    for (name, requested, secret) in [
        ("plain", image.clone(), None),
        ("rewritten", format!("localhost:7439/{image}"), None),
        ("wrong", image.clone(), Some("wrong")),
    ] {
        let pod = Pod::new(name, &requested).namespace("other").on(&nodes[2]);
        let pod = secret.into_iter().fold(pod, Pod::pull_secret);
        fixture.must(cluster.apply(&pod.manifest()));
        fixture.must(never_runs(cluster, &pod, &image));
        fixture.must(cluster.delete(&pod));
    }
    // Private images are also served without a quorum of cache nodes.
    fixture.must(infra.stop_sources());
    fixture.must(scale(cluster, 1));
    let third = Pod::new("third", &image)
        .namespace("team")
        .pull_secret("pull")
        .on(&nodes[2]);
    fixture.must(cluster.start(&third, RUNNING));
    let found = fixture.must(cluster.pod(&third));
    assert_eq!(fixture.must(image_of(&found)), format!("localhost:7439/{image}"));
    fixture.must(scale(cluster, 3));
    fixture.must(infra.start_sources());

    fixture.must(leak::check(&fixture, &[PASSWORD, WRONG]));
    for pod in [first, second, third] {
        fixture.must(cluster.delete(&pod));
    }
}

#[test]
#[ignore = "long: 70 s, needs the test cluster"]
fn public_manifest_that_names_private_layers_starts_no_pod() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    for namespace in ["team", "other"] {
        fixture.must(cluster.make_namespace(namespace));
    }
    fixture.must(cluster.apply(&pull_secret("pull", "team")));
    let image = fixture.must(infra.publish(Source::Private, "team/secret:1"));
    let nodes = fixture.must(cluster.nodes());
    let owner = Pod::new("owner", &image)
        .namespace("team")
        .pull_secret("pull")
        .on(&nodes[0]);
    fixture.must(cluster.start(&owner, RUNNING));
    fixture.must(cluster.wait_cached(&image, CACHED));

    // The public source gets the image, and loses its last layer, which no other image has.
    let host = Source::Public.host();
    let script = format!(
        r#"set -e
        skopeo copy --quiet --src-creds puller:{PASSWORD} --src-tls-verify=false --dest-tls-verify=false docker://{image} docker://{host}/pub/decoy:1
        layer=$(skopeo inspect --tls-verify=false --format '{{{{range .Layers}}}}{{{{println .}}}}{{{{end}}}}' docker://{host}/pub/decoy:1 | grep . | tail -1)
        curl --silent --fail --request DELETE http://{host}/v2/pub/decoy/blobs/$layer
        echo $layer"#
    );
    let layer = fixture.must(infra.exec(&nodes[2], &["sh", "-c", &script]));
    let decoy = Pod::new("decoy", &format!("{host}/pub/decoy:1"))
        .namespace("other")
        .on(&nodes[2]);
    assert!(
        cluster.start(&decoy, OBSERVED).is_err(),
        "the pod runs with the private layer"
    );
    let found = fixture.must(cluster.pod(&decoy));
    assert_eq!(
        fixture.must(image_of(&found)),
        format!("localhost:7439/{host}/pub/decoy:1")
    );
    let url = format!("http://localhost:7439/v2/{host}/pub/decoy/blobs/{}", layer.trim());
    let curl = [
        "curl",
        "--silent",
        "--output",
        "/dev/null",
        "--write-out",
        "%{http_code}",
        &url,
    ];
    assert_eq!(fixture.must(infra.exec(&nodes[2], &curl)), "404");
    for pod in [owner, decoy] {
        fixture.must(cluster.delete(&pod));
    }
}

#[test]
#[ignore = "long: 90 s, needs the test cluster"]
fn node_whose_pod_is_gone_gets_no_private_image_while_the_cache_nodes_are_down() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let nodes = fixture.must(cluster.nodes());
    let (image, first) = cached_private_image(&fixture, "team/left:1");
    let [leaving, staying] = [1, 2].map(|at| {
        let pod = Pod::new(&format!("left-{at}"), &image).namespace("team");
        let pod = pod.pull_secret("pull").on(&nodes[at]);
        fixture.must(cluster.start(&pod, RUNNING));
        pod
    });
    let url = "http://localhost:7439/v2/private.kuik.test/team/left/manifests/1";
    let accept = "Accept: application/vnd.oci.image.manifest.v1+json";
    let curl = ["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "-H", accept, url];
    let status_on = |node: &str| fixture.must(infra.exec(node, &curl));
    assert_eq!(status_on(&nodes[1]), "200");

    fixture.must(cluster.delete(&leaving));
    // A request would tell the proxy that the pod is gone. It has to find that out by itself.
    std::thread::sleep(PROXY_LEARNS);
    fixture.must(scale(cluster, 0));
    assert_ne!(status_on(&nodes[1]), "200");
    assert_eq!(status_on(&nodes[2]), "200", "its pod still runs");

    fixture.must(scale(cluster, 3));
    for pod in [first, staying] {
        fixture.must(cluster.delete(&pod));
    }
}

#[test]
#[ignore = "long: 30 s, needs the test cluster"]
fn plugin_lists_and_explains_private_images_and_those_without_a_tag() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let (private, first) = cached_private_image(&fixture, "team/listed:1");
    let tagged = fixture.must(infra.publish(Source::Public, "team/by-digest:1"));
    let inspect = [
        "skopeo",
        "inspect",
        "--tls-verify=false",
        "--format={{.Digest}}",
        &format!("docker://{tagged}"),
    ];
    let digest = fixture.must(infra.exec(&fixture.must(cluster.nodes())[0], &inspect));
    let by_digest = tagged.replace(":1", &format!("@{}", digest.trim()));
    let second = Pod::new("by-digest", &by_digest);
    fixture.must(cluster.start(&second, RUNNING));
    fixture.must(cluster.wait_cached(&by_digest, CACHED));

    let kuik = |words: &[&str]| {
        let text = fixture.must(cluster.kubectl_kuik(words));
        println!("{text}");
        text
    };
    let images = kuik(&["images"]);
    let row = |name: &str| images.lines().find(|line| line.contains(name)).unwrap_or_default();
    // The first pod of a namespace pulls a private image directly.
    assert!(
        row("team/listed").ends_with("complete, desired, private, bypassed"),
        "{images}"
    );
    assert!(row("team/by-digest").ends_with("complete, desired"), "{images}");
    for image in [&private, &by_digest, digest.trim(), &digest[..19]] {
        let text = kuik(&["explain", image]);
        assert!(
            text.contains(" is cached for ") && !text.contains("registry-"),
            "{text}"
        );
    }
    assert!(kuik(&["explain", "private.kuik.test/team/listed:2"]).contains(" is NOT cached"));
    for pod in [first, second] {
        fixture.must(cluster.delete(&pod));
    }
}

/// Publishes a private image, runs it on the first node in the namespace `team`, and waits until it is cached.
fn cached_private_image(fixture: &Fixture, name: &str) -> (String, Pod) {
    let cluster = fixture.cluster();
    fixture.must(cluster.make_namespace("team"));
    fixture.must(cluster.apply(&pull_secret("pull", "team")));
    let image = fixture.must(fixture.infra().publish(Source::Private, name));
    let pod = Pod::new("first", &image).namespace("team").pull_secret("pull");
    let pod = pod.on(&fixture.must(cluster.nodes())[0]);
    fixture.must(cluster.start(&pod, RUNNING));
    fixture.must(cluster.wait_cached(&image, CACHED));
    (image, pod)
}

/// Scales the cache nodes and waits until exactly `replicas` are ready.
fn scale(cluster: &Cluster, replicas: u32) -> Result<()> {
    let set = "statefulset/kuik-kube-image-keeper-registry";
    let replicas = replicas.to_string();
    let change = format!("--replicas={replicas}");
    cluster.kubectl(&["--namespace", "kuik-system", "scale", set, &change])?;
    wait::until(CACHED, &format!("{replicas} cache nodes"), || {
        let counts = "--output=jsonpath={.status.replicas} {.status.readyReplicas}";
        let counts = cluster.kubectl(&["--namespace", "kuik-system", "get", set, counts])?;
        // Kubernetes omits a count of 0 ready pods.
        let expected = if replicas == "0" {
            replicas.clone()
        } else {
            format!("{replicas} {replicas}")
        };
        Ok((counts.trim() == expected).then_some(()))
    })?;
    Ok(())
}

/// Checks that the pod keeps its original image and does not start.
pub(super) fn never_runs(cluster: &Cluster, pod: &Pod, image: &str) -> Result<()> {
    let started = wait::until(OBSERVED, "a pod that must not start", || {
        let found = cluster.pod(pod)?;
        ensure!(image_of(&found)? == image, "its image is {}", image_of(&found)?);
        Ok(is_ready(&found).then_some(()))
    });
    ensure!(started.is_err(), "the pod runs a private image without a grant");
    let found = cluster.pod(pod)?;
    ensure!(image_of(&found)? == image, "its image is {}", image_of(&found)?);
    Ok(())
}
