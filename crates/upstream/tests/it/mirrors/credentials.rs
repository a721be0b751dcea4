//! Tests that a mirror has the credentials and TLS settings of its own host, and no others.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use oci::Repository;
use upstream::{Credential, DelegatedAuthorizations, GrantedCredentials, HostRule, Identity, RegistryClient};

use super::{Policy, app, settings};
use crate::support::{Authority, Server, manifest, reply, tag};

/// Offers its secrets for every repository and server.
#[derive(Debug)]
struct Generous;

impl GrantedCredentials for Generous {
    fn of(&self, _: &Repository) -> Vec<Arc<Credential>> {
        vec![Arc::new(login("granted"))]
    }

    fn refused(&self, _: &Repository, _: &Credential) {}

    fn public(&self, repository: &Repository) {
        panic!("a mirror has made {repository} public");
    }
}

impl DelegatedAuthorizations for Generous {
    fn get(&self, _: &Repository, _: &str) -> Option<HeaderValue> {
        Some(HeaderValue::from_static("Bearer delegated"))
    }
}

fn login(user: &str) -> Credential {
    Credential::Basic {
        username: user.into(),
        password: "secret".into(),
    }
}

fn basic(user: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:secret")))
}

fn authorizations(server: &Server) -> BTreeSet<String> {
    let requests = server.requests();
    let headers = requests.iter().filter_map(|request| request.header("authorization"));
    headers.map(str::to_owned).collect()
}

#[tokio::test]
async fn each_registry_gets_only_its_own_credentials() {
    let challenge = || reply(401).header("www-authenticate", "Basic realm=\"r\"");
    let source = Server::start(move |request| match request.header("authorization") {
        Some(_) => reply(429).header("retry-after", 600),
        None => challenge(),
    })
    .await;
    let without_entry = Server::start(move |_| challenge()).await;
    let with_entry = Server::start(move |_| challenge()).await;
    let open = Server::start(|_| manifest()).await;
    let mirrors = [without_entry.url(), format!("{}/hub", with_entry.url()), open.url()];
    let mut config = settings(&source.url(), &mirrors).load().unwrap();
    config.credentials.add(app().host, "", login("source"));
    let host = with_entry.address.to_string().parse().unwrap();
    config.credentials.add(host, "hub", login("mirror"));
    let client = RegistryClient::of(config);
    for client in [
        client.with_granted(Arc::new(Generous)),
        client.with_identity(Identity::As(Arc::new(login("pod")))),
        client.clone().with_delegated(Arc::new(Generous)),
    ] {
        // Forget the failures, so that the mirrors are tried in their order.
        client.reload(&settings(&source.url(), &[])).unwrap();
        client.reload(&settings(&source.url(), &mirrors)).unwrap();
        let client = client.with_mirrors(Arc::<Policy>::default());
        assert!(client.get_manifest(&app(), &tag("1")).await.unwrap().is_from_mirror());
    }
    let of_source = [basic("source"), basic("pod"), "Bearer delegated".to_owned()];
    assert_eq!(authorizations(&source), of_source.into());
    assert_eq!(authorizations(&with_entry), [basic("mirror")].into());
    assert_eq!(without_entry.requests().len(), 3);
    assert!(authorizations(&without_entry).is_empty() && authorizations(&open).is_empty());
}

#[tokio::test]
async fn a_mirror_has_the_tls_settings_of_its_own_host() {
    let ca = Authority::new();
    let source = Server::start(|_| reply(429).header("retry-after", 600)).await;
    let mirror = Server::start_tls(ca.server("127.0.0.1", false), |_| manifest()).await;
    for (host, is_trusted) in [
        ("source.test".to_owned(), false),
        ("other.test".to_owned(), false),
        (mirror.address.to_string(), true),
    ] {
        let mut config = settings(&source.url(), &[mirror.url()]).load().unwrap();
        let at_mirror = HostRule::at(mirror.url().parse().unwrap());
        config
            .hosts
            .entry(host.parse().unwrap())
            .or_insert(at_mirror)
            .extra_roots = vec![ca.root()];
        let client = RegistryClient::of(config).with_mirrors(Arc::<Policy>::default());
        assert_eq!(
            client.get_manifest(&app(), &tag("1")).await.is_ok(),
            is_trusted,
            "{host}"
        );
    }
}

#[tokio::test]
async fn login_of_a_mirror_does_not_open_a_repository_that_has_become_private() {
    for (status, is_delivered) in [(401, false), (403, false), (404, true), (503, true)] {
        let source = Server::start(move |_| reply(status)).await;
        let mirror = Server::start(|request| match request.header("authorization") {
            Some(_) => manifest(),
            None => reply(401).header("www-authenticate", "Basic realm=\"r\""),
        })
        .await;
        let mut config = settings(&source.url(), &[mirror.url()]).load().unwrap();
        let host = mirror.address.to_string().parse().unwrap();
        config.credentials.add(host, "", login("mirror"));
        let policy = Policy {
            is_public: true,
            ..Policy::default()
        };
        let client = RegistryClient::of(config).with_mirrors(Arc::new(policy));
        // The client remembers the mirror's login from here on.
        assert!(client.is_at_mirror(&app(), &tag("1")).await);

        let fetched = client.get_manifest(&app(), &tag("1")).await;
        assert_eq!(fetched.is_ok(), is_delivered, "{status}");
    }
}
