//! Tests of the access rules.

use super::{Objects, chart};

const RULE: &str = r#"access.rules=[{"repositories": "reg.test/*", "namespaces": ["a-*"], "credentials": "aws"}]"#;

#[test]
#[ignore = "needs Helm"]
fn cache_nodes_and_controllers_get_the_same_rules_without_a_restart() {
    let chart = chart();
    let with_rule = chart
        .clone()
        .set_json(RULE)
        .set("access.instanceCredentials=true")
        .render();

    let expected = r#"rules = [{ repositories = "reg.test/*", namespaces = ["a-*"], credentials = "aws" }]"#;
    let expected: toml::Table = expected.parse().unwrap();
    let [node, controller] = ["cache-node.toml", "controller.toml"].map(|file| with_rule.configuration(file));
    assert_eq!(
        [&node["access"]["rules"], &controller["access"]["rules"]],
        [&expected["rules"]; 2]
    );
    assert_eq!(node["access"]["instance_credentials"].as_bool(), Some(true));
    let pods = |objects: &Objects| objects.pods().map(|(_, pod)| pod.clone()).collect::<Vec<_>>();
    assert_eq!(pods(&with_rule), pods(&chart.render()));
}

#[test]
#[ignore = "needs Helm"]
fn mistakes_in_rules_fail_the_install() {
    for (right, wrong, expected) in [
        ("reg.test/*", "*.reg.test/*", "must begin with one host"),
        ("reg.test/*", "reg.test/app:1", "without https:// or a tag"),
        ("reg.test/*", "reg.test", "like registry.corp/*"),
        ("reg.test/*", "reg.test/team/", "like registry.corp/*"),
        ("reg.test/*", "reg.test/Team/*", "in lower case"),
        ("reg.test/*", "reg.test/team/**/*", "would protect less"),
        ("reg.test/*", "reg.test/team.*", "would protect less"),
        ("aws", "amazon", "credentials"),
    ] {
        let error = chart().set_json(&RULE.replace(right, wrong)).text().unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn notes_say_how_to_move_the_identity_of_v1() {
    let annotations = r#"serviceAccount.annotations={"eks.amazonaws.com/role-arn": "role"}"#;
    let chart = chart().set_json(annotations);
    let notes = chart.notes();
    assert!(
        notes.contains("Move eks.amazonaws.com/role-arn to registry.serviceAccount.annotations"),
        "{notes}"
    );
    assert!(notes.contains("kuik-system/kuik-kube-image-keeper-registry"), "{notes}");

    let notes = chart
        .set_json(&format!("registry.{annotations}"))
        .set_json(RULE)
        .notes();
    assert!(!notes.contains("role-arn"), "{notes}");
}

#[test]
#[ignore = "needs Helm"]
fn notes_name_a_wrong_cloud_and_a_missing_star() {
    let notes = chart()
        .set_json(&RULE.replace("reg.test/*", "corp.azurecr.test/team"))
        .notes();
    for expected in [r#"needs "credentials: azure""#, "write corp.azurecr.test/team/*"] {
        assert!(notes.contains(expected), "{notes}");
    }
}
