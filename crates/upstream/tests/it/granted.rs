//! Tests granted credentials: they are tried in order, never mixed up, and their source learns whether the registry
//! accepts them.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::support::{ReceivedRequest, Server, allow, config, manifest, reply, repository, tag};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use oci::Repository;
use upstream::{Credential, Credentials, GrantedCredentials, Identity, RegistryClient, UpstreamError};

#[derive(Debug, Default)]
struct Granted {
    credentials: Vec<Arc<Credential>>,
    refused: Mutex<Vec<String>>,
    public: Mutex<BTreeSet<String>>,
    are_for_registry_only: bool,
}

impl GrantedCredentials for Granted {
    fn of(&self, _: &Repository) -> Vec<Arc<Credential>> {
        self.credentials.clone()
    }

    fn refused(&self, _: &Repository, credential: &Credential) {
        if let Credential::Basic { username, .. } = credential {
            self.refused.lock().unwrap().push(username.clone());
        }
    }

    fn public(&self, repository: &Repository) {
        self.public.lock().unwrap().insert(repository.to_string());
    }

    fn are_for_registry_only(&self, _: &Repository) -> bool {
        self.are_for_registry_only
    }
}

fn login(user: &str) -> Credential {
    Credential::Basic {
        username: user.into(),
        password: "secret".into(),
    }
}

fn granted(users: &[&str]) -> Arc<Granted> {
    Arc::new(Granted {
        credentials: users.iter().map(|user| Arc::new(login(user))).collect(),
        ..Granted::default()
    })
}

fn has_login(request: &ReceivedRequest, user: &str) -> bool {
    let login = STANDARD.encode(format!("{user}:secret"));
    request.header("authorization") == Some(&format!("Basic {login}"))
}

/// Starts a registry that requires the login of `user`, and responds to others with 401 or the status `denial`.
async fn basic_registry(user: &'static str, denial: u16) -> Server {
    Server::start(move |request| {
        if has_login(request, user) {
            manifest()
        } else if request.header("authorization").is_some() {
            reply(denial).header("www-authenticate", "Basic realm=\"r\"")
        } else {
            reply(401).header("www-authenticate", "Basic realm=\"r\"")
        }
    })
    .await
}

#[tokio::test]
async fn the_next_granted_credential_is_tried_after_a_rejected_one() {
    for denial in [401, 403] {
        let registry = basic_registry("good", denial).await;
        let granted = granted(&["bad", "good", "unused"]);
        let client = RegistryClient::of(config(&registry.url()));
        let client = client.with_granted(Arc::<Granted>::clone(&granted));
        for _ in 0..2 {
            client.get_manifest(&repository(), &tag("1")).await.unwrap();
        }
        assert_eq!(*granted.refused.lock().unwrap(), ["bad", "bad"], "{denial}");
        assert!(granted.public.lock().unwrap().is_empty());
        assert!(!registry.requests().iter().any(|request| has_login(request, "unused")));
    }
}

/// An account that the cache uses to raise a registry's rate limit often has no access to private repositories.
#[tokio::test]
async fn a_granted_credential_is_tried_after_the_configured_one_is_denied() {
    for denial in [401, 403, 404] {
        let registry = basic_registry("good", denial).await;
        let granted = granted(&["good"]);
        let mut config = config(&registry.url());
        let file = format!(
            r#"{{"auths": {{"source.example": {{"auth": "{}"}}}}}}"#,
            STANDARD.encode("tier:secret")
        );
        config.credentials = Credentials::from_docker_config(file.as_bytes()).unwrap();
        let client = RegistryClient::of(config).with_granted(Arc::<Granted>::clone(&granted));
        for _ in 0..3 {
            client.get_manifest(&repository(), &tag("1")).await.unwrap();
        }
        let n_refused = registry
            .requests()
            .iter()
            .filter(|request| has_login(request, "tier"))
            .count();
        assert_eq!(n_refused, 1, "{denial}");
        assert!(granted.refused.lock().unwrap().is_empty() && granted.public.lock().unwrap().is_empty());
        let without = client.without_granted();
        without.get_manifest(&repository(), &tag("1")).await.unwrap_err();
    }
}

#[tokio::test]
async fn content_served_without_credentials_is_reported_as_public() {
    let registry = Server::start(|_| manifest()).await;
    let granted = granted(&[]);
    let client = RegistryClient::of(config(&registry.url()));
    let client = client.with_granted(Arc::<Granted>::clone(&granted));
    client.get_manifest(&repository(), &tag("1")).await.unwrap();
    assert!(granted.public.lock().unwrap().contains(&repository().to_string()));
}

#[tokio::test]
async fn an_anonymous_request_never_uses_the_token_of_a_credential() {
    let tokens = Server::start(|request| {
        let token = if request.header("authorization").is_some() {
            "named"
        } else {
            "anonymous"
        };
        reply(200).body(format!(r#"{{"token": "{token}", "expires_in": 300}}"#))
    })
    .await;
    let realm = format!(
        r#"Bearer realm="{}/token",service="s",scope="repository:team/app:pull""#,
        tokens.url()
    );
    let registry = Server::start(move |request| match request.header("authorization") {
        Some("Bearer named") => manifest(),
        _ => reply(401).header("www-authenticate", realm.clone()),
    })
    .await;
    let mut config = config(&registry.url());
    allow(&mut config, &tokens);
    let granted = granted(&["user"]);
    let client = RegistryClient::of(config);
    let client = client.with_granted(Arc::<Granted>::clone(&granted));
    let anonymous = client.with_identity(Identity::Anonymous);
    client.get_manifest(&repository(), &tag("1")).await.unwrap();
    for _ in 0..2 {
        let denied = anonymous.get_manifest(&repository(), &tag("1")).await;
        assert_matches!(denied, Err(UpstreamError::Denied { .. }));
    }
    let named = client.with_identity(Identity::As(Arc::new(login("user"))));
    named.get_manifest(&repository(), &tag("1")).await.unwrap();
    assert!(granted.public.lock().unwrap().is_empty());

    let authorized = client.authorization(&repository()).await.unwrap().unwrap();
    assert_eq!(authorized.header, "Bearer named");
    assert!(authorized.header.is_sensitive() && authorized.valid_for.unwrap().as_secs() <= 300);
    assert!(anonymous.authorization(&repository()).await.is_err());
}

#[tokio::test]
async fn credential_for_the_registry_only_reaches_no_token_server_and_follows_no_redirect() {
    for (are_for_registry_only, status) in [(false, 401), (true, 401), (true, 307)] {
        let other = Server::start(|_| reply(401)).await;
        let (realm, location) = (format!(r#"Bearer realm="{}/token""#, other.url()), other.url());
        let registry = Server::start(move |request| match (status, request.header("authorization")) {
            (401, _) => reply(401).header("www-authenticate", &realm),
            (_, None) => reply(401).header("www-authenticate", "Basic realm=\"r\""),
            (_, Some(_)) => reply(status).header("location", format!("{location}/content")),
        })
        .await;
        let mut config = config(&registry.url());
        allow(&mut config, &other);
        let client = RegistryClient::of(config).with_granted(Arc::new(Granted {
            credentials: vec![Arc::new(login("user"))],
            are_for_registry_only,
            ..Granted::default()
        }));

        client.get_manifest(&repository(), &tag("1")).await.unwrap_err();

        let requests = other.requests();
        let has_leaked = requests.iter().any(|request| has_login(request, "user"));
        assert!(!requests.is_empty() && has_leaked != are_for_registry_only, "{status}");
    }
}

#[tokio::test]
async fn authorization_for_a_cloud_needs_no_right_to_list_tags() {
    let registry = Server::start(|request| match request.header("authorization") {
        None => reply(401).header("www-authenticate", "Basic realm=\"r\""),
        Some(_) if request.path.contains("/tags/list") => reply(403),
        Some(_) => reply(404),
    })
    .await;
    let client = RegistryClient::of(config(&registry.url())).with_granted(Arc::new(Granted {
        credentials: vec![Arc::new(login("user"))],
        are_for_registry_only: true,
        ..Granted::default()
    }));

    let authorized = client.authorization(&repository()).await.unwrap().unwrap();

    assert!(authorized.header.to_str().unwrap().starts_with("Basic "));
}

#[tokio::test]
async fn not_found_is_returned_even_if_the_next_credential_gets_a_failure() {
    let registry = Server::start(|request| match request.header("authorization") {
        None => reply(401).header("www-authenticate", "Basic realm=\"r\""),
        Some(_) if has_login(request, "first") => reply(404),
        Some(_) => reply(503),
    })
    .await;
    let client = RegistryClient::of(config(&registry.url())).with_granted(granted(&["first", "second"]));
    let error = client.get_manifest(&repository(), &tag("1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::NotFound { .. });
}
