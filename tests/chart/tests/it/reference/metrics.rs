//! The reference pages of the metrics. Types and labels come from the macro calls that register the metrics.

use std::collections::BTreeMap;

use daemon::telemetry::help_texts;
use testkit::reference::assert_current;

use super::{sources, table};

/// Each page, and the crates whose metrics it lists.
const PAGES: [(&str, &[&str]); 4] = [
    ("docs/reference/metrics/cache-node.md", &["cache-node", "raft"]),
    ("docs/reference/metrics/proxy.md", &["proxy"]),
    ("docs/reference/metrics/webhook.md", &["webhook"]),
    ("docs/reference/metrics/controller.md", &["controller"]),
];

#[derive(Debug, PartialEq)]
struct Metric {
    kind: &'static str,
    labels: Vec<String>,
}

/// Returns the metrics that these crates register, by name.
fn registered(packages: &[&str]) -> BTreeMap<String, Metric> {
    let mut metrics = BTreeMap::new();
    for file in packages.iter().flat_map(|package| sources(package)) {
        for kind in ["counter", "gauge", "histogram"] {
            for call in file.split(&format!("{kind}!(")).skip(1) {
                let arguments = arguments(call);
                let name = name(arguments[0], &file);
                let labels = arguments[1..].iter().map(|argument| label(argument, name)).collect();
                if let Some(other) = metrics.insert(name.to_owned(), Metric { kind, labels }) {
                    assert_eq!(metrics[name], other, "{name} is registered in two ways");
                }
            }
        }
    }
    metrics
}

/// Returns the arguments of a call, given the text after its opening parenthesis.
fn arguments(call: &str) -> Vec<&str> {
    let (mut arguments, mut start, mut depth) = (Vec::new(), 0, 1);
    for (at, character) in call.char_indices() {
        depth += i32::from(character == '(') - i32::from(character == ')');
        if depth == 0 || (depth == 1 && character == ',') {
            arguments.extend(Some(call[start..at].trim()).filter(|argument| !argument.is_empty()));
            start = at + 1;
        }
        if depth == 0 {
            break;
        }
    }
    arguments
}

fn name<'a>(argument: &'a str, file: &'a str) -> &'a str {
    let constant = file.split_once(&format!("const {argument}: &str ="));
    let name = constant.map_or(argument, |(_, value)| value).split('"').nth(1);
    name.unwrap_or_else(|| panic!("the metric name {argument} must be a literal, or a constant of its file"))
}

fn label(argument: &str, name: &str) -> String {
    let label = argument.strip_prefix('"').and_then(|rest| rest.split_once("\" =>"));
    let (label, _) = label.unwrap_or_else(|| panic!("the labels of {name} must be written as \"label\" => value"));
    format!("`{label}`")
}

#[test]
fn reference_pages_are_current() {
    let mut help = BTreeMap::from_iter(help_texts());
    for (page, packages) in PAGES {
        let rows = registered(packages).into_iter().map(|(name, Metric { kind, labels })| {
            let text = help.remove(name.as_str());
            let text = text.unwrap_or_else(|| panic!("no help text for {name} in crates/daemon/src/telemetry/help.rs"));
            let has_buckets = name.ends_with("_seconds") || name.ends_with("_bytes");
            assert!(
                kind != "histogram" || has_buckets,
                "{name} would be served as a summary"
            );
            [format!("`{name}`"), kind.to_owned(), labels.join(", "), text.to_owned()]
        });
        assert_current(page, &table(["metric", "type", "labels", "meaning"], rows));
    }
    assert!(help.is_empty(), "no component registers {help:?}");
}
