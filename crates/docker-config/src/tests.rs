//! Tests every form of the file and every kind of damage, and that no message shows a secret.

use std::error::Error;
use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;

use super::*;

/// Returns everything that messages would show of a result.
fn messages(result: &Result<DockerConfig, ReadError>) -> String {
    let mut text = format!("{result:?}\n");
    match result {
        Ok(config) => config.warnings.iter().for_each(|warning| {
            writeln!(text, "{warning}").unwrap();
        }),
        Err(error) => {
            let mut next: Option<&dyn Error> = Some(error);
            while let Some(error) = next {
                writeln!(text, "{error}").unwrap();
                next = error.source();
            }
        }
    }
    text
}

fn config(text: &str) -> DockerConfig {
    read(text.as_bytes()).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn basic(username: &str, password: &str) -> Credential {
    Credential::Basic {
        username: username.to_owned(),
        password: password.to_owned(),
    }
}

/// Returns the credential that a client tries first.
fn first_credential(config: &DockerConfig, repository: &str) -> Option<Credential> {
    let (host, name) = repository.split_once('/').unwrap();
    let host = host.parse().unwrap();
    let mut fitting = fitting(&config.entries, &host, name, Borders::Components);
    fitting.next().map(|entry| Credential::clone(&entry.credential))
}

fn warnings(text: &str) -> Vec<String> {
    config(text).warnings.iter().map(ToString::to_string).collect()
}

fn utf16(text: &str, mark: bool) -> Vec<u8> {
    let mark = mark.then_some(0xfeff);
    mark.into_iter()
        .chain(text.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect()
}

const GOOD: &str =
    "{\n \"auths\": {\"registry.corp:5000\": {\"auth\": \"YWxpY2U6czNj\\ncmV0Ondp\\r\\ndGg6Y29sb25z\"}}\n}";

#[test]
fn every_form_of_the_file_is_readable() {
    let packed = STANDARD.encode(GOOD);
    let wrapped: Vec<&str> = packed
        .as_bytes()
        .chunks(76)
        .map(|line| str::from_utf8(line).unwrap())
        .collect();
    let wrapped = wrapped.join("\n");
    let old = r#"{"registry.corp:5000": {"username": "alice", "password": "s3cret:with:colons", "email": null}}"#;
    let secret = |part: &str, key: &str, value: &str| {
        format!("{{\"apiVersion\": \"v1\", \"kind\": \"Secret\", \"{part}\": {{\"{key}\": {value:?}}}}}")
    };
    let forms: Vec<(&str, Vec<u8>)> = vec![
        ("config.json", GOOD.into()),
        ("byte-order mark", format!("\u{feff}{GOOD}").into()),
        ("UTF-16", utf16(GOOD, true)),
        ("UTF-16 without a mark", utf16(GOOD, false)),
        (
            "UTF-16, big-endian",
            utf16(GOOD, true)
                .chunks(2)
                .flat_map(|pair| [pair[1], pair[0]])
                .collect(),
        ),
        ("CRLF", GOOD.replace('\n', "\r\n").into()),
        (".dockercfg", old.into()),
        (
            "keys in capitals",
            GOOD.replace("auths", "AUTHS").replace("\"auth\"", "\"Auth\"").into(),
        ),
        ("Secret", secret("data", ".dockerconfigjson", &packed).into()),
        (
            "Secret with a .dockercfg",
            secret("data", ".dockercfg", &STANDARD.encode(old)).into(),
        ),
        (
            "Secret before it is applied",
            secret("stringData", ".dockerconfigjson", old).into(),
        ),
        (
            "inner object",
            format!("{{\".dockerconfigjson\": \"{packed}\"}}").into(),
        ),
        ("value", packed.clone().into()),
        ("value in lines", format!("{wrapped}\n").into()),
        ("value in quotes", format!("\"{packed}\"").into()),
        ("value in UTF-16", utf16(&packed, true)),
        (
            "manifest",
            format!("apiVersion: v1\ndata:\n  .dockerconfigjson: {packed}\nkind: Secret\n").into(),
        ),
        (
            "manifest before it is applied",
            format!("kind: Secret\nstringData:\n  .dockercfg: |\n    {old}\n").into(),
        ),
    ];
    for (form, bytes) in forms {
        let config = read(&bytes).unwrap_or_else(|error| panic!("{form}: {error}"));
        let expected = Some(basic("alice", "s3cret:with:colons"));
        assert_eq!(
            first_credential(&config, "registry.corp:5000/team/app"),
            expected,
            "{form}"
        );
        assert!(config.warnings.is_empty(), "{form}: {:?}", config.warnings);
    }
}

#[test]
fn null_counts_as_absent() {
    for text in [
        "null",
        r#"{"auths": null, "credHelpers": null, "credsStore": null}"#,
        r#"{"auths": {"quay.io": null}}"#,
        r#"{"auths": {}}"#,
        "{}",
    ] {
        assert_eq!(config(text), DockerConfig::default(), "{text}");
    }
    let text = r#"{"auths": {"quay.io": {"auth": null, "username": "u", "Password": "p", "password": null}}}"#;
    assert_eq!(first_credential(&config(text), "quay.io/a"), Some(basic("u", "p")));
}

#[test]
fn most_specific_entry_comes_first() {
    let config = config(
        r#"{"auths": {
            "*.corp": {"auth": "cGF0dGVybjo="},
            "registry.corp": {"auth": "aG9zdDo="},
            "registry.corp/team": {"auth": "dGVhbTo="},
            "docker.io": {"auth": "b2xkOg=="},
            "https://index.docker.io/v1/": {"auth": "aHViOg=="}}}"#,
    );
    let users = |repository: &str| -> Vec<String> {
        let (host, name) = repository.split_once('/').unwrap();
        let host = host.parse().unwrap();
        let fitting = fitting(&config.entries, &host, name, Borders::Text);
        fitting.map(|entry| entry.login().unwrap().0.to_owned()).collect()
    };
    assert_eq!(users("registry.corp/team/app"), ["team", "host", "pattern"]);
    assert_eq!(users("registry.corp/app"), ["host", "pattern"]);
    assert_eq!(users("other.corp/team/app"), ["pattern"]);
    assert_eq!(users("docker.io/library/nginx"), ["hub", "old"]);
}

#[test]
fn tokens_take_precedence_over_placeholders() {
    let config = config(r#"{"auths": {"r.example": {"auth": "PHRva2VuPjo=", "identitytoken": "t"}}}"#);
    assert_eq!(
        first_credential(&config, "r.example/a"),
        Some(Credential::IdentityToken("t".into()))
    );
    assert_eq!(config.entries[0].login(), Some(("<token>", "")));
}

#[test]
fn unusable_entry_is_named_and_does_not_affect_others() {
    for (key, value, expected) in [
        (
            "old.corp",
            r#"{"auth": "xxx"}"#,
            r#""old.corp" (line 3) has an `auth` that is not base64 of user:password"#,
        ),
        (
            "old.corp/team/",
            r#"{"username": "u", "password": 83719246}"#,
            r#""old.corp/team" (line 3) has a number for `password`, which must be a string in quotes"#,
        ),
        (
            "old.corp",
            r#"{"username": true}"#,
            r#""old.corp" (line 3) has a boolean for `username`, which must be a string in quotes"#,
        ),
        (
            "old.corp",
            r#""dXNlcjpwYXNz""#,
            r#""old.corp" (line 3) is a string and not an object with `auth`, or `username` and `password`"#,
        ),
        (
            "old.corp",
            r#"{"password": "p"}"#,
            r#""old.corp" (line 3) has a `password` but no `username`"#,
        ),
        (
            "old.corp",
            r#"{"user": "u", "pass": "p"}"#,
            r#""old.corp" (line 3) has no credentials: it needs `auth`, or `username` and `password`"#,
        ),
        (
            "old.corp",
            r#"{"auth": "\ud800"}"#,
            r#""old.corp" (line 3) has characters in `auth` that are not UTF-8"#,
        ),
        (
            "not a host",
            r#"{"auth": "dTpw"}"#,
            "the entry in line 3 does not name a registry",
        ),
        (
            r"half \ud800",
            r#"{"auth": "dTpw"}"#,
            "the entry in line 3 does not name a registry",
        ),
    ] {
        let text = format!(
            "{{\"auths\": {{\n  \"quay.io\": {{\"auth\": \"dTpw\"}},\n  \"{key}\": {value},\n  \"*.azurecr.io\": {{\"auth\": \"dTpw\"}}}}}}"
        );
        assert_eq!(warnings(&text), [expected], "{text}");
        for repository in ["quay.io/a", "team.azurecr.io/a"] {
            assert_eq!(
                first_credential(&config(&text), repository),
                Some(basic("u", "p")),
                "{text}"
            );
        }
    }
}

#[test]
fn warning_names_the_credential_helper() {
    let in_helper = |name: &str, line: u8, helper: &str| {
        format!("{name:?} (line {line}) has no credentials here, they are in the credential helper {helper:?}")
    };
    let store = "{\"auths\": {\n\"registry.corp:5000\": {}}, \"credsStore\": \"desktop\"}";
    assert_eq!(warnings(store), [in_helper("registry.corp:5000", 2, "desktop")]);
    let helpers =
        "{\"auths\": {\"gcr.io\": {}},\n\"credHelpers\": {\"gcr.io\": \"gcloud\", \"eu.gcr.io\": \"gcloud\"}}";
    assert_eq!(
        warnings(helpers),
        [in_helper("gcr.io", 1, "gcloud"), in_helper("eu.gcr.io", 2, "gcloud")]
    );
    let all = "{\"auths\": {}, \"credsStore\": \"desktop\"}";
    let expected = "the entry in line 1 has no credentials here, they are in the credential helper \"desktop\"";
    assert_eq!(warnings(all), [expected]);
    let both = r#"{"auths": {"gcr.io": {"auth": "dTpw"}}, "credHelpers": {"gcr.io": "gcloud"}, "credsStore": "x"}"#;
    assert_eq!(warnings(both), Vec::<String>::new());
}

#[test]
fn unreadable_file_is_reported_with_its_position() {
    for (text, expected) in [
        ("", "it is empty"),
        (" \n", "it is empty"),
        ("\u{feff}", "it is empty"),
        ("{\"auths\": {\n \"quay.io\": {", "it is truncated in line 2"),
        ("{\"auths\": {},}", "it is not JSON: trailing comma at line 1 "),
        ("{\n// mine\n}", "it is not JSON: key must be a string at line 2 "),
        ("secret", "it is not JSON: expected value at line 1 column 1"),
        ("[\"secret\"]", "it is a list and not an object with `auths`"),
        ("83719246", "it is a number and not an object with `auths`"),
        (
            "{\"auths\": [5]}",
            "its `auths` is a list and not an object with a key for each registry",
        ),
        (
            "{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", \"data\": {\"a\": \"b\"}}",
            "it is a Kubernetes object without `.dockerconfigjson` or `.dockercfg`",
        ),
    ] {
        let message = read(text.as_bytes()).unwrap_err().to_string();
        assert!(message.starts_with(expected), "{message}: {text}");
    }
    let mut deep = GOOD.to_owned();
    for _ in 0..20 {
        deep = STANDARD.encode(deep);
    }
    assert!(read(deep.as_bytes()).is_err());
}

#[test]
fn file_with_many_entries_is_read_fast() {
    let entries: Vec<String> = (0..30_000).map(|n| format!("\"r{n}.corp\":{{}}")).collect();
    let helpers: Vec<String> = (0..30_000).map(|n| format!("\"h{n}.corp\":\"x\"")).collect();
    let text = format!(
        "{{\"auths\":{{{}}},\n\"credHelpers\":{{{}}}}}",
        entries.join(",\n"),
        helpers.join(",\n")
    );
    assert_eq!(config(&text).warnings.len(), 60_000);
}

const CANARY: &str = "cAnary-83719";

/// Returns a file with the canary in one of the positions where people put passwords, rightly or by mistake.
fn with_canary(place: usize) -> String {
    let login = STANDARD.encode(format!("alice:{CANARY}"));
    let value = match place {
        0 => format!("{{\"username\": \"alice\", \"password\": \"{CANARY}\"}}"),
        1 => format!("{{\"auth\": \"{login}\"}}"),
        2 => format!("{{\"auth\": \"{CANARY}\"}}"),
        3 => format!("{{\"auth\": \"{}\"}}", STANDARD.encode(CANARY)),
        4 => format!("{{\"identitytoken\": \"{CANARY}\", \"auth\": 5}}"),
        5 => format!("{{\"registrytoken\": \"{CANARY}\", \"identitytoken\": []}}"),
        6 => format!("{{\"username\": \"{CANARY}\"}}"),
        7 => format!("\"{login}\""),
        8 => format!("[\"{CANARY}\"]"),
        9 => format!("{{\"{CANARY}\": \"{CANARY}\"}}"),
        10 => format!("{{\"password\": {{\"{CANARY}\": {CANARY:?}}}}}"),
        // Not quoted, which makes the file invalid.
        11 => format!("{{\"password\": {CANARY}}}"),
        _ => "{}".to_owned(),
    };
    let key = match place {
        12 => CANARY.to_owned(),
        13 => format!("https://alice:{CANARY}@quay.io/v1/"),
        14 => format!("alice:{CANARY}"),
        15 => login,
        16 => format!("quay.io/?password={CANARY}"),
        17 => format!("quay.io/{CANARY}"),
        _ => "registry.corp:5000".to_owned(),
    };
    format!("{{\"auths\": {{\n\"good.corp\": {{\"auth\": \"dTpw\"}},\n{key:?}: {value}\n}}}}")
}
const PLACES: usize = 18;

fn assert_hidden(messages: &str, input: &str) {
    let messages = messages.to_lowercase();
    // "alice:" is two times three bytes, so the canary has the same base64 with or without it.
    let encoded = STANDARD.encode(CANARY).to_lowercase();
    for secret in [CANARY.to_lowercase().as_str(), encoded.trim_end_matches('='), "83719"] {
        assert!(!messages.contains(secret), "{secret} in {messages} of {input}");
    }
}

#[test]
fn messages_never_show_a_secret_of_a_truncated_file() {
    for place in 0..PLACES {
        let whole = with_canary(place);
        let number = whole.replace(&format!("\"{CANARY}\""), "83719246");
        for text in [whole, number] {
            for end in 0..=text.len() {
                let half = &text.as_bytes()[..end];
                assert_hidden(&messages(&read(half)), &text[..end]);
                let packed = STANDARD.encode(half);
                assert_hidden(&messages(&read(packed.as_bytes())), &text[..end]);
                let secret = format!("{{\"kind\": \"Secret\", \"data\": {{\".dockerconfigjson\": \"{packed}\"}}}}");
                assert_hidden(&messages(&read(secret.as_bytes())), &text[..end]);
            }
        }
    }
}

proptest! {
    #[test]
    fn messages_never_show_a_secret_of_a_damaged_file(
// Without the positions in keys: a canary with a dot in the middle would be a host.
        place in 0..12_usize,
        cut in any::<prop::sample::Index>(),
        damage in prop::collection::vec(any::<u8>(), 0..4),
        replaced in 0..4_usize,
    ) {
        let text = with_canary(place);
        let at = cut.index(text.len());
        let mut bytes = text.as_bytes()[..at].to_vec();
        bytes.extend(damage);
        bytes.extend(&text.as_bytes()[(at + replaced).min(text.len())..]);
        assert_hidden(&messages(&read(&bytes)), &text);
    }

    #[test]
    fn random_bytes_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = messages(&read(&bytes));
        let _ = messages(&read(STANDARD.encode(&bytes).as_bytes()));
    }

    #[test]
    fn random_tokens_of_a_file_cause_no_panic(
        words in prop::collection::vec(
            prop::sample::select(vec![
                "{", "}", "[", "]", ":", ",", "\"auths\"", "\"auth\"", "\"quay.io\"", "\"dTpw\"", "null", "5", "\n", "\"",
                "\\", "\"*.*\"", "\".dockerconfigjson\"", ".dockercfg:", "\"data\"", "\"credsStore\"", "\"credHelpers\"",
                "ä", "\u{feff}", "eyJhdXRocyI6e319", "|", "'",
            ]),
            0..30,
        ),
    ) {
        let text = words.concat();
        let _ = messages(&read(text.as_bytes()));
        let _ = messages(&read(&utf16(&text, true)));
    }
}
