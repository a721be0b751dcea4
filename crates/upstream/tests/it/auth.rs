//! Tests challenges, tokens and credentials with scripted registries.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{MANIFEST, ReceivedRequest, Reply, Server, allow, config, manifest, reply, repository, tag};
use futures::future::join_all;
use upstream::{Credential, RegistryClient, UpstreamConfig, UpstreamError};

fn password() -> Credential {
    Credential::Basic {
        username: "user".into(),
        password: "secret".into(),
    }
}

const BASIC: &str = "Basic dXNlcjpzZWNyZXQ=";

fn with_password(mut config: UpstreamConfig) -> UpstreamConfig {
    config
        .credentials
        .add("source.example".parse().unwrap(), "", password());
    config
}

/// Starts a token server that issues `token-1`, `token-2`, ... to anonymous clients.
async fn token_server() -> Server {
    let issued = AtomicUsize::new(0);
    Server::start(move |_| {
        let number = issued.fetch_add(1, Ordering::SeqCst) + 1;
        reply(200).body(format!(r#"{{"token": "token-{number}", "expires_in": 300}}"#))
    })
    .await
}

fn challenge(realm: &Server) -> Reply {
    let realm = format!(
        r#"Bearer realm="{}/token",service="source",scope="repository:team/app:pull""#,
        realm.url()
    );
    reply(401)
        .header("www-authenticate", realm)
        .body(r#"{"errors":[{"code":"UNAUTHORIZED","message":"who?"}]}"#)
}

fn bears(request: &ReceivedRequest, token: &str) -> bool {
    request.header("authorization") == Some(&format!("Bearer {token}"))
}

/// Starts a registry that requires one of the `accepted` tokens from `tokens`.
async fn registry(tokens: &Server, accepted: &'static [&'static str]) -> Server {
    let tokens = tokens.clone();
    Server::start(move |request| {
        if accepted.iter().any(|token| bears(request, token)) {
            manifest()
        } else {
            challenge(&tokens)
        }
    })
    .await
}

fn client(registry: &Server, tokens: &Server, change: impl FnOnce(UpstreamConfig) -> UpstreamConfig) -> RegistryClient {
    let mut config = config(&registry.url());
    allow(&mut config, tokens);
    RegistryClient::of(change(config))
}

#[tokio::test]
async fn a_challenge_is_answered_with_a_token_that_is_cached() {
    let tokens = token_server().await;
    let registry = registry(&tokens, &["token-1"]).await;
    let client = client(&registry, &tokens, |config| config);
    for _ in 0..3 {
        assert_eq!(
            client.get_manifest(&repository(), &tag("v1")).await.unwrap().bytes(),
            MANIFEST
        );
    }
    assert_eq!(
        tokens.requests()[0].path,
        "/token?service=source&scope=repository:team/app:pull"
    );
    assert_eq!((tokens.count("/token"), registry.count("/manifests/")), (1, 4));
}

#[tokio::test]
async fn a_hundred_simultaneous_requests_share_one_token() {
    let tokens = token_server().await;
    let registry = registry(&tokens, &["token-1"]).await;
    let client = client(&registry, &tokens, with_password);
    let (name, v1) = (repository(), tag("v1"));
    let results = join_all((0..100).map(|_| client.head_manifest(&name, &v1))).await;
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(tokens.count("/token"), 1);
    assert_eq!(tokens.requests()[0].header("authorization"), Some(BASIC));
}

#[tokio::test]
async fn a_rejected_token_is_requested_again_once() {
    let tokens = token_server().await;
    let valid = Arc::new(AtomicUsize::new(1));
    let (now_valid, realm) = (Arc::clone(&valid), tokens.clone());
    let registry = Server::start(move |request| {
        let token = format!("token-{}", now_valid.load(Ordering::SeqCst));
        if bears(request, &token) {
            manifest()
        } else {
            challenge(&realm)
        }
    })
    .await;
    let client = client(&registry, &tokens, |config| config);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    valid.store(2, Ordering::SeqCst);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    assert_eq!(tokens.count("/token"), 2);
}

#[tokio::test]
async fn a_token_is_requested_without_the_old_one_if_it_cannot_be_renewed() {
    let (tokens, for_customers) = (token_server().await, Server::start(|_| reply(401)).await);
    let valid = Arc::new(AtomicUsize::new(1));
    let (now_valid, first, later) = (Arc::clone(&valid), tokens.clone(), for_customers.clone());
    let registry = Server::start(move |request| {
        let token = format!("token-{}", now_valid.load(Ordering::SeqCst));
        match request.header("authorization") {
            Some(_) if bears(request, &token) => manifest(),
            Some(_) => challenge(&later),
            None => challenge(&first),
        }
    })
    .await;
    let client = client(&registry, &tokens, |mut config| {
        allow(&mut config, &for_customers);
        config
    });
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    valid.store(2, Ordering::SeqCst);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    assert_eq!((tokens.count("/token"), for_customers.count("/token")), (2, 1));
}

#[tokio::test]
async fn access_is_denied_after_one_rejected_token() {
    let tokens = token_server().await;
    let registry = registry(&tokens, &[]).await;
    let client = client(&registry, &tokens, |config| config);
    let error = client.get_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(&error, UpstreamError::Denied { status: 401, .. }, "{error}");
    assert!(
        error.to_string().contains("UNAUTHORIZED: who?") && error.to_string().contains("team/app"),
        "{error}"
    );
    assert_eq!((tokens.count("/token"), registry.count("/manifests/")), (1, 2));
}

#[tokio::test]
async fn the_challenge_may_be_only_on_the_base_endpoint() {
    let tokens = token_server().await;
    let realm = tokens.clone();
    let registry = Server::start(move |request| match &*request.path {
        "/v2/" => challenge(&realm),
        _ if bears(request, "token-1") => manifest(),
        _ => reply(401),
    })
    .await;
    let client = client(&registry, &tokens, |config| config);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    assert_eq!(registry.count("/v2/"), 3);
}

/// Bot filters in front of token servers reject requests without a user agent, and so do some registries.
#[tokio::test]
async fn every_request_has_a_user_agent() {
    let has_user_agent = |request: &ReceivedRequest| {
        request
            .header("user-agent")
            .is_some_and(|agent| agent.starts_with("kube-image-keeper/"))
    };
    let tokens = Server::start(move |request| {
        if has_user_agent(request) {
            reply(200).body(r#"{"token": "token-1"}"#)
        } else {
            reply(403)
        }
    })
    .await;
    let realm = tokens.clone();
    let registry = Server::start(move |request| match &*request.path {
        _ if !has_user_agent(request) => reply(403),
        "/v2/" => challenge(&realm),
        _ if bears(request, "token-1") => manifest(),
        _ => reply(401),
    })
    .await;
    let client = client(&registry, &tokens, |config| config);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    assert!(registry.requests().iter().any(|request| request.path == "/v2/"));
}

#[tokio::test]
async fn a_token_with_insufficient_scope_is_replaced() {
    let tokens = token_server().await;
    let realm = tokens.clone();
    let registry = Server::start(move |request| {
        if bears(request, "token-2") {
            return manifest();
        }
        let wide = if bears(request, "token-1") {
            "repository:team/app:pull,push\",error=\"insufficient_scope"
        } else {
            "x"
        };
        reply(401).header(
            "www-authenticate",
            format!(r#"Bearer realm="{}/token",scope="{wide}""#, realm.url()),
        )
    })
    .await;
    let client = client(&registry, &tokens, |config| config);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    assert_eq!(tokens.requests()[1].path, "/token?scope=repository:team/app:pull,push");
}

#[tokio::test]
async fn basic_authentication_is_remembered_for_the_next_request() {
    let registry = Server::start(|request| match request.header("authorization") {
        Some(BASIC) => manifest(),
        _ => reply(401).header("www-authenticate", r#"Negotiate, Basic realm="a, b""#),
    })
    .await;
    let client = RegistryClient::of(with_password(config(&registry.url())));
    for _ in 0..2 {
        client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    }
    assert_eq!(registry.count("/manifests/"), 3);
    let anonymous = crate::support::client(&registry.url());
    let error = anonymous.head_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::Denied { status: 401, .. });
}

#[tokio::test]
async fn a_token_server_of_another_host_receives_no_password() {
    let evil = token_server().await;
    let realm = format!("http://localhost:{}", evil.address.port());
    let at = realm.clone();
    let registry = Server::start(move |request| {
        if bears(request, "token-1") {
            return manifest();
        }
        reply(401).header("www-authenticate", format!(r#"Bearer realm="{at}/token""#))
    })
    .await;
    let mut config = with_password(config(&registry.url()));
    let host = format!("localhost:{}", evil.address.port()).parse().unwrap();
    config
        .hosts
        .insert(host, upstream::HostRule::at(realm.parse().unwrap()));
    let client = RegistryClient::of(config);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    assert_eq!(evil.count("/token"), 1);
    assert_eq!(evil.requests()[0].header("authorization"), None);
}

#[tokio::test]
async fn a_rejected_password_does_not_prevent_anonymous_access() {
    let tokens = Server::start(|request| match request.header("authorization") {
        Some(_) => reply(401),
        None => reply(200).body(r#"{"access_token": "public"}"#),
    })
    .await;
    let registry = registry(&tokens, &["public"]).await;
    let client = client(&registry, &tokens, with_password);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
}

#[tokio::test]
async fn an_identity_token_is_exchanged_by_post() {
    let tokens = Server::start(|_| reply(200).body(r#"{"access_token": "token-1"}"#)).await;
    let registry = registry(&tokens, &["token-1"]).await;
    let client = client(&registry, &tokens, |mut config| {
        let credential = Credential::IdentityToken("refresh me".into());
        config
            .credentials
            .add("source.example".parse().unwrap(), "team", credential);
        config
    });
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    let form = String::from_utf8(tokens.requests()[0].body.to_vec()).unwrap();
    assert!(
        form.contains("grant_type=refresh_token") && form.contains("refresh_token=refresh%20me"),
        "{form}"
    );
    assert!(form.contains("scope=repository:team/app:pull"), "{form}");
}

#[tokio::test]
async fn a_bad_challenge_does_not_affect_the_next_request() {
    let n_requests = AtomicUsize::new(0);
    let registry = Server::start(move |_| match n_requests.fetch_add(1, Ordering::SeqCst) {
        0 => reply(401).header("www-authenticate", r#"Basic realm="oops""#),
        _ => manifest(),
    })
    .await;
    let client = RegistryClient::of(with_password(config(&registry.url())));
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
    let anonymous_again = crate::support::client(&registry.url());
    anonymous_again.head_manifest(&repository(), &tag("v1")).await.unwrap();
}

#[tokio::test]
async fn a_request_to_a_failed_token_server_is_retried() {
    let n_requests = AtomicUsize::new(0);
    let tokens = Server::start(move |_| match n_requests.fetch_add(1, Ordering::SeqCst) {
        0..3 => reply(503),
        _ => reply(200).body(r#"{"token": "token-1"}"#),
    })
    .await;
    let registry = registry(&tokens, &["token-1"]).await;
    let client = client(&registry, &tokens, |config| config);
    let error = client.head_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::Unavailable { .. });
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
}

#[tokio::test]
async fn a_cancelled_request_does_not_stall_the_token_for_others() {
    let tokens = Server::start(|_| {
        reply(200)
            .body(r#"{"token": "token-1"}"#)
            .after(Duration::from_millis(100))
    })
    .await;
    let registry = registry(&tokens, &["token-1"]).await;
    let client = client(&registry, &tokens, |config| config);
    let (name, v1) = (repository(), tag("v1"));
    let impatient = tokio::time::timeout(Duration::from_millis(30), client.head_manifest(&name, &v1));
    let (cancelled, other) = tokio::join!(impatient, client.head_manifest(&name, &v1));
    assert!(cancelled.is_err());
    other.unwrap();
}

#[tokio::test]
async fn a_rate_limited_token_server_blocks_the_registry() {
    let tokens = Server::start(|_| reply(429).header("retry-after", 60)).await;
    let registry = registry(&tokens, &[]).await;
    let client = client(&registry, &tokens, |config| config);
    let error = client.head_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::RateLimited { after: Some(after), .. } if after.as_secs() == 60);
    let budget = client.budget(&repository());
    assert!(budget.blocked_until(tokio::time::Instant::now()).is_some());
}
