//! Reloads settings while the client is in use.
//!
//! Changes to the configuration and the files it names take effect for the registries' addresses, their certificates
//! and the credentials. Tokens, rate limits and open connections are kept. New connections use the current settings,
//! even for a request that started earlier. Timeouts stay as they were at the start.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;

use super::RegistryClient;
use crate::config::{ConfigError, RawUpstreamConfig};

/// Time between two checks: half of the documented 30 s until a replaced file is in use.
const RELOAD_INTERVAL: Duration = Duration::from_secs(15);

impl RegistryClient {
    /// Reloads the section `upstream` of the configuration `file`, and the files that it names, until `tasks` stop.
    /// Invalid settings are logged once, and the old settings stay in use.
    pub fn start_reload(&self, file: PathBuf, tasks: &TaskSet) {
        // The credentials are reloaded in a task of their own, so that old credentials do not stay in use if a read of
        // the configuration file hangs.
        let client = self.clone();
        daemon::reload::every(RELOAD_INTERVAL, "credentials reload", tasks, move || {
            client.shared.config().credentials.reload();
        });
        let client = self.clone();
        let mut logged = self.shared.config().warnings.clone();
        daemon::reload::every(RELOAD_INTERVAL, "source settings reload", tasks, move || {
            let problems = client.reload_file(&file);
            for problem in problems.iter().filter(|problem| !logged.contains(problem)) {
                tracing::warn!("invalid registry settings: {problem}");
            }
            logged = problems;
        });
    }

    /// Applies the current content of `file` (blocking), and returns its problems.
    fn reload_file(&self, file: &Path) -> Vec<String> {
        let raw = RawUpstreamConfig::read(file).map_err(|error| one_line(&error));
        let reloaded = raw.and_then(|raw| self.reload(&raw).map_err(|error| one_line(&error)));
        if reloaded == Ok(true) {
            tracing::info!("registry settings reloaded");
        }
        let rejection = reloaded.err();
        let rejection = rejection.map(|error| format!("{error}; the old settings stay in use"));
        *self.shared.rejection.write().unwrap_or_else(PoisonError::into_inner) = rejection.clone();
        rejection.map_or_else(|| self.shared.config().warnings.clone(), |rejection| vec![rejection])
    }

    /// Uses `raw` from now on, with the current content of the files it names (blocking). Returns true if anything
    /// changed.
    ///
    /// # Errors
    /// [`ConfigError`]; the old settings stay in use.
    pub fn reload(&self, raw: &RawUpstreamConfig) -> Result<bool, ConfigError> {
        let old = self.shared.config();
        let new = raw.load_again(&old)?;
        let has_changed = new.written != old.written || new.hosts != old.hosts;
        self.shared.transport.follow_settings(&new, has_changed);
        *self.shared.config.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        if has_changed {
            self.shared.failures.forget();
        }
        Ok(has_changed)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs;

    use oci::SourceHost;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::config::RawHostRule;

    fn host(text: &str) -> SourceHost {
        text.parse().unwrap()
    }

    /// Returns a client for `registry.test`, with a client certificate and the file of one CA.
    fn client(directory: &Path) -> (RegistryClient, RawUpstreamConfig, [PathBuf; 2]) {
        let files = ["client.pem", "ca.pem"].map(|name| directory.join(name));
        files.iter().for_each(|file| write_identity(file));
        let rule = RawHostRule {
            client_certificate: Some(files[0].clone()),
            client_key: Some(files[0].clone()),
            ca_files: vec![files[1].clone()],
            ..RawHostRule::default()
        };
        let raw = RawUpstreamConfig {
            hosts: [("registry.test".to_owned(), rule)].into(),
            ignore_proxy_environment: true,
            ..RawUpstreamConfig::default()
        };
        (RegistryClient::of(raw.load().unwrap()), raw, files)
    }

    fn write_identity(file: &Path) {
        let identity = rcgen::generate_simple_self_signed(vec!["registry.test".to_owned()]).unwrap();
        fs::write(
            file,
            format!("{}{}", identity.cert.pem(), identity.signing_key.serialize_pem()),
        )
        .unwrap();
    }

    #[test]
    fn a_replaced_certificate_is_used_and_a_damaged_one_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let (client, raw, files) = client(directory.path());
        let rule = || client.shared.config().hosts[&host("registry.test")].clone();
        assert!(!client.reload(&raw).unwrap());
        for file in &files {
            let old = rule();
            write_identity(file);
            assert!(client.reload(&raw).unwrap() && rule() != old);
            let new = rule();
            for damaged in ["", "-----BEGIN CERTIFICATE-----\nMII"] {
                fs::write(file, damaged).unwrap();
                assert!(!client.reload(&raw).unwrap());
                assert_eq!(rule(), new);
                assert!(!client.shared.config().warnings.is_empty());
            }
            write_identity(file);
            assert!(client.reload(&raw).unwrap());
            assert!(client.shared.config().warnings.is_empty());
        }
    }

    #[test]
    fn an_invalid_rule_keeps_the_old_rule_of_its_host_and_affects_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let (client, mut raw, _) = client(directory.path());
        let before = client.shared.config().hosts.clone();
        let at = |url: &str| RawHostRule {
            url: Some(url.to_owned()),
            ..RawHostRule::default()
        };
        raw.hosts
            .insert("registry.test".to_owned(), at("https://mirror.test:50OO"));
        raw.hosts.insert("other.test".to_owned(), at("https://mirror.test?x"));
        raw.hosts.insert("new.test".to_owned(), at("https://mirror.test"));
        assert!(client.reload(&raw).unwrap());
        let config = client.shared.config();
        assert_eq!(config.hosts[&host("registry.test")], before[&host("registry.test")]);
        assert_eq!(
            client.configured_hosts(),
            ["new.test", "registry.test"].map(host).into()
        );
        assert_eq!(config.warnings.len(), 4, "{:?}", config.warnings);
    }

    #[tokio::test]
    async fn a_host_with_an_invalid_rule_gets_no_request_and_the_error_explains_it() {
        let rule = RawHostRule {
            url: Some("https://mirror.test:50OO".to_owned()),
            ..RawHostRule::default()
        };
        let raw = RawUpstreamConfig {
            hosts: [("registry.test".to_owned(), rule)].into(),
            ..RawUpstreamConfig::default()
        };
        let client = RegistryClient::of(raw.load_tolerantly().unwrap());
        let repository = oci::Repository::new(host("registry.test"), "team/app".parse().unwrap());
        let tag = oci::ManifestReference::Tag("v1".parse().unwrap());
        let explanation = client.head_manifest(&repository, &tag).await.unwrap_err().explanation();
        assert!(
            explanation.starts_with("registry.test cannot be used: ") && explanation.contains("port is not a number"),
            "{explanation}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn hosts_and_credentials_that_are_added_later_are_used() {
        let directory = tempfile::tempdir().unwrap();
        let (client, ..) = client(directory.path());
        let tasks = TaskSet::new(CancellationToken::new(), |_| {});
        client.start_reload(directory.path().join("node.toml"), &tasks);
        let write = async |name: &str, content: &str| {
            fs::write(directory.path().join(name), content).unwrap();
            tokio::time::sleep(Duration::from_secs(30)).await;
        };
        write("node.toml", "[upstream]\nno_such_key = 1").await;
        assert!(client.knows(&host("registry.test")));
        let problems = client.settings_problems();
        assert_matches!(
            &problems[..],
            [one] if one.contains("line 2") && one.ends_with("; the old settings stay in use")
        );

        let auths = |host: &str| format!(r#"{{"auths": {{"{host}": {{"username": "u", "password": "p"}}}}}}"#);
        let settings = "[upstream]\ncredentials_file = 'config.json'\nignore_proxy_environment = true\n\
            [upstream.hosts.'new.test']";
        write("config.json", &auths("other.test")).await;
        write("node.toml", settings).await;
        assert!(client.knows(&host("new.test")) && !client.knows(&host("registry.test")));
        assert!(client.settings_problems().is_empty());

        let repository = oci::Repository::new(host("new.test"), "team/app".parse().unwrap());
        assert!(!client.has_configured_credential(&repository));
        write("config.json", "half a fi").await;
        assert_eq!(client.settings_problems().len(), 1);
        write("config.json", &auths("new.test")).await;
        assert!(client.has_configured_credential(&repository));
    }
}
