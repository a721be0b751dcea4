//! Tests of the shared port and the parent cache.

use super::{Objects, chart};

const SHARE: &str = "share.registries={a.test},share.accountsSecret=accounts,share.tlsSecret=tls";
const PARENT: &str = "upstream.parent.url=https://parent.test,upstream.parent.registries={a.test}";

#[test]
#[ignore = "needs Helm"]
fn port_is_closed_unless_values_say_for_what_and_for_whom() {
    assert!(!chart().text().unwrap().contains(":5003"));
    for (mistake, expected) in [
        ("share.accountsSecret=", "nobody could pull"),
        ("share.tlsSecret=", "either share.tlsSecret"),
        ("share.registries={*}", "registries"),
        ("upstream.parent.url=https://parent.test", "registries"),
    ] {
        let error = chart().set(SHARE).set(mistake).text().unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert!(
        chart()
            .set(SHARE)
            .warnings()
            .contains("all that upstream.credentialsSecret can read")
    );
}

#[test]
#[ignore = "needs Helm"]
fn earlier_versions_get_none_of_the_keys() {
    let rule = r#"access.rules=[{"repositories": "a.test/*", "namespaces": [], "accounts": ["ci"]}]"#;
    let objects = chart().set(SHARE).set(PARENT).set_json(rule).render();
    for key in ["[share]", "[upstream.parent]", "accounts = "] {
        assert!(objects.configuration_text("cache-node.toml").contains(key));
        let maps = objects.of("ConfigMap").filter(|map| map.to_string().contains(key));
        assert_eq!(maps.count(), 1, "{key}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn parent_restarts_no_pod() {
    let pods = |objects: Objects| objects.pods().map(|(_, pod)| pod.clone()).collect::<Vec<_>>();
    assert_eq!(pods(chart().set(PARENT).render()), pods(chart().render()));
}
