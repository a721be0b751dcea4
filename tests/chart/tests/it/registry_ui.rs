//! Tests of the web page's objects, `registryUI`.

use serde_json::{Value, json};

use super::{Chart, Objects, chart};

const NAME: &str = "kuik-kube-image-keeper-registry-ui";
const SECRET: &str = "kuik-kube-image-keeper-registry-ui-basic-auth";

fn enabled() -> Chart {
    chart().set("registryUI.enabled=true")
}

fn pod<'a>(objects: &'a Objects, deployment: &str) -> &'a Value {
    &objects.get("Deployment", deployment)["spec"]["template"]
}

fn generates_password(objects: &Objects) -> bool {
    let container = &pod(objects, "kuik-kube-image-keeper-controllers")["spec"]["containers"][0];
    let argument = json!(format!("--login-secret={SECRET}"));
    container["args"].as_array().unwrap().contains(&argument)
}

#[test]
#[ignore = "needs Helm"]
fn page_is_off_by_default_and_changes_no_other_object() {
    let without = chart().render();
    assert!(!without.names().iter().any(|name| name.contains("registry-ui")));
    let mut with = enabled().set("registryUI.auth.password=secret").render();
    with.0
        .retain(|object| object["metadata"]["labels"]["app.kubernetes.io/component"] != "registry-ui");
    assert_eq!(with, without);
}

#[test]
#[ignore = "needs Helm"]
fn login_is_generated_given_or_in_an_existing_secret() {
    let generated = enabled().render();
    assert_eq!(generated.get("Secret", SECRET)["data"], json!({"username": "YWRtaW4="}));
    assert!(generates_password(&generated));

    let given = enabled()
        .set("registryUI.auth.username=u,registryUI.auth.password=p")
        .render();
    assert_eq!(
        given.get("Secret", SECRET)["data"],
        json!({"username": "dQ==", "password": "cA=="})
    );
    assert!(!generates_password(&given));
    // The type must be that of kube-image-keeper v1, which also took a number as the password.
    let numeric = enabled().set("registryUI.auth.password=12345678").render();
    let secret = numeric.get("Secret", SECRET);
    assert_eq!(
        [&secret["type"], &secret["data"]["password"]],
        ["kubernetes.io/basic-auth", "MTIzNDU2Nzg="]
    );

    let existing = enabled().set("registryUI.auth.existingSecret=mine").render();
    assert_eq!(
        pod(&existing, NAME)["spec"]["volumes"][0]["secret"]["secretName"],
        "mine"
    );
    assert!(existing.of("Secret").count() == 0 && !generates_password(&existing));
}

#[test]
#[ignore = "needs Helm"]
fn only_the_pages_own_objects_select_its_pods() {
    let objects = chart().file("ci/all-values.yaml").render();
    let labels = &pod(&objects, "kuik-registry-ui")["metadata"]["labels"];
    let selects = |object: &&Value| {
        let spec = &object["spec"];
        let selector = spec.get("selector").or(spec.get("podSelector"));
        let selector = selector.and_then(|selector| selector.get("matchLabels").unwrap_or(selector).as_object());
        selector.is_some_and(|selector| selector.iter().all(|(key, value)| labels[key] == *value))
    };
    let mut selecting = Objects(objects.0.iter().filter(selects).cloned().collect()).names();
    selecting.sort();
    let expected = ["Deployment", "NetworkPolicy", "Service"].map(|kind| format!("{kind}/kuik-registry-ui"));
    assert_eq!(selecting, expected);

    // These values close the cache nodes' admin port to everyone but Prometheus.
    let ingress = objects.get("NetworkPolicy", "kuik-registry")["spec"]["ingress"].as_array();
    let admin = ingress.unwrap().iter().find(|rule| rule["ports"][0]["port"] == 8080);
    let selector = &objects.get("Deployment", "kuik-registry-ui")["spec"]["selector"];
    assert_eq!(admin.unwrap()["from"][1]["podSelector"], *selector);
}

#[test]
#[ignore = "needs Helm"]
fn page_may_listen_on_port_80_with_any_user_id() {
    let objects = enabled().set("openshift=true").render();
    let security = &pod(&objects, NAME)["spec"]["securityContext"];
    let sysctl = json!({"name": "net.ipv4.ip_unprivileged_port_start", "value": "80"});
    assert_eq!(
        (&security["sysctls"], &security["runAsUser"]),
        (&json!([sysctl]), &Value::Null)
    );
}

#[test]
#[ignore = "needs Helm"]
fn values_of_v1_work_except_for_the_image() {
    let values = json!({
        "enabled": true,
        "image": {"repository": "parabuzzle/craneoperator", "pullPolicy": "Always", "tag": "2.2.5"},
        "auth": {"username": "ops", "password": ""},
        "resources": {"limits": {"cpu": "1"}},
        "imagePullSecrets": [{"name": "pull"}],
        "podAnnotations": {"a": "b"},
        "podSecurityContext": {"runAsUser": 1000},
        "securityContext": {},
        "nodeSelector": {"pool": "system"},
        "tolerations": [{"operator": "Exists"}],
        "affinity": {},
    });
    let chart = chart().set_json(&format!("registryUI={values}"));
    let objects = chart.render();
    let pod = pod(&objects, NAME);
    let (spec, container) = (&pod["spec"], &pod["spec"]["containers"][0]);
    assert!(container["image"].as_str().unwrap().starts_with("kuik.invalid/"));
    assert_eq!(container["resources"]["limits"]["cpu"], "1");
    assert_eq!(pod["metadata"]["annotations"], values["podAnnotations"]);
    assert_eq!(spec["securityContext"]["runAsUser"], 1000);
    assert_eq!(spec["nodeSelector"]["pool"], "system");
    for key in ["imagePullSecrets", "tolerations"] {
        assert_eq!(spec[key], values[key]);
    }
    let notes = chart.set("docker-registry-ui.enabled=true").notes();
    for words in [
        "log in as ops",
        &format!("get secret {SECRET}"),
        &format!("port-forward deployment/{NAME} 8080:80"),
        "registryUI.image: not used",
        "set registryUI.enabled",
    ] {
        assert!(notes.contains(words), "{words}: {notes}");
    }
}

// `helm upgrade --reuse-values --set registryUI.enabled=true` from a chart without these values.
#[test]
#[ignore = "needs Helm"]
fn page_needs_none_of_its_default_values() {
    let values: Value = serde_yaml_ng::from_str(&super::files::read("values.yaml")).unwrap();
    let keys = values["registryUI"].as_object().unwrap().keys();
    let without = keys.fold(chart(), |chart, key| chart.set(&format!("registryUI.{key}=null")));
    let objects = without.set("registryUI.enabled=true").render();
    assert_eq!(objects, enabled().render());
    assert!(generates_password(&objects));
    assert_eq!(chart().set("registryUI=null").render(), chart().render());
}
