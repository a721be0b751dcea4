//! Tests a file that is damaged, repaired and replaced while it is followed.

use std::fs;
use std::path::PathBuf;

use oci::Repository;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use tempfile::TempDir;
use testkit::Log;

use super::*;
use crate::Credential;

struct CredentialsFile {
    directory: TempDir,
    path: PathBuf,
}

impl CredentialsFile {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.json");
        Self { directory, path }
    }

    fn with(content: &str) -> (Self, Credentials) {
        let file = Self::new();
        file.write(content);
        let credentials = Credentials::load(&file.path);
        (file, credentials)
    }

    fn write(&self, content: &str) {
        fs::write(&self.path, content).unwrap();
    }
}

fn repository(host: &str) -> Repository {
    Repository::new(host.parse().unwrap(), "team/app".parse().unwrap())
}

fn password(credentials: &Credentials, host: &str) -> Option<String> {
    match &*credentials.find(&host.parse().unwrap(), "team/app").first()?.credential {
        Credential::Basic { password, .. } => Some(password.clone()),
        other => panic!("{other:?}"),
    }
}

fn auths(entries: &[(&str, &str)]) -> String {
    let entries: Vec<String> = entries.iter().map(|(key, value)| format!("{key:?}: {value}")).collect();
    format!("{{\"auths\": {{{}}}}}", entries.join(",\n"))
}

const OLD: &str = r#"{"username": "u", "password": "old"}"#;
const NEW: &str = r#"{"username": "u", "password": "new"}"#;

#[test]
fn any_damage_to_the_file_is_reported_and_does_not_prevent_a_start() {
    let file = CredentialsFile::new();
    let pipe = file.directory.path().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RUSR).unwrap();
    let write = |name: &str, content: &str| {
        let path = file.directory.path().join(name);
        fs::write(&path, content).unwrap();
        path
    };
    for (path, expected) in [
        (file.directory.path().join("missing"), "No such file or directory"),
        (file.directory.path().to_owned(), "is a directory"),
        (pipe, "it is not a regular file"),
        (write("empty", ""), "it is empty"),
        (
            write("cut", "{\"auths\": {\n\"quay.io\": {"),
            "it is truncated in line 2",
        ),
        (write("useless", "{\"auths\": {}}"), "contains no registry"),
        (
            write("damaged", &auths(&[("quay.io", "5")])),
            "\"quay.io\" (line 1) is a number",
        ),
    ] {
        let log = Log::start();
        let credentials = Credentials::load(&path);
        assert!(!credentials.covers(&repository("quay.io")));
        let messages = [
            log.text(),
            credentials.problems().join("\n"),
            credentials.why_none(&repository("quay.io")).unwrap(),
        ];
        for text in messages {
            assert!(
                text.contains(expected) && text.contains(path.to_str().unwrap()),
                "{expected}: {text}"
            );
        }
    }
}

#[test]
fn a_changed_file_resets_rejected_credentials() {
    let (file, credentials) = CredentialsFile::with(&auths(&[("quay.io", OLD)]));
    let before = credentials.credential_states();
    credentials.reload();
    assert!(Arc::ptr_eq(&before, &credentials.credential_states()));
    file.write(&auths(&[("quay.io", OLD), ("ghcr.io", NEW)]));
    credentials.reload();
    assert!(!Arc::ptr_eq(&before, &credentials.credential_states()));
}

#[test]
fn the_message_for_a_missing_credential_names_registry_and_file() {
    let (file, credentials) = CredentialsFile::with(&auths(&[("quay.io", OLD)]));
    let expected = format!("no credentials for ghcr.io in {:?}", file.path);
    assert_eq!(credentials.why_none(&repository("ghcr.io")), Some(expected));
    assert_eq!(credentials.why_none(&repository("quay.io")), None);
    assert_eq!(Credentials::default().why_none(&repository("quay.io")), None);
}

#[test]
fn a_damaged_file_removes_no_credential() {
    let (file, credentials) = CredentialsFile::with(&auths(&[("quay.io", OLD)]));
    for damage in ["", "{\"auths\": {\"quay.io\": ", "[]"] {
        file.write(damage);
        let log = Log::start();
        credentials.reload();
        assert!(log.text().contains("old ones stay"), "{}", log.text());
        assert_eq!(password(&credentials, "quay.io").as_deref(), Some("old"), "{damage}");
    }
    fs::remove_file(&file.path).unwrap();
    credentials.reload();
    assert_eq!(password(&credentials, "quay.io").as_deref(), Some("old"));
}

#[test]
fn only_removed_and_valid_new_entries_change_the_credentials() {
    let registries = ["gone.corp", "helper.corp", "malformed.corp", "new.corp"];
    let (file, credentials) = CredentialsFile::with(&auths(&registries.map(|registry| (registry, OLD))));
    let mut config = auths(&[
        ("helper.corp", "{}"),
        ("malformed.corp", r#"{"username": "u", "password": 5}"#),
        ("new.corp", NEW),
        ("other.corp", "{}"),
    ]);
    config.insert_str(1, "\"credsStore\": \"desktop\", ");
    file.write(&config);
    let log = Log::start();
    credentials.reload();
    let used = registries.map(|registry| password(&credentials, registry));
    let used = used.each_ref().map(|used| used.as_deref());
    assert_eq!(used, [None, Some("old"), Some("old"), Some("new")]);
    let text = log.text();
    for (registry, stays) in [("helper.corp", true), ("malformed.corp", true), ("other.corp", false)] {
        let line = text.lines().find(|line| line.contains(registry)).unwrap();
        assert_eq!(line.contains("old one stays"), stays, "{line}");
    }
    file.write(&auths(&[("helper.corp", "{}"), ("new.corp", NEW)]));
    credentials.reload();
    assert_eq!(password(&credentials, "helper.corp").as_deref(), Some("old"));
    assert_eq!(password(&credentials, "malformed.corp"), None);
}

#[test]
fn another_file_replaces_the_old_one_once_it_is_readable() {
    let (file, credentials) = CredentialsFile::with(&auths(&[("gone.corp", OLD), ("quay.io", OLD)]));
    let other = file.directory.path().join("other.json");
    let moved = credentials.with_file(&other);
    assert_eq!(password(&moved, "quay.io").as_deref(), Some("old"));
    fs::write(&other, auths(&[("quay.io", NEW)])).unwrap();
    moved.reload();
    assert_eq!(password(&moved, "quay.io").as_deref(), Some("new"));
    assert_eq!(password(&moved, "gone.corp"), None);
    assert_eq!(password(&credentials, "quay.io").as_deref(), Some("old"));
}

#[test]
fn each_change_is_logged_once() {
    let damaged = auths(&[("quay.io", "5")]);
    let (file, credentials) = CredentialsFile::with(&damaged);
    let n_log_lines = || {
        let log = Log::start();
        credentials.reload();
        log.text().lines().count()
    };
    assert_eq!(n_log_lines(), 0);
    file.write(&format!("{damaged}\n"));
    assert_eq!([n_log_lines(), n_log_lines()], [1, 0]);
    fs::remove_file(&file.path).unwrap();
    assert_eq!([n_log_lines(), n_log_lines()], [1, 0]);
    file.write(&auths(&[("quay.io", OLD)]));
    assert_eq!([n_log_lines(), n_log_lines()], [1, 0]);
    let many: Vec<String> = (0..1000).map(|n| format!("r{n}.corp")).collect();
    let many: Vec<(&str, &str)> = many.iter().map(|key| (key.as_str(), "5")).collect();
    file.write(&auths(&many));
    assert!(n_log_lines() < 30);
}

const CANARY: &str = "cAnary-Pass";
/// Longer than any number in a log line's timestamp.
const NUMBER: &str = "83719246";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// `docker-config` tests the many places where a secret may be; this tests the way from there to the log.
    #[test]
    fn no_log_line_shows_a_secret(
        value in select(vec![
            format!("{{\"username\": \"alice\", \"password\": \"{CANARY}\"}}"),
            format!("{{\"auth\": \"{CANARY}\"}}"),
            format!("{{\"identitytoken\": \"{CANARY}\", \"auth\": 5}}"),
            format!("{{\"username\": \"{CANARY}\", \"password\": {NUMBER}}}"),
            format!("\"{CANARY}\""),
            format!("{{\"password\": {CANARY}}}"),
        ]),
        key in select(vec!["quay.io".to_owned(), CANARY.to_owned(), format!("alice:{CANARY}@quay.io")]),
        end in any::<Index>(),
    ) {
        let log = Log::start();
        let complete = auths(&[(&key, &value)]);
        let (file, credentials) = CredentialsFile::with(&complete[..end.index(complete.len() + 1)]);
        file.write(&complete);
        credentials.reload();
        file.write(&complete[..end.index(complete.len() + 1)]);
        credentials.reload();
        let shown = [
            log.text(),
            credentials.problems().join("\n"),
            format!("{credentials:?} {:?} {:?}", credentials.read().problems, credentials.why_none(&repository("quay.io"))),
        ];
        for shown in shown {
            let shows = |secret: &str| shown.to_lowercase().contains(&secret.to_lowercase());
            prop_assert!(!shows(CANARY) && !shows(NUMBER), "{}", shown);
        }
    }
}
