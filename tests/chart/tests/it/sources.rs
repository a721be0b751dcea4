//! Tests of the cache nodes' settings for source registries: credentials, HTTP proxies and CA certificates.

use serde_json::{Value, json};

use super::chart;

fn named<'value>(list: &'value Value, name: &str) -> Option<&'value Value> {
    list.as_array()?.iter().find(|item| item["name"] == name)
}

#[test]
#[ignore = "needs Helm"]
fn cache_nodes_get_the_credentials_of_a_secret() {
    let chart = chart();
    let objects = chart.clone().set("upstream.credentialsSecret=docker-hub").render();
    let file = objects.configuration("cache-node.toml")["upstream"]["credentials_file"].clone();
    let file = file.as_str().unwrap();
    for (object, pod) in objects.pods() {
        let volume = named(&pod["spec"]["volumes"], "credentials");
        let is_cache_node = object["kind"] == "StatefulSet";
        assert_eq!(volume.is_some(), is_cache_node, "{}", object["metadata"]["name"]);
        let Some(volume) = volume else { continue };
        let expected = json!({
            "secretName": "docker-hub", "defaultMode": 0o440, "optional": true,
            "items": [
                { "key": ".dockercfg", "path": "config.json" },
                { "key": ".dockerconfigjson", "path": "config.json" },
            ],
        });
        assert_eq!(
            volume["secret"], expected,
            "a missing Secret must not prevent the pod's start"
        );
        let mount = named(&pod["spec"]["containers"][0]["volumeMounts"], "credentials").unwrap();
        let path = format!("{}/config.json", mount["mountPath"].as_str().unwrap());
        assert_eq!((path.as_str(), &mount["readOnly"]), (file, &json!(true)));
    }
    assert!(objects.configuration("proxy.toml").get("upstream").is_none());
    let without = chart.render().configuration("cache-node.toml");
    assert!(without.get("upstream").is_none(), "{without}");
}

/// Cache nodes and proxies would ignore such a value and then reach no source.
#[test]
#[ignore = "needs Helm"]
fn unsupported_http_proxy_is_refused() {
    let chart = chart();
    let with = |path: &str, name: &str, value: &str| {
        let chart = chart.clone().set(&format!("{path}[0].name={name}"));
        chart.set(&format!("{path}[0].value={value}")).text()
    };
    for path in ["controllers.env", "registry.env", "proxy.env"] {
        for (name, value) in [
            ("HTTPS_PROXY", "ftp://us:secret@p:3128"),
            ("HTTPS_PROXY", "socks4://p:1080"),
            ("HTTPS_PROXY", "http://"),
        ] {
            let error = with(path, name, value).unwrap_err();
            let expected = format!("{name} must be the URL of a proxy");
            assert!(error.contains(&format!("{path}: {expected}")), "{error}");
            assert!(!error.contains("secret"), "{error}");
            let refused = upstream::ProxyRules::new(None, Some(value), "").unwrap_err();
            assert!(refused.to_string().starts_with(&expected), "{refused}");
        }
        assert!(with(path, "all_proxy", "socks4://p:1080").is_err(), "{path}");
        for value in [
            "http://us:pw@p:3128",
            "p:3128",
            "HTTP://p:3128/",
            "https://us:pw@p",
            "socks5://us:pw@p:1080",
            "socks5h://p",
            "",
        ] {
            with(path, "http_proxy", value).unwrap_or_else(|error| panic!("{path} {value}: {error}"));
            assert!(
                value.is_empty() || upstream::ProxyRules::new(Some(value), None, "").is_ok(),
                "{value}"
            );
        }
        with(path, "no_proxy", "https://not.a.proxy").unwrap_or_else(|error| panic!("{path}: {error}"));
    }
}

#[test]
#[ignore = "needs Helm"]
fn unused_http_proxy_of_v1s_controllers_is_not_checked() {
    let chart = chart();
    let chart = chart
        .set("controllers.env[0].name=HTTPS_PROXY")
        .set("controllers.env[0].value=socks4://p:1080");
    assert!(chart.text().is_err());
    let own = chart
        .set("registry.env[0].name=https_proxy")
        .set("registry.env[0].value=p:3128");
    own.text().expect("the cache nodes have their own");
}

#[test]
#[ignore = "needs Helm"]
fn notes_name_the_namespaces_that_need_the_ca_certificates() {
    let chart = chart();
    let notes = chart.notes();
    assert!(!notes.contains("rootCertificateAuthorities"), "{notes}");
    let chart = chart
        .set("rootCertificateAuthorities.secretName=corporate")
        .set("rootCertificateAuthorities.keys={root.pem}");
    let line = |chart: &super::Chart| {
        let notes = chart.notes();
        let line = notes
            .lines()
            .find(|line| line.starts_with("- rootCertificateAuthorities: "));
        line.unwrap_or_else(|| panic!("{notes}")).to_owned()
    };
    let two_namespaces = line(&chart.clone());
    assert!(
        two_namespaces.contains("in namespace kuik-system and in kuik-system-proxy"),
        "{two_namespaces}"
    );
    let one_namespace = line(&chart.set("proxy.namespaceOverride=kuik-system"));
    assert!(
        one_namespace.contains("in namespace kuik-system. Pods"),
        "{one_namespace}"
    );
}
