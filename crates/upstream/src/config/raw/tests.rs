use std::fs;

use super::*;
use crate::config::HostRule;

fn load(json: &str) -> Result<UpstreamConfig, String> {
    let raw: RawUpstreamConfig = serde_json::from_str(json).map_err(|error| error.to_string())?;
    raw.load().map_err(|error| error.to_string())
}

fn host(text: &str) -> SourceHost {
    text.parse().unwrap()
}

/// A folder with a certificate and its key, and a rule that uses them.
fn client_certificate() -> (tempfile::TempDir, RawHostRule) {
    let directory = tempfile::tempdir().unwrap();
    let signed = rcgen::generate_simple_self_signed(vec!["quay.io".to_owned()]).unwrap();
    let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| directory.path().join(name));
    fs::write(&certificate, signed.cert.pem()).unwrap();
    fs::write(&key, signed.signing_key.serialize_pem()).unwrap();
    let rule = RawHostRule {
        ca_files: vec![certificate.clone()],
        client_certificate: Some(certificate),
        client_key: Some(key),
        ..RawHostRule::default()
    };
    (directory, rule)
}

fn with_rule(rule: RawHostRule) -> RawUpstreamConfig {
    RawUpstreamConfig {
        hosts: BTreeMap::from([("quay.io".to_owned(), rule)]),
        ignore_proxy_environment: true,
        ..RawUpstreamConfig::default()
    }
}

#[test]
fn user_agent_need_not_be_ascii() {
    let config = load(r#"{"user_agent": "kuik (Büro)"}"#).unwrap();
    assert_eq!(config.user_agent, "kuik (Büro)");
}

#[test]
fn unset_values_get_defaults() {
    let json = r#"{"ignore_proxy_environment": true, "header_timeout_ms": 1500,
        "hosts": {"docker.io": {"url": "http://127.0.0.1:5000"}, "registry.corp:5000": {"insecure": true}}}"#;
    let config = load(json).unwrap();
    assert_eq!(config.timeouts.headers, Duration::from_millis(1500));
    assert_eq!(config.connect_timeout, crate::CONNECT_TIMEOUT);
    let hub = config.rule(&SourceHost::docker_hub()).unwrap();
    assert_eq!(hub.url.to_string(), "http://127.0.0.1:5000/v2/");
    let corp = config.rule(&host("registry.corp:5000")).unwrap();
    assert_eq!(
        (corp.insecure, corp.url.to_string()),
        (true, "https://registry.corp:5000/v2/".to_owned())
    );
    assert!(config.knows(&host("docker.io:443")) && !config.knows(&host("quay.io")));
}

#[test]
fn download_limits_that_would_stop_all_downloads_are_refused() {
    for (key, lowest) in [("connections_max", 1), ("background_bytes_per_second", 100_000)] {
        let with = |value: u64| load(&format!(r#"{{"hosts": {{"registry.test": {{"{key}": {value}}}}}}}"#));
        assert!(with(lowest).is_ok());
        let expected = format!("hosts.\"registry.test\".{key} must be at least {lowest}; leave it out for no limit");
        assert_eq!(with(lowest - 1).unwrap_err(), expected);
    }
}

#[test]
fn files_are_read_once_and_checked() {
    let (directory, rule) = client_certificate();
    let auths = directory.path().join("config.json");
    fs::write(&auths, r#"{"auths": {"quay.io": {"username": "u", "password": "p"}}}"#).unwrap();
    let raw = RawUpstreamConfig {
        credentials_file: Some(auths),
        ..with_rule(rule)
    };
    let config = raw.load().unwrap();
    let rule = config.rule(&host("quay.io")).unwrap();
    let identity = rule.identity.as_ref().unwrap();
    assert_eq!((rule.extra_roots.len(), identity.chain.len()), (1, 1));
    assert!(!config.credentials.find(&host("quay.io"), "a").is_empty());
    assert!(config.warnings.is_empty(), "{:?}", config.warnings);
}

#[test]
fn a_key_may_be_a_host_or_its_url() {
    for (key, name, url) in [
        (
            "https://registry.test:5000",
            "registry.test:5000",
            "https://registry.test:5000/v2/",
        ),
        (
            "http://registry.test:5000/",
            "registry.test:5000",
            "http://registry.test:5000/v2/",
        ),
        ("Registry.test/", "registry.test", "https://registry.test:443/v2/"),
        ("registry.test:443", "registry.test", "https://registry.test:443/v2/"),
        ("registry.test", "registry.test:443", "https://registry.test:443/v2/"),
        (
            "https://index.docker.io/v1/",
            "docker.io",
            "https://registry-1.docker.io:443/v2/",
        ),
        ("docker.io:443", "docker.io", "https://registry-1.docker.io:443/v2/"),
    ] {
        let config = load(&format!(r#"{{"hosts": {{"{key}": {{}}}}}}"#)).unwrap();
        let rule = config
            .rule(&host(name))
            .unwrap_or_else(|| panic!("{key} is not {name}"));
        assert_eq!(rule.url.to_string(), url, "{key}");
    }
}

#[test]
fn two_different_rules_for_one_host_are_an_error() {
    let two = |first: &str, second: &str, rule: &str| {
        load(&format!(r#"{{"hosts": {{"{first}": {{}}, "{second}": {rule}}}}}"#))
    };
    for (first, second) in [
        ("docker.io", "index.docker.io"),
        ("REGISTRY.test", "registry.test"),
        ("registry.test", "registry.test:443"),
        ("https://registry.test/", "registry.test"),
    ] {
        let error = two(first, second, r#"{"insecure": true}"#).unwrap_err();
        assert!(
            error.contains(&format!("{first:?}")) && error.contains(&format!("{second:?}")),
            "{error}"
        );
        assert!(two(first, second, "{}").is_ok(), "both rules are equal");
    }
    assert!(two("registry.test", "registry.test:5000", r#"{"insecure": true}"#).is_ok());
}

#[test]
fn a_rule_is_found_by_any_name_of_its_host() {
    let mut raw = with_rule(RawHostRule::default());
    raw.hosts
        .insert("https://index.docker.io/v1/".to_owned(), RawHostRule::default());
    raw.rule_mut(&SourceHost::docker_hub()).insecure = true;
    raw.rule_mut(&host("ghcr.io")).insecure = true;
    raw.rule_mut(&host("quay.io:443")).url = Some("https://m.test".to_owned());
    assert_eq!(raw.hosts.len(), 3);
    assert_eq!(raw.hosts["quay.io"].url.as_deref(), Some("https://m.test"));
    assert!(raw.hosts["https://index.docker.io/v1/"].insecure && raw.hosts["ghcr.io"].insecure);
}

#[test]
fn errors_name_key_and_host() {
    let table = [
        (r#"{"host": {}}"#, "host"),
        (r#"{"hosts": {"quay.io": {"insecur": true}}}"#, "insecur"),
        (r#"{"hosts": {"quay io": {}}}"#, "quay io"),
        (r#"{"hosts": {"quay.io/team": {}}}"#, "quay.io/team"),
        (r#"{"hosts": {"*.quay.io": {}}}"#, "*.quay.io"),
        (r#"{"hosts": {"quay.io": {"url": "quay.io"}}}"#, "quay.io"),
        (r#"{"hosts": {"quay.io": {"client_key": "/k"}}}"#, "client_certificate"),
        (r#"{"connect_timeout_ms": 0}"#, "connect_timeout_ms"),
        (r#"{"user_agent": "a\nb"}"#, "user_agent"),
    ];
    for (json, expected) in table {
        let error = load(json).unwrap_err();
        assert!(error.contains(expected), "{json}: {error}");
    }
}

#[test]
fn an_invalid_rule_affects_only_its_own_host() {
    let json = r#"{"ignore_proxy_environment": true, "hosts": {
        "10.0.0.300:5000": {"insecure": true}, "registry.test:70000": {},
        "a.test": {"url": "https://m.test?x"}, "b.test": {"url": "https://"}, "c.test": {"url": "https://m.test:50OO"},
        "d.test": {"client_certificate": "/certificate.pem"}, "good.test": {"url": "http://m.test"}}}"#;
    let mut raw: RawUpstreamConfig = serde_json::from_str(json).unwrap();
    raw.relative_to(Path::new("/etc/kuik/proxy.toml"));
    assert!(raw.load().is_err());
    let config = raw.load_tolerantly().unwrap();
    assert_eq!(config.warnings.len(), 6, "{:?}", config.warnings);
    for key in [
        "10.0.0.300:5000",
        "registry.test:70000",
        "a.test",
        "b.test",
        "c.test",
        "d.test",
    ] {
        let is_about_key =
            |warning: &&String| warning.starts_with("/etc/kuik/proxy.toml: hosts") && warning.contains(key);
        assert_eq!(
            config.warnings.iter().filter(is_about_key).count(),
            1,
            "{key}: {:?}",
            config.warnings
        );
    }
    let rule = |name: &str| config.rule(&host(name)).unwrap();
    assert!(
        ["a.test", "b.test", "c.test"]
            .iter()
            .all(|name| rule(name).unusable.is_some())
    );
    assert!(rule("d.test").missing_identity.is_some() && rule("d.test").unusable.is_none());
    assert_eq!(*rule("good.test"), HostRule::at("http://m.test".parse().unwrap()));
}

#[test]
fn the_rule_that_checks_certificates_wins_over_another_for_the_same_host() {
    let insecure = r#"{"insecure": true}"#;
    for (first, second, expected) in [
        (insecure, r#"{"url": "https://m.test"}"#, "https://m.test"),
        (r#"{"url": "https://m.test"}"#, insecure, "https://m.test"),
        (
            r#"{"url": "https://m.test"}"#,
            r#"{"url": "http://m.test"}"#,
            "https://m.test",
        ),
        (r#"{"url": "http://m.test"}"#, "{}", "http://m.test"),
        (
            r#"{"url": "https://m.test"}"#,
            r#"{"url": "https://n.test"}"#,
            "https://n.test",
        ),
    ] {
        let json = format!(r#"{{"hosts": {{"docker.io": {first}, "index.docker.io": {second}}}}}"#);
        let raw: RawUpstreamConfig = serde_json::from_str(&json).unwrap();
        let config = raw.load_tolerantly().unwrap();
        let rule = config.rule(&SourceHost::docker_hub()).unwrap();
        assert_eq!(*rule, HostRule::at(expected.parse().unwrap()), "{json}");
    }
}

#[test]
fn an_unreadable_file_is_named_and_does_not_affect_the_others() {
    let (directory, valid) = client_certificate();
    let [certificate, missing, cut] =
        ["certificate.pem", "missing.pem", "cut.pem"].map(|name| directory.path().join(name));
    let pem = fs::read_to_string(&certificate).unwrap();
    fs::write(&cut, format!("{pem}{}", &pem[..100])).unwrap();
    let cas = RawHostRule {
        ca_files: vec![missing.clone(), cut, certificate.clone()],
        ..RawHostRule::default()
    };
    let config = with_rule(cas).load().unwrap();
    let rule = config.rule(&host("quay.io")).unwrap();
    assert_eq!(rule.extra_roots.len(), 2);
    assert_eq!(rule.missing_roots, config.warnings);
    let [first, second] = &config.warnings[..] else {
        panic!("{:?}", config.warnings)
    };
    assert!(
        first.starts_with("hosts.\"quay.io\".ca_files: ") && first.contains("missing.pem is unreadable"),
        "{first}"
    );
    assert!(
        second.contains("cut.pem certificate 2 (line ") && second.ends_with("has no END line"),
        "{second}"
    );

    for (change, cause) in [
        (
            RawHostRule {
                client_key: Some(missing.clone()),
                ..valid.clone()
            },
            "missing.pem is unreadable",
        ),
        (
            RawHostRule {
                client_certificate: Some(missing),
                ..valid.clone()
            },
            "missing.pem is unreadable",
        ),
        (
            RawHostRule {
                client_key: Some(certificate),
                ..valid.clone()
            },
            "contains no private key",
        ),
    ] {
        let config = with_rule(change).load().unwrap();
        let rule = config.rule(&host("quay.io")).unwrap();
        let problem = rule.missing_identity.as_ref().unwrap();
        assert!(
            rule.identity.is_none() && problem.contains(cause) && config.warnings.contains(problem),
            "{problem}"
        );
    }
    let (_other, other) = client_certificate();
    let mixed = RawHostRule {
        client_key: other.client_key,
        ..valid
    };
    let config = with_rule(mixed).load().unwrap();
    assert!(
        config.warnings[0].contains("does not match client_certificate"),
        "{:?}",
        config.warnings
    );
}

#[test]
fn a_realm_that_is_not_a_host_causes_a_warning() {
    let config = load(r#"{"hosts": {"quay.io": {"realms": ["*.quay.io", "https://login.test:8443"]}}}"#).unwrap();
    assert!(
        config
            .warnings
            .iter()
            .any(|warning| warning.contains("\"*.quay.io\" is not a host")),
        "{config:?}"
    );
}

#[test]
fn relative_paths_start_at_the_folder_of_the_configuration_file() {
    let (directory, mut rule) = client_certificate();
    rule.ca_files = vec!["certificate.pem".into(), "nowhere.pem".into(), "/etc/ca.pem".into()];
    rule.client_key = Some("key.pem".into());
    let mut raw = with_rule(rule);
    // The tests run in the folder of the package.
    raw.credentials_file = Some("Cargo.toml".into());
    raw.relative_to(&directory.path().join("kuik.toml"));
    let beside = |name: &str| directory.path().join(name);
    let rule = &raw.hosts["quay.io"];
    assert_eq!(
        rule.ca_files,
        [beside("certificate.pem"), beside("nowhere.pem"), "/etc/ca.pem".into()]
    );
    assert_eq!(rule.client_key, Some(beside("key.pem")));
    assert_eq!(raw.credentials_file, Some("Cargo.toml".into()));
}
