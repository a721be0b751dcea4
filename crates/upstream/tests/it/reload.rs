//! Tests credentials after a change of the settings: only the servers in the new settings receive them, and only on
//! request.

use std::path::PathBuf;
use std::sync::Arc;

use crate::support::{Server, manifest, reply, repository, tag};
use http::HeaderValue;
use oci::Repository;
use upstream::{DelegatedAuthorizations, RawHostRule, RawUpstreamConfig, RegistryClient};

const BASIC: &str = "Basic dXNlcjpzZWNyZXQ=";

/// Settings with a password for `source.example`, and the directory of their files.
struct Settings {
    directory: tempfile::TempDir,
}

impl Settings {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let settings = Self { directory };
        let auths = r#"{"auths": {"source.example": {"username": "user", "password": "secret"}}}"#;
        std::fs::write(settings.credentials_file(), auths).unwrap();
        settings
    }

    fn credentials_file(&self) -> PathBuf {
        self.directory.path().join("config.json")
    }

    /// Returns settings in which `source.example` is at `url`, and its token server at one of `realms`.
    fn at(&self, url: &str, realms: &[String]) -> RawUpstreamConfig {
        let rule = RawHostRule {
            url: Some(url.to_owned()),
            realms: realms.to_vec(),
            ..RawHostRule::default()
        };
        RawUpstreamConfig {
            hosts: [("source.example".to_owned(), rule)].into(),
            credentials_file: Some(self.credentials_file()),
            ignore_proxy_environment: true,
            ..RawUpstreamConfig::default()
        }
    }
}

async fn pull(client: &RegistryClient) {
    client.get_manifest(&repository(), &tag("v1")).await.unwrap();
}

#[tokio::test]
async fn a_new_server_receives_no_authorization_for_the_old_one() {
    let settings = Settings::new();
    for scheme in ["Basic", "Bearer"] {
        let old = Server::start(move |request| {
            let realm = format!(r#"{scheme} realm="http://{}/token""#, request.header("host").unwrap());
            match request.header("authorization") {
                _ if request.path.starts_with("/token") => reply(200).body(r#"{"token": "token-1"}"#),
                Some(_) => manifest(),
                None => reply(401).header("www-authenticate", realm),
            }
        })
        .await;
        // It rejects unknown authorizations, without a challenge.
        let new = Server::start(|request| match request.header("authorization") {
            Some(_) => reply(403),
            None => manifest(),
        })
        .await;
        let client = RegistryClient::of(settings.at(&old.url(), &[]).load().unwrap());
        pull(&client).await;
        assert!(client.reload(&settings.at(&new.url(), &[])).unwrap());
        pull(&client).await;
        assert_eq!(new.requests().len(), 1, "{scheme}");
    }
}

#[tokio::test]
async fn a_token_server_removed_from_realms_receives_no_password() {
    let tokens = Server::start(|_| reply(200).body(r#"{"token": "token-1"}"#)).await;
    let host = format!("localhost:{}", tokens.address.port());
    let realm = format!(r#"Bearer realm="http://{host}/token""#);
    let registry = Server::start(move |request| match request.header("authorization") {
        Some(_) => manifest(),
        None => reply(401).header("www-authenticate", &realm),
    })
    .await;
    let settings = Settings::new();
    let with_realms = |realms: &[String]| {
        let mut raw = settings.at(&registry.url(), realms);
        let token_server = RawHostRule {
            url: Some(format!("http://{host}")),
            ..RawHostRule::default()
        };
        raw.hosts.insert(host.clone(), token_server);
        raw
    };
    let client = RegistryClient::of(with_realms(std::slice::from_ref(&host)).load().unwrap());
    pull(&client).await;
    assert!(client.reload(&with_realms(&[])).unwrap());
    pull(&client).await;
    let requests = tokens.requests();
    let sent: Vec<Option<&str>> = requests.iter().map(|request| request.header("authorization")).collect();
    assert_eq!(sent, [Some(BASIC), None]);
}

/// A delegated token for one server.
#[derive(Debug)]
struct DelegatedToken {
    server: String,
}

impl DelegatedAuthorizations for DelegatedToken {
    fn get(&self, _: &Repository, server: &str) -> Option<HeaderValue> {
        (self.server == server).then_some(HeaderValue::from_static(BASIC))
    }
}

#[tokio::test]
async fn a_delegated_token_is_sent_only_to_its_server() {
    let [old, new] = [Server::start(|_| manifest()).await, Server::start(|_| manifest()).await];
    let settings = Settings::new();
    let client = RegistryClient::of(settings.at(&old.url(), &[]).load().unwrap());
    let client = client.with_delegated(Arc::new(DelegatedToken { server: old.url() }));
    pull(&client).await;
    assert_eq!(old.requests()[0].header("authorization"), Some(BASIC));
    client.reload(&settings.at(&new.url(), &[])).unwrap();
    pull(&client).await;
    assert_eq!(new.requests()[0].header("authorization"), None);
}
