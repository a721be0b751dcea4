//! Tests of the chart against a real API server.

use anyhow::Result;
use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Cluster, Fixture, NAMESPACE, Pod, Source};

use crate::full::{CACHED, RUNNING};

/// A values file of kuik v1.
const V1_VALUES: &str = "../../charts/kube-image-keeper/ci/kuik-v1-values.yaml";

const CHART: &str = "../../charts/kube-image-keeper";

#[test]
#[ignore = "long: 90 s, needs the test cluster"]
fn chart_installs_with_a_values_file_of_v1() {
    pod_starts_with(V1_VALUES, "v1-values");
}

#[test]
#[ignore = "long: 90 s, needs the test cluster"]
fn chart_installs_with_the_values_for_production() {
    pod_starts_with(&format!("{CHART}/values-production.yaml"), "production");
}

fn pod_starts_with(values: &str, name: &str) {
    let values = std::fs::canonicalize(values).unwrap();
    let values = ["--values", values.to_str().unwrap()];
    let mut fixture = Fixture::own_with_values(&values);
    let image = fixture.must(fixture.infra().publish(Source::Public, &format!("{name}:1")));
    let pod = Pod::new(name, &image);
    fixture.must(fixture.cluster().start(&pod, RUNNING));
    let found = fixture.must(fixture.cluster().pod(&pod));
    assert_eq!(fixture.must(image_of(&found)), format!("localhost:7439/{image}"));
    fixture.must(fixture.cluster().wait_cached(&image, CACHED));
    fixture.must(fixture.cluster().delete(&pod));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 30 s, needs Kubernetes"]
fn rendered_manifests_pass_strict_validation() {
    let fixture = Fixture::with_kuik();
    let chart = std::fs::canonicalize(CHART).unwrap();
    let version = fixture.must(fixture.cluster().version());
    let files = std::fs::read_dir(&chart).unwrap().map(|entry| entry.unwrap().path());
    for values in
        files.filter(|path| path.extension().is_some_and(|end| end == "yaml") && !path.ends_with("Chart.yaml"))
    {
        let rendered = fixture.must(fixture.cluster().helm(&[
            "template",
            "--kube-version",
            &version,
            // Another release name than the installed one, so that all objects are new.
            "another",
            chart.to_str().unwrap(),
            "--namespace",
            NAMESPACE,
            "--values",
            values.to_str().unwrap(),
        ]));
        fixture.must(fixture.cluster().apply_strictly_dry(&rendered));
    }
}

/// A cache node whose claim is never bound would never start.
#[test]
#[ignore = "long: 10 s, needs the test cluster"]
fn volumes_are_claimed_only_if_the_cluster_can_provide_them() {
    let fixture = Fixture::bare_own();
    let cluster = fixture.cluster();
    let too_many = ["--set", "registry.replicas=99"];
    assert!(!fixture.must(claims_volumes(cluster, &too_many)));
    for (provisioner, driver, expected) in [
        ("example.org/directories", "disk.csi.azure.com", true),
        ("kubernetes.io/aws-ebs", "disk.csi.azure.com", false),
        ("k8s.io/minikube-hostpath", "disk.csi.azure.com", false),
        ("kubernetes.io/aws-ebs", "ebs.csi.aws.com", true),
    ] {
        let storage = storage(provisioner, driver);
        fixture.must(cluster.apply_manifests(&storage));
        let claims = fixture.must(claims_volumes(cluster, &[]));
        fixture.must(cluster.delete_manifests(&storage));
        assert_eq!(claims, expected, "{provisioner} with {driver}");
    }
}

/// Returns a new default StorageClass, a CSI driver, and an unbound claim that another installation has left.
fn storage(provisioner: &str, driver: &str) -> String {
    format!(
        r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: newest, annotations: {{storageclass.kubernetes.io/is-default-class: "true"}}}}
provisioner: {provisioner}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {{name: {driver}}}
spec: {{attachRequired: true}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: kuik-data-another-kube-image-keeper-registry-0, namespace: default}}
spec: {{storageClassName: newest, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
"#
    )
}

/// Whether the chart claims volumes on this cluster, which helm inspects while it renders the chart.
fn claims_volumes(cluster: &Cluster, values: &[&str]) -> Result<bool> {
    let chart = std::fs::canonicalize(CHART)?;
    let chart = chart.to_string_lossy();
    let version = cluster.version()?;
    let command = ["template", "--kube-version", &version, "another", &chart];
    let own = "--set=image.registry=system.kuik.test,crds.install=false";
    let lookups = ["--namespace", "default", "--dry-run=server", own];
    let rendered = cluster.helm(&[command.as_slice(), &lookups, values].concat())?;
    Ok(rendered.contains("volumeClaimTemplates:"))
}
