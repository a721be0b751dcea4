//! Tests that messages about damaged files and URLs show no secrets.

use std::error::Error;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use upstream::{ProxyRules, RawHostRule, RawUpstreamConfig};

const PASSWORD: &str = "s3cret-canary";

/// Returns an error in all printed forms: with all its causes, and as `Debug`.
fn printed(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (**error).source());
    chain.map(|error| format!("{error}\n{error:?}\n{error:#?}\n")).collect()
}

/// Returns all messages about a host `key` with this rule.
fn messages(key: &str, rule: RawHostRule) -> String {
    let raw = RawUpstreamConfig {
        hosts: [(key.to_owned(), rule)].into(),
        ignore_proxy_environment: true,
        ..RawUpstreamConfig::default()
    };
    match raw.load() {
        Ok(config) => format!("{}\n{config:?}", config.warnings.join("\n")),
        Err(error) => printed(&error),
    }
}

/// Fails if `output` contains any part of `secret` that is too long for a coincidence.
fn assert_hidden(output: &str, secret: &[u8], form: &str) {
    let numbers: String = output.split_whitespace().collect();
    for part in secret.windows(8) {
        let decimal: Vec<String> = part.iter().map(u8::to_string).collect();
        assert!(!numbers.contains(&decimal.join(",")), "{form}: as numbers in {output}");
        if let Ok(text) = std::str::from_utf8(part) {
            assert!(!output.contains(text), "{form}: {text} in {output}");
        }
    }
    for start in 0..3 {
        let encoded = STANDARD.encode(&secret[start..secret.len() - (secret.len() - start) % 3]);
        for part in encoded.as_bytes().windows(12) {
            let part = std::str::from_utf8(part).unwrap();
            assert!(!output.contains(part), "{form}: as base64 in {output}");
        }
    }
}

#[test]
fn messages_about_damaged_files_show_no_part_of_a_key() {
    let identity = rcgen::generate_simple_self_signed(vec!["a.test".to_owned()]).unwrap();
    let (certificate, key) = (identity.cert.pem(), identity.signing_key.serialize_pem());
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    let other = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let forms = [
        ("complete", key.clone()),
        ("one line", key.replace('\n', " ")),
        ("line ends written as \\n", key.replace('\n', "\\n")),
        ("no END", key.replace("-----END PRIVATE KEY-----", "")),
        ("truncated", key[..key.len() / 2].to_owned()),
        (
            "one line without END",
            key.replace("-----END PRIVATE KEY-----", "").replace('\n', ""),
        ),
        ("BEGIN without its last dashes", key.replacen("KEY-----", "KEY", 1)),
        ("no BEGIN", key.replace("-----BEGIN PRIVATE KEY-----", "")),
        ("no BEGIN and END", body.clone()),
        ("other END", key.replace("END PRIVATE", "END EC PRIVATE")),
        ("not base64", key.replacen('M', "?", 1)),
        ("other label", key.replace("PRIVATE KEY", "CERTIFICATE")),
        ("label of an encrypted key", key.replace("PRIVATE", "ENCRYPTED PRIVATE")),
        ("another key", other.clone()),
    ];
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let certificate = write("certificate.pem", &certificate);
    let with_key = |certificate: &Path, key: &Path| RawHostRule {
        client_certificate: Some(certificate.to_owned()),
        client_key: Some(key.to_owned()),
        ..RawHostRule::default()
    };
    for (form, text) in forms {
        let file = write("key.pem", &text);
        let as_ca = RawHostRule {
            ca_files: vec![file.clone()],
            ..RawHostRule::default()
        };
        for rule in [with_key(&certificate, &file), with_key(&file, &file), as_ca] {
            let output = messages("registry.test", rule);
            for secret in [&body, &other] {
                assert_hidden(&output, secret.trim_matches('-').trim().as_bytes(), form);
            }
            assert_hidden(&output, &STANDARD.decode(&body).unwrap(), form);
        }
    }
}

#[test]
fn messages_about_urls_show_no_passwords() {
    let urls = [
        format!("http://alice:{PASSWORD}@127.0.0.1:5000"),
        format!("http://alice:{PASSWORD}@127.0.0.1:500000/v2"),
        format!("ftp://alice:{PASSWORD}@127.0.0.1"),
        format!("alice:{PASSWORD}@127.0.0.1"),
        format!("http://alice:/{PASSWORD}@127.0.0.1"),
        format!("http://alice:{PASSWORD}"),
        format!("http://alice:{PASSWORD}/"),
        format!("http:// alice:{PASSWORD}@127.0.0.1"),
        format!("https://127.0.0.1/?signature={PASSWORD}"),
    ];
    for url in urls {
        let at = RawHostRule {
            url: Some(url.clone()),
            ..RawHostRule::default()
        };
        let with_realm = RawHostRule {
            realms: vec![url.clone()],
            ..RawHostRule::default()
        };
        let warnings = |rule| {
            let raw = RawUpstreamConfig {
                hosts: [("registry.test".to_owned(), rule)].into(),
                ignore_proxy_environment: true,
                ..RawUpstreamConfig::default()
            };
            raw.load().unwrap().warnings.join("\n")
        };
        assert_hidden(&messages("registry.test", at), PASSWORD.as_bytes(), &url);
        assert_hidden(&messages(&url, RawHostRule::default()), PASSWORD.as_bytes(), &url);
        assert_hidden(&warnings(with_realm), PASSWORD.as_bytes(), &url);
        let output = match ProxyRules::new(Some(&url), Some(&url), "") {
            Ok(rules) => format!("{rules:?}"),
            Err(error) => printed(&error),
        };
        assert_hidden(&output, PASSWORD.as_bytes(), &url);
    }
}
