//! Tests of the alerts and the dashboard.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use daemon::telemetry::help_texts;

use super::files::{read, workspace_root};

const PREFIX: &str = "kube_image_keeper_";

fn names_in(text: &str) -> BTreeSet<String> {
    let starts = text.match_indices(PREFIX).map(|(start, _)| &text[start..]);
    let name = |rest: &str| {
        rest.chars()
            .take_while(|c| c.is_ascii_alphanumeric() || *c == '_')
            .collect::<String>()
    };
    starts.map(name).collect()
}

#[test]
fn alerts_and_dashboard_use_existing_metrics() {
    let metrics = BTreeSet::from_iter(help_texts().map(|(name, _)| name));
    let used = names_in(&(read("files/alerts.yaml") + &read("files/dashboards/kube-image-keeper.json")));
    assert!(used.len() > 10, "{used:?}");
    let known = |name: &&String| {
        let bare = ["_bucket", "_sum", "_count"]
            .iter()
            .find_map(|suffix| name.strip_suffix(suffix))
            .unwrap_or(name);
        metrics.contains(bare) || metrics.contains(name.as_str())
    };
    let unknown: Vec<&String> = used.iter().filter(|name| !known(name)).collect();
    assert!(unknown.is_empty(), "unknown metrics: {unknown:?}");
}

fn alerts() -> Vec<serde_json::Value> {
    let groups: Vec<serde_json::Value> = serde_yaml_ng::from_str(&read("files/alerts.yaml")).unwrap();
    groups[0]["rules"].as_array().unwrap().clone()
}

#[test]
fn important_metrics_have_alerts() {
    let alerts = alerts();
    for (name, metric) in [
        ("KubeImageKeeperWebhookAway", "kube_image_keeper_webhook_proxies_ready"),
        ("KubeImageKeeperNoLeader", "kube_image_keeper_controller_is_leader"),
        (
            "KubeImageKeeperActionsFail",
            "kube_image_keeper_controller_actions_failed_total",
        ),
        (
            "KubeImageKeeperCertificateEnds",
            "kube_image_keeper_controller_certificate_not_after_timestamp",
        ),
    ] {
        let alert = alerts.iter().find(|alert| alert["alert"] == name);
        let expression = alert.unwrap_or_else(|| panic!("no {name}"))["expr"].as_str().unwrap();
        assert!(names_in(expression).contains(metric), "{expression}");
    }
}

fn promtool(arguments: &[&str], directory: &Path) {
    let output = Command::new("promtool").args(arguments).current_dir(directory).output();
    let output = output.expect("tools/setup system has installed promtool");
    let text = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "promtool {arguments:?}: {}", text.concat());
}

#[test]
#[ignore = "needs Helm"]
fn alerts_fire_only_when_they_should() {
    let cases = include_str!("../data/alerts.yaml");
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, groups: &[serde_json::Value]| {
        let rules = serde_json::json!({ "groups": groups }).to_string();
        std::fs::write(directory.path().join(name), rules).unwrap();
    };
    let mut groups: Vec<serde_json::Value> = serde_yaml_ng::from_str(&read("files/alerts.yaml")).unwrap();
    write("complete.yaml", &groups);
    promtool(&["check", "rules", "complete.yaml"], directory.path());
    // Without this, the cases would have to repeat all texts.
    for rule in groups[0]["rules"].as_array_mut().unwrap() {
        rule.as_object_mut().unwrap().remove("annotations");
    }
    write("alerts.yaml", &groups);
    std::fs::write(directory.path().join("cases.yaml"), cases).unwrap();
    promtool(&["test", "rules", "cases.yaml"], directory.path());

    let cases: serde_json::Value = serde_yaml_ng::from_str(cases).unwrap();
    let cases: Vec<&serde_json::Value> = cases["tests"].as_array().unwrap().iter().collect();
    for alert in alerts() {
        for fires in [true, false] {
            let is_tried = cases.iter().map(|case| &case["alert_rule_test"][0]).any(|case| {
                case["alertname"] == alert["alert"] && case["exp_alerts"].as_array().unwrap().is_empty() != fires
            });
            assert!(is_tried, "no case in which {} fires is {fires}", alert["alert"]);
        }
    }
}

/// The page that alerts link to needs a section for each alert.
#[test]
fn alerts_have_a_runbook() {
    let page_of_alerts = std::fs::read_to_string(workspace_root().join("docs/runbooks/alerts.md")).unwrap();
    for alert in alerts() {
        let heading = format!("\n## {}\n", alert["alert"].as_str().unwrap());
        assert!(
            page_of_alerts.contains(&heading),
            "missing in docs/runbooks/alerts.md:{heading}"
        );
    }
}

#[test]
fn alerts_are_complete_and_have_different_names() {
    let alerts = alerts();
    let names: BTreeSet<&str> = alerts.iter().map(|alert| alert["alert"].as_str().unwrap()).collect();
    assert_eq!(names.len(), alerts.len());
    for alert in &alerts {
        let expression = alert["expr"].as_str().unwrap();
        assert_eq!(
            expression.matches('(').count(),
            expression.matches(')').count(),
            "{expression}"
        );
        let severity = alert["labels"]["severity"].as_str().unwrap();
        assert!(["critical", "warning", "info"].contains(&severity), "{alert}");
        for text in [
            &alert["for"],
            &alert["annotations"]["summary"],
            &alert["annotations"]["description"],
        ] {
            assert!(text.as_str().is_some_and(|text| !text.is_empty()), "{alert}");
        }
    }
}

#[test]
fn dashboard_panels_have_different_ids() {
    let text = read("files/dashboards/kube-image-keeper.json");
    let dashboard: serde_json::Value = serde_json::from_str(&text).unwrap();
    let ids: BTreeSet<i64> = dashboard["panels"]
        .as_array()
        .unwrap()
        .iter()
        .map(|panel| panel["id"].as_i64().unwrap())
        .collect();
    assert_eq!(ids.len(), dashboard["panels"].as_array().unwrap().len());
}

/// A query without these matchers would mix other installs into the figures of the chosen one.
#[test]
fn dashboard_selects_every_metric_by_cluster_and_install() {
    const MATCHERS: &str = r#"{cluster=~"$cluster",kuik_install=~"$install""#;
    let text = read("files/dashboards/kube-image-keeper.json");
    let dashboard: serde_json::Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    for target in panels.filter_map(|panel| panel["targets"].as_array()).flatten() {
        let query = target["expr"].as_str().unwrap();
        assert_eq!(
            query.matches(PREFIX).count(),
            query.matches(MATCHERS).count(),
            "{query}"
        );
    }
}

/// Prometheus also creates a target for each container without ports, such as sidecars that users add.
#[test]
#[ignore = "needs Helm"]
fn proxies_are_scraped_once_despite_sidecars() {
    let chart = super::chart();
    let objects = chart.set("proxy.podMonitor.create=true").render();
    let monitor = objects.get("PodMonitor", "kuik-kube-image-keeper-proxy");
    let keep = &monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0];
    let daemon_set = objects.get("DaemonSet", "kuik-kube-image-keeper-proxy");
    assert_eq!(keep["action"], "keep");
    assert_eq!(
        keep["regex"],
        daemon_set["spec"]["template"]["spec"]["containers"][0]["name"]
    );
}
