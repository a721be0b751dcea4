use proto::settings::QUOTA_BYTES_MIN;

use super::*;

const GOOD: &str = r#"
        ordinal = 0
        data_dir = "/var/lib/kuik"
        [listen]
        registry = "127.0.0.1:5000"
        grpc = "127.0.0.1:5001"
        admin = "127.0.0.1:8080"
        [[peers]]
        ordinal = 0
        grpc = "http://127.0.0.1:5001"
        registry = "http://127.0.0.1:5000"
    "#;

fn load(text: &str) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    Config::load(file.path()).map_err(|error| {
        let source = std::error::Error::source(&error)
            .map(ToString::to_string)
            .unwrap_or_default();
        format!("{error}: {source}")
    })
}

#[test]
fn missing_settings_have_defaults() {
    let config = load(GOOD).unwrap();
    assert_eq!(config.copies.get(), REPLICAS_DEFAULT);
    assert_eq!(config.fill, FillLimits::default());
    assert_eq!(config.node_name, "node-0");
    assert!(!config.allow_genesis);
}

fn load_as(text: &str, name: &str) -> Result<Config, ConfigError> {
    let raw: RawConfig = config_file::parse(text).unwrap();
    raw.check(Some(name.to_owned()))
}

#[test]
fn ordinal_defaults_to_the_number_at_the_end_of_the_name() {
    let unnumbered = GOOD.replacen("ordinal = 0", "", 1);
    let config = load_as(&unnumbered, "cache-registry-0").unwrap();
    assert_eq!((config.ordinal, config.node_name.as_str()), (0, "cache-registry-0"));
    assert_eq!(load_as(GOOD, "cache-registry-7").unwrap().ordinal, 0);
    for name in ["cache-", "0é", "cache-4294967296"] {
        let error = load_as(&unnumbered, name).unwrap_err().to_string();
        assert!(error.contains("ordinal"), "{name}: {error}");
    }
    let unlisted = load_as(&unnumbered, "cache-12").unwrap_err().to_string();
    assert!(unlisted.contains("12") && unlisted.contains("not listed"), "{unlisted}");
}

#[test]
fn node_beyond_the_listed_ones_knows_its_address_from_the_pattern() {
    let pattern =
        "own_address = { grpc = \"http://n-{ordinal}.test:5001\", registry = \"http://n-{ordinal}.test:5000\" }\n";
    let text = format!("{pattern}{}", GOOD.replacen("ordinal = 0", "", 1));
    let added = load_as(&text, "cache-registry-12").unwrap();
    assert_eq!(added.own_address().grpc, "http://n-12.test:5001");
    assert_eq!(added.peers.len(), 2);
    assert_eq!(added.searched[11].grpc_address(), "n-11.test:5001");
    let asked_by_commands = added.grpc_addresses();
    assert!(asked_by_commands.contains("n-8.test:5001") && !asked_by_commands.contains("n-9.test:5001"));
    let listed = load_as(&text, "cache-registry-0").unwrap();
    assert_eq!(listed.own_address().grpc, "http://127.0.0.1:5001");
}

#[test]
fn node_starts_with_an_invalid_rule_for_a_source_host() {
    let invalid = "[upstream.hosts.\"docker.io\"]\nurl = \"https://mirror.test:50OO\"\n";
    let upstream = load(&format!("{GOOD}\n{invalid}")).unwrap().upstream;
    assert!(upstream.warnings.iter().any(|warning| warning.contains("docker.io")));
    assert!(load(&format!("{GOOD}\n{invalid}insecur = true\n")).is_err());
}

#[test]
fn access_is_not_enforced_by_default() {
    assert!(!load(GOOD).unwrap().access.enforce);
    let text = format!("{GOOD}\n[access]\nenforce = true\nkeys_dir = \"/etc/kuik/kek\"");
    let access = load(&text).unwrap().access;
    assert!(access.enforce);
    assert_eq!(access.keys_dir.unwrap(), PathBuf::from("/etc/kuik/kek"));
}

#[test]
fn data_directory_has_no_quota_by_default() {
    assert_eq!(load(GOOD).unwrap().quota_bytes, None);
    let with = |bytes: u64| load(&format!("{GOOD}\n[storage]\nquota_bytes = {bytes}"));
    assert_eq!(with(QUOTA_BYTES_MIN).unwrap().quota_bytes, Some(QUOTA_BYTES_MIN));
    let error = with(QUOTA_BYTES_MIN - 1).unwrap_err();
    assert!(error.contains("storage.quota_bytes"), "{error}");
}

#[test]
fn blobs_are_checked_every_20_days_unless_it_is_disabled() {
    let interval = |storage: &str| load(&format!("{GOOD}\n[storage]\n{storage}")).unwrap().scrub_interval;
    assert_eq!(interval(""), Some(Duration::from_secs(20 * 24 * 3600)));
    assert_eq!(
        interval("scrub_interval_seconds = 86400"),
        Some(Duration::from_secs(86400))
    );
    assert_eq!(interval("scrub_interval_seconds = 0"), None);
}

#[test]
fn node_starts_with_an_invalid_freshness_rule() {
    let rule = "[[freshness.rules]]\npattern = \"quay.io/a b\"\npolicy = \"never\"";
    let config = load(&format!("{GOOD}\n{rule}")).unwrap();
    assert_eq!(config.freshness, FreshnessPolicies::default());
}

#[test]
fn unknown_key_is_an_error_with_its_name_and_line() {
    let error = load(&format!("copy = 2\n{GOOD}")).unwrap_err();
    assert!(error.contains("copy") && error.contains("line 1"), "{error}");
}

#[test]
fn urls_of_peers_must_match_the_tls_section() {
    let secured = GOOD.replace("http://", "https://");
    let missing = load(&secured).unwrap_err();
    assert!(missing.contains("tls") && missing.contains("is missing"), "{missing}");
    let tls = "\n[tls]\nca = \"ca\"\ncert = \"cert\"\nkey = \"key\"";
    assert!(load(&format!("{secured}{tls}")).unwrap().tls.is_some());
    let mixed = secured.replace("registry = \"https://", "registry = \"http://");
    let mixed = load(&format!("{mixed}{tls}")).unwrap_err();
    assert!(mixed.contains("http://127.0.0.1:5000"), "{mixed}");
}

#[test]
fn invalid_values_are_errors_with_their_line() {
    for (section, place, key) in [
        ("[fill]\nin_flight_max = 0", "line 13: ", "fill.in_flight_max"),
        ("[storage]\nquota_bytes = 20", "line 13: ", "storage.quota_bytes"),
        (
            "[storage]\ncopy_bytes_per_second = 1000",
            "line 13: ",
            "storage.copy_bytes_per_second",
        ),
        (
            "[storage]\nscrub_interval_seconds = 5",
            "line 13: ",
            "storage.scrub_interval_seconds",
        ),
        (
            "[upstream]\nconnect_timeout_ms = 0",
            "line 13: ",
            "upstream.connect_timeout_ms",
        ),
        ("[tls]\nca = \"ca\"\ncert = \"cert\"\nkey = \"key\"", "line 12: ", "tls"),
    ] {
        let error = load(&format!("{}\n{section}", GOOD.trim_end())).unwrap_err();
        assert!(error.contains(place) && error.contains(key), "{error}");
    }
}

#[test]
fn invalid_values_are_errors_with_their_key() {
    let no_replicas = load(&format!("copies = 0\n{GOOD}")).unwrap_err();
    assert!(no_replicas.contains("copies"), "{no_replicas}");
    let unlisted = load(&GOOD.replacen("ordinal = 0", "ordinal = 7", 1)).unwrap_err();
    assert!(unlisted.contains("peers") && unlisted.contains('7'), "{unlisted}");
}

#[test]
fn fills_have_at_least_the_timeouts_of_other_requests() {
    let seconds = |text: &str| {
        let fill = load(&format!("{GOOD}{text}")).unwrap().fill;
        (fill.first_byte.as_secs(), fill.no_progress.as_secs())
    };
    assert_eq!(seconds("[fill]\nno_progress_seconds = 120"), (120, 120));
    assert_eq!(seconds("[upstream]\nheader_timeout_ms = 90000"), (90, 30));
    let both = "[upstream]\nheader_timeout_ms = 200000\n[fill]\nno_progress_seconds = 60";
    assert_eq!(seconds(both), (200, 60));
    let config = load(&format!("{GOOD}[fill]\nno_progress_seconds = 600")).unwrap();
    assert_eq!(
        config.source_timeouts().headers.as_secs(),
        600,
        "for other nodes' fills too"
    );
}

#[test]
fn half_of_the_fills_are_reserved_for_clients() {
    for (written, in_background) in [(256, 128), (100, 50), (2, 1), (1, 1)] {
        let fill = load(&format!("{GOOD}[fill]\nin_flight_max = {written}")).unwrap().fill;
        assert_eq!((fill.fills_max, fill.background_max()), (written, in_background));
    }
}
