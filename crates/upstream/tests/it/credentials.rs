//! Tests which matching entries of the credentials file are tried, and how often a rejected one is sent.

use crate::support::{ReceivedRequest, Reply, Server, allow, config, manifest, reply, repository, tag};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use oci::Repository;
use upstream::{Credentials, RegistryClient};

/// Returns the credentials of a file with these keys and users, and the password `secret`.
fn file(entries: &[(&str, &str)]) -> Credentials {
    let entry = |(key, user): &(&str, &str)| format!(r#""{key}": {{"auth": "{}"}}"#, login(user));
    let entries: Vec<String> = entries.iter().map(entry).collect();
    let json = format!(r#"{{"auths": {{{}}}}}"#, entries.join(","));
    Credentials::from_docker_config(json.as_bytes()).unwrap()
}

fn login(user: &str) -> String {
    STANDARD.encode(format!("{user}:secret"))
}

fn has_login(request: &ReceivedRequest, user: &str) -> bool {
    request.header("authorization") == Some(&format!("Basic {}", login(user)))
}

fn challenge(scheme: &str) -> Reply {
    reply(401).header("www-authenticate", scheme)
}

/// Starts a registry that requires the password of `good`, and responds to others with the status `denial`.
async fn by_password(denial: u16) -> [Server; 2] {
    let registry = Server::start(move |request| match request.header("authorization") {
        Some(_) if has_login(request, "good") => manifest(),
        Some(_) => reply(denial).header("www-authenticate", r#"Basic realm="r""#),
        None => challenge(r#"Basic realm="r""#),
    })
    .await;
    [registry.clone(), registry]
}

/// Starts a registry with a token server, which responds to other users than `good` with the status `denial`. The
/// registry rejects anonymous tokens. Returns the registry and the token server, which receives the passwords.
async fn by_token(denial: u16) -> [Server; 2] {
    let tokens = Server::start(move |request| match request.header("authorization") {
        Some(_) if has_login(request, "good") => reply(200).body(r#"{"token": "good"}"#),
        Some(_) => reply(denial),
        None => reply(200).body(r#"{"token": "anonymous"}"#),
    })
    .await;
    let bearer = format!(r#"Bearer realm="{}/token",service="s""#, tokens.url());
    let registry = Server::start(move |request| match request.header("authorization") {
        Some("Bearer good") => manifest(),
        _ => challenge(&bearer),
    })
    .await;
    [registry, tokens]
}

fn client([registry, tokens]: &[Server; 2], credentials: Credentials) -> RegistryClient {
    let mut config = config(&registry.url());
    if registry.address != tokens.address {
        allow(&mut config, tokens);
    }
    config.credentials = credentials;
    RegistryClient::of(config)
}

fn n_sent(server: &Server, user: &str) -> usize {
    server
        .requests()
        .iter()
        .filter(|request| has_login(request, user))
        .count()
}

async fn all_kinds() -> [[Server; 2]; 4] {
    [
        by_password(401).await,
        by_password(403).await,
        by_token(401).await,
        by_token(403).await,
    ]
}

#[tokio::test]
async fn the_next_matching_entry_is_tried_after_a_rejected_one_and_remembered() {
    let entries = [
        ("source.example", "unused"),
        ("source.example/team", "good"),
        ("source.example/team/app", "bad"),
        ("other.example", "unused"),
    ];
    for (kind, servers) in all_kinds().await.iter().enumerate() {
        let client = client(servers, file(&entries));
        for _ in 0..3 {
            client.head_manifest(&repository(), &tag("1")).await.unwrap();
            client.get_manifest(&repository(), &tag("1")).await.unwrap();
        }
        assert_eq!(n_sent(&servers[1], "bad"), 1, "{kind}");
        let authorized = client.authorization(&repository()).await.unwrap().unwrap();
        assert!(
            authorized.header == "Bearer good" || authorized.header == format!("Basic {}", login("good")),
            "{kind}"
        );
        assert_eq!(n_sent(&servers[1], "unused"), 0, "{kind}");
    }
}

#[tokio::test]
async fn a_wrong_password_is_held_back_and_named_in_each_error() {
    // Without a token server, a rejection may concern only the repository.
    for (servers, n_times) in [(by_password(401).await, 3), (by_token(401).await, 1)] {
        let client = client(&servers, file(&[("source.example", "bad")]));
        for name in ["team/app", "team/app", "team/other", "app"] {
            let repository = Repository::new(repository().host, name.parse().unwrap());
            let error = client.get_manifest(&repository, &tag("1")).await.unwrap_err();
            let explanation = error.explanation();
            assert!(
                explanation.contains("rejected the entry source.example of"),
                "{explanation}"
            );
        }
        assert_eq!(n_sent(&servers[1], "bad"), n_times);
    }
}

#[tokio::test]
async fn an_account_denied_for_one_repository_is_still_used_for_others() {
    let registry = Server::start(|request| match request.header("authorization") {
        None => challenge(r#"Basic realm="r""#),
        Some(_) if request.path.contains("/team/secret/") => reply(403),
        Some(_) => manifest(),
    })
    .await;
    let client = client(&[registry.clone(), registry], file(&[("source.example", "user")]));
    let secret = Repository::new(repository().host, "team/secret".parse().unwrap());
    for _ in 0..2 {
        assert!(client.get_manifest(&secret, &tag("1")).await.is_err());
        client.get_manifest(&repository(), &tag("1")).await.unwrap();
    }
}
