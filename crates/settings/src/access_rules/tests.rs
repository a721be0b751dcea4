//! Tests of the access rules.

use serde_json::{Value, json};

use super::*;

fn rules(written: Value) -> AccessRules {
    AccessRules::new(&serde_json::from_value::<Vec<_>>(written).unwrap())
}

fn repository(name: &str) -> Repository {
    name.parse().unwrap()
}

#[test]
fn first_matching_rule_decides() {
    let rules = rules(json!([
        {"repositories": "reg.test/billing/*", "namespaces": ["billing", "audit-*"]},
        {"repositories": "reg.test/*-prod", "namespaces": []},
        {"repositories": "reg.test/*", "namespaces": ["*"]},
    ]));
    for (namespace, name, expected) in [
        ("billing", "reg.test/billing/api", true),
        ("audit-eu", "reg.test:443/billing/api", true),
        ("billing-2", "reg.test/billing/api", false),
        ("shop", "reg.test/billing/api", false),
        ("shop", "reg.test/shop/api-prod", false),
        ("shop", "reg.test/shop/api", true),
        ("shop", "reg.test.other.test/shop/api", false),
    ] {
        assert_eq!(
            rules.admit(namespace, &repository(name)),
            expected,
            "{namespace} {name}"
        );
    }
    assert_eq!(rules.rule_for(&repository("other.test/reg.test/app")), None);
    assert_eq!(rules.problems(), [""; 0]);
}

#[test]
fn credentials_are_for_exactly_one_host() {
    let rules = rules(json!([
        {"repositories": "reg.test/open/*", "namespaces": ["*"]},
        {"repositories": "reg.test/*", "namespaces": ["*"], "credentials": "aws"},
        {"repositories": "reg.test-5000/*", "namespaces": ["*"], "credentials": "gcp"},
    ]));
    for (name, expected) in [
        ("reg.test/app", Some(Cloud::Aws)),
        ("reg.test:443/app", Some(Cloud::Aws)),
        ("reg.test/open/app", None),
        ("reg.test:5000/app", None),
        ("reg.test:8443/app", None),
        ("sub.reg.test/app", None),
        ("reg.test.other.test/app", None),
    ] {
        let found = rules.credentials_for(&repository(name));
        assert_eq!(found.map(|(_, cloud)| *cloud), expected, "{name}");
    }
}

#[test]
fn rule_with_a_mistake_stays_private_and_admits_nobody() {
    for (repositories, namespace, credentials, problem) in [
        ("*.reg.test/*", "*", "azure", "one host, without a *"),
        ("*", "*", "azure", "one host, without a *"),
        ("a.reg.test/*", "*", "google", "aws, gcp or azure"),
        ("a.reg.test/*", "a, b", "gcp", "only lower-case letters"),
    ] {
        let rules = rules(json!([
            {"repositories": repositories, "namespaces": ["team", namespace], "credentials": credentials},
            {"repositories": "*", "namespaces": ["*"]},
        ]));
        let app = repository("a.reg.test/app");
        assert!(
            rules.rule_for(&app).is_some() && !rules.admit("team", &app),
            "{problem}"
        );
        assert_eq!(rules.cloud_registries().count(), 0);
        let [reported] = rules.problems() else {
            panic!("{:?}", rules.problems())
        };
        assert!(reported.starts_with("access rule 1 ") && reported.contains(problem));
    }
}

#[test]
fn invalid_pattern_does_not_leave_its_repositories_to_a_later_rule() {
    let globs = ["reg.test/billing/**/*", "reg.test/billing.*", "reg.test/billing/.*"];
    let others = [
        "",
        "reg.test",
        "reg.test/billing/",
        "reg.test/Billing/*",
        "reg.test/billing/*:*",
        "*.test",
    ];
    for pattern in globs.into_iter().chain(others) {
        let rules = rules(json!([
            {"repositories": "reg.test/shop/*", "namespaces": ["shop"]},
            {"repositories": pattern, "namespaces": ["billing"]},
            {"repositories": "reg.test/*", "namespaces": ["*"]},
        ]));
        assert!(rules.admit("shop", &repository("reg.test/shop/api")));
        assert!(!rules.admit("shop", &repository("reg.test/billing/api")), "{pattern}");
        assert!(rules.has_gap(), "{pattern}");
        assert!(rules.problems()[0].starts_with("access rule 2 and the rules after it"));
    }
}

#[test]
fn advice_is_a_rule_for_registries_of_clouds() {
    let advice = |name| AccessRules::default().advice("shop", &repository(name));
    for (name, pattern, cloud) in [
        (
            "123456789012.dkr.ecr.eu-west-1.amazonaws.com/shop/api",
            "123456789012.dkr.ecr.eu-west-1.amazonaws.com/*",
            "aws",
        ),
        ("us-docker.pkg.dev/corp/shop/api", "us-docker.pkg.dev/corp/*", "gcp"),
        ("corp.azurecr.io/api", "corp.azurecr.io/*", "azure"),
    ] {
        let rule = format!("{{repositories: '{pattern}', namespaces: ['shop'], credentials: {cloud}}}");
        assert_eq!(advice(name), Some(format!("add to access.rules: {rule}")));
        let pasted = rules(json!([{"repositories": pattern, "namespaces": ["shop"], "credentials": cloud}]));
        assert!(pasted.admit("shop", &repository(name)) && pasted.credentials_for(&repository(name)).is_some());
        assert_eq!(pasted.advice("shop", &repository(name)), None);
    }
    assert_eq!(advice("corp.azurecr.io.other.test/api"), None);
}
