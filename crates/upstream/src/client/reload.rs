//! Reloads settings while the client is in use.
//!
//! Changes to the configuration and the files it names take effect for the registries' addresses, their certificates
//! and the credentials. Tokens, rate limits and open connections are kept. New connections use the current settings,
//! even for a request that started earlier. Timeouts stay as they were at the start.

use std::convert::Infallible;
use std::error::Error;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::future::{Either, select};

use super::RegistryClient;
use crate::cause::one_line;
use crate::config::{ConfigError, RawUpstreamConfig};

/// Time between two checks for changed files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);

/// Problems that are already in the log, so that each is logged once.
type LoggedProblems = Vec<String>;

impl RegistryClient {
    /// Follows the settings for as long as it is polled. `read` returns the current `upstream` section. Invalid
    /// settings are logged once, and the old ones stay in use.
    pub async fn keep_reloading<E: Error + 'static>(
        &self,
        read: impl Fn() -> Result<RawUpstreamConfig, E> + Send + Sync + 'static,
    ) -> Infallible {
        let read = Arc::new(read);
        let mut logged = self.shared.config().warnings.clone();
        loop {
            let config = self.shared.config();
            let changes = async {
                while self.shared.config().written.credentials_file == config.written.credentials_file {
                    tokio::time::sleep(RELOAD_INTERVAL).await;
                    let (client, read, before) = (self.clone(), Arc::clone(&read), std::mem::take(&mut logged));
                    let reload = tokio::task::spawn_blocking(move || client.read_settings(&*read, &before));
                    logged = reload.await.unwrap_or_default();
                }
            };
            // The credentials file is followed separately, until another one is named.
            match select(pin!(config.credentials.keep_reloading()), pin!(changes)).await {
                Either::Left((never, _)) => match never {},
                Either::Right(((), _)) => {}
            }
        }
    }

    /// Reads all settings again. `logged` has the problems found last time; the result has those found this time.
    fn read_settings<E: Error + 'static>(
        &self,
        read: &dyn Fn() -> Result<RawUpstreamConfig, E>,
        logged: &LoggedProblems,
    ) -> LoggedProblems {
        let reloaded = match read() {
            Ok(raw) => self.reload(&raw).map_err(|error| one_line(&error)),
            Err(error) => Err(one_line(&error)),
        };
        let rejection = reloaded.as_ref().err();
        let rejection = rejection.map(|error| format!("{error}; the old settings stay in use"));
        let problems = match &rejection {
            None => self.shared.config().warnings.clone(),
            Some(rejection) => vec![rejection.clone()],
        };
        *self.shared.rejection.write().unwrap_or_else(PoisonError::into_inner) = rejection;
        for problem in problems.iter().filter(|problem| !logged.contains(problem)) {
            tracing::warn!("invalid registry settings: {problem}");
        }
        if matches!(reloaded, Ok(true)) {
            tracing::info!("registry settings reloaded");
        }
        problems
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
            self.shared.troubles.forget();
        }
        Ok(has_changed)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io;
    use std::path::{Path, PathBuf};

    use oci::SourceHost;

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
        let (client, raw, _) = client(directory.path());
        let written = Arc::new(std::sync::Mutex::new(Ok(raw.clone())));
        let write = |settings: Result<RawUpstreamConfig, &'static str>| *written.lock().unwrap() = settings;
        let source = Arc::clone(&written);
        let (following, known) = (client.clone(), client.clone());
        let follow = async move {
            let read = move || source.lock().unwrap().clone().map_err(io::Error::other);
            match following.keep_reloading(read).await {}
        };
        let repository = oci::Repository::new(host("new.test"), "team/app".parse().unwrap());
        let changes = async {
            let interval = 2 * RELOAD_INTERVAL;
            write(Err("line 1: no such key"));
            tokio::time::sleep(interval).await;
            assert!(known.knows(&host("registry.test")));
            assert_eq!(
                known.settings_problems(),
                ["line 1: no such key; the old settings stay in use"]
            );
            let auths = directory.path().join("config.json");
            let password = |text: &str| format!(r#"{{"auths": {{"{text}": {{"username": "u", "password": "p"}}}}}}"#);
            fs::write(&auths, password("other.test")).unwrap();
            let mut changed = raw.clone();
            changed.hosts = [("new.test".to_owned(), RawHostRule::default())].into();
            changed.credentials_file = Some(auths.clone());
            write(Ok(changed));
            tokio::time::sleep(interval).await;
            assert!(known.knows(&host("new.test")) && !known.knows(&host("registry.test")));
            assert!(known.settings_problems().is_empty());
            assert!(!known.has_configured_credential(&repository));
            fs::write(&auths, password("new.test")).unwrap();
            tokio::time::sleep(interval).await;
            assert!(known.has_configured_credential(&repository));
        };
        tokio::select! {
            () = follow => {}
            () = changes => {}
        }
    }
}
