//! Tests of installs that cannot work, and of the values files for platforms.

use serde_json::{Value, json};

use super::chart;
use super::cluster::Cluster;

fn refusal(objects: &[Value], values: &str) -> Option<String> {
    let cluster = Cluster::new("1.34.0", objects.to_vec());
    chart().with_cluster(&cluster).set(values).text().err()
}

#[test]
#[ignore = "needs Helm"]
fn install_without_an_image_is_refused_with_the_command_that_works() {
    let message = refusal(&[], "image.registry=kuik.invalid").unwrap();
    assert!(message.contains("\n  make install REGISTRY="), "{message}");
}

#[test]
#[ignore = "needs Helm"]
fn install_whose_claims_nothing_can_bind_is_refused() {
    let message = refusal(&[], "registry.persistence.enabled=true").unwrap();
    assert!(
        message.contains("--set registry.persistence.storageClass=NAME"),
        "{message}"
    );
    let named = "registry.persistence.enabled=true,registry.persistence.storageClass=later";
    assert_eq!(refusal(&[], named), None);
}

#[test]
#[ignore = "needs Helm"]
fn claims_of_a_missing_class_are_to_be_deleted_only_if_none_has_data() {
    let claim = |ordinal: u32, phase: &str| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"storageClassName": "old"}, "status": {"phase": phase},
            "metadata": {"name": format!("kuik-data-kuik-kube-image-keeper-registry-{ordinal}"), "namespace": "kuik-system"},
        })
    };
    let corrected = "registry.persistence.storageClass=new";
    let message = refusal(&[claim(0, "Pending"), claim(1, "Pending")], corrected).unwrap();
    assert!(message.contains("delete persistentvolumeclaims"), "{message}");
    assert_eq!(refusal(&[claim(0, "Pending"), claim(1, "Bound")], corrected), None);
}

#[test]
#[ignore = "needs Helm"]
fn crds_of_another_release_are_refused_with_the_command_that_takes_them_over() {
    let of_release = |name: &str| {
        let annotations = json!({"meta.helm.sh/release-name": name, "meta.helm.sh/release-namespace": "kuik-system"});
        [json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "cachedimages.kuik.enix.io", "annotations": annotations},
        })]
    };
    let message = refusal(&of_release("other"), "crds.install=true").unwrap();
    let command = "kubectl annotate --overwrite crd cachedimages.kuik.enix.io meta.helm.sh/release-name=kuik ";
    assert!(
        message.contains(command) && message.contains("helm uninstall other"),
        "{message}"
    );
    assert_eq!(refusal(&of_release("other"), "crds.install=false"), None);
    assert_eq!(refusal(&of_release("kuik"), "crds.install=true"), None);
}

#[test]
#[ignore = "needs Helm"]
fn values_of_each_platform_combine_with_those_for_production_and_large_images() {
    for (platform, expected) in [
        ("eks-auto", "provisioner: ebs.csi.eks.amazonaws.com"),
        ("talos", "pod-security.kubernetes.io/enforce: privileged"),
        ("rke2", "/var/lib/rancher/rke2/agent/etc/containerd/certs.d"),
    ] {
        let files = ["production", "large-images", platform].map(|name| format!("values-{name}.yaml"));
        let chart = files.iter().fold(chart(), |chart, file| chart.file(file));
        let mode = if platform == "eks-auto" { "rewrite" } else { "mirror" };
        let text = chart.set(&format!("mode={mode}")).text().unwrap();
        assert!(text.contains(expected) && text.contains("storage: 500Gi"), "{platform}");
        assert!(!text.contains("do-not-disrupt"), "{platform}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn values_of_the_production_guide_turn_on_what_its_checklist_names() {
    let guide = std::fs::read_to_string(super::files::workspace_root().join("docs/start/production.md")).unwrap();
    let (_, rest) = guide.split_once("```yaml\n").unwrap();
    let values = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&values, rest.split_once("```").unwrap().0).unwrap();
    let chart = chart().file("values-production.yaml");
    let text = chart.file(values.path().to_str().unwrap()).text().unwrap();
    for expected in [
        "storage: 100Gi",
        "kind: CronJob",
        "kind: PrometheusRule",
        "kind: ServiceMonitor",
        "nodePort: 30439",
        "requiredDuringSchedulingIgnoredDuringExecution",
    ] {
        assert!(text.contains(expected), "{expected}");
    }
}
