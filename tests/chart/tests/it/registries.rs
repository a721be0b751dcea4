//! Tests of source registries in the values. If the programs would refuse one, the install fails with an explanation.

use serde_json::json;

use super::chart;

/// Returns the error for refused values, and checks that it is readable.
fn refused(chart: super::Chart) -> String {
    let error = chart.text().unwrap_err();
    assert!(
        !error.contains("executing"),
        "a template error instead of an explanation: {error}"
    );
    error
}

#[test]
#[ignore = "needs Helm"]
fn different_spellings_of_a_registry_are_merged() {
    let chart = chart();
    let hosts =
        json!({ "registry.test": { "realms": ["login.test"] }, "https://index.docker.io/v1/": { "insecure": true } });
    let chart = chart
        .set("insecureRegistries={Registry.test,http://plain.test:5000/v2/,http://usual.test:443}")
        .set_json(&format!("upstream.hosts={hosts}"));
    for file in ["cache-node.toml", "proxy.toml"] {
        let objects = chart.clone().render();
        let hosts = objects.configuration(file)["upstream"]["hosts"].clone();
        let expected = json!({
            "docker.io": { "insecure": true },
            "plain.test:5000": { "insecure": true, "url": "http://plain.test:5000" },
            "registry.test": { "insecure": true, "realms": ["login.test"] },
            "usual.test": { "insecure": true, "url": "http://usual.test:443" },
        });
        assert_eq!(serde_json::to_value(hosts).unwrap(), expected, "{file}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn chart_and_programs_refuse_the_same_registry_names() {
    let chart = chart();
    for (registry, is_valid) in [
        ("registry.test", true),
        ("10.0.0.1:5000", true),
        ("[fd00::1]:5000", true),
        ("registry.test:5000/team", false),
        ("*.test", false),
        ("10.0.0.0/8", false),
        ("registry.test:70000", false),
        ("my registry", false),
    ] {
        let key = json!({ registry: {} });
        let by_program: upstream::RawUpstreamConfig = serde_json::from_value(json!({ "hosts": key })).unwrap();
        assert_eq!(by_program.load().is_ok(), is_valid, "{registry}");
        let insecure = chart
            .clone()
            .set_json(&format!("insecureRegistries={}", json!([registry])));
        let host = chart.clone().set_json(&format!("upstream.hosts={key}"));
        for (value, chart) in [("insecureRegistries", insecure), ("upstream.hosts", host)] {
            if is_valid {
                chart.text().unwrap_or_else(|error| panic!("{registry}: {error}"));
            } else {
                let error = refused(chart);
                assert!(error.contains(&format!("{value}: {registry:?} ")), "{error}");
            }
        }
    }
}

#[test]
#[ignore = "needs Helm"]
fn invalid_rules_and_urls_are_refused() {
    let chart = chart();
    let with = |hosts: serde_json::Value| refused(chart.clone().set_json(&format!("upstream.hosts={hosts}")));
    for list in [
        json!(["https://alice:s3cret@registry.corp"]),
        json!(["alice:s3/cr@t@registry.corp"]),
    ] {
        let error = refused(chart.clone().set_json(&format!("insecureRegistries={list}")));
        assert!(error.contains("registry.corp") && !error.contains("s3"), "{error}");
    }
    assert!(!with(json!({ "alice:s3cret@registry.corp": {} })).contains("s3cret"));
    let at = |url: &str| json!({ "docker.io": { "url": url } });
    assert!(with(at("http://mirror.test:185000/x")).contains("a port that is not from 1 to 65535"));
    let error = with(at("http://alice:s3cret@mirror.test"));
    assert!(
        error.contains("upstream.credentialsSecret") && !error.contains("s3cret"),
        "{error}"
    );
    let two = json!({ "docker.io": { "url": "http://a.test" }, "index.docker.io": { "url": "http://b.test" } });
    assert!(with(two).contains("\"docker.io\" and \"index.docker.io\" are both docker.io"));
}

#[test]
#[ignore = "needs Helm"]
fn error_names_a_value_that_must_not_be_null() {
    let chart = chart();
    for (value, parent, key) in [
        ("registry.persistence.quota", "/registry/persistence", "quota"),
        ("webhook.pdb", "/webhook", "pdb"),
    ] {
        let error = refused(chart.clone().set(&format!("{value}=null")));
        assert!(error.contains(parent) && error.contains(key), "{error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn chart_and_programs_refuse_the_same_mirrors() {
    let chart = chart();
    for (mirror, is_valid) in [
        ("mirror.test", true),
        ("http://mirror.test:5000/v2/hub", true),
        ("ftp://mirror.test", false),
        ("https://mirror.test:70000", false),
        ("https://user:secret@mirror.test", false),
        ("https://registry.test/backup", false),
        ("registry.test/team/*=registry.test/old/*", true),
        ("registry.test/* = mirror.test:5000/a/b/*", true),
        ("registry.test/team/*=registry.test/team/*", false),
        ("registry.test/team/app=mirror.test/app", true),
        ("registry.test/team/app=mirror.test/*", false),
        ("registry.test/team/*=old/*", false),
        ("other.test/team/*=mirror.test/*", false),
        ("mirror.test/old/*", false),
    ] {
        let hosts = json!({ "registry.test": { "mirrors": [mirror] } });
        let by_program: upstream::RawUpstreamConfig = serde_json::from_value(json!({ "hosts": hosts })).unwrap();
        assert_eq!(by_program.load().is_ok(), is_valid, "{mirror}");
        let chart = chart.clone().set_json(&format!("upstream.hosts={hosts}"));
        if is_valid {
            let objects = chart.render();
            for file in ["cache-node.toml", "proxy.toml"] {
                let rendered = objects.configuration(file)["upstream"]["hosts"].clone();
                assert_eq!(serde_json::to_value(rendered).unwrap(), hosts, "{file}");
            }
        } else {
            let error = refused(chart);
            assert!(
                error.contains("upstream.hosts: the mirror") && !error.contains("secret@"),
                "{error}"
            );
        }
    }
}
