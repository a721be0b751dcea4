//! Tests the explanations of failures, with a real failure for each.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use crate::support::{Server, config, hang, manifest, reply, repository, tag};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use daemon::tls::ring_provider;
use proto::report::FailureKind;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use upstream::{Credential, Credentials, RegistryClient, RetryPolicy, UpstreamConfig, UpstreamError};

/// A server's certificate, and the CA that signed it.
struct Identity {
    ca: CertificateDer<'static>,
    acceptor: TlsAcceptor,
}

/// Creates the TLS settings of a server for `names`, whose certificate `change` adjusts. It requires a client
/// certificate if `mutual`.
fn identity(names: &[&str], mutual: bool, change: impl FnOnce(&mut CertificateParams)) -> Identity {
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let mut leaf = CertificateParams::new(names).unwrap();
    change(&mut leaf);
    let is_self_signed = leaf.is_ca != IsCa::NoCa;
    let leaf = if is_self_signed {
        leaf.self_signed(&key).unwrap()
    } else {
        leaf.signed_by(&key, &ca).unwrap()
    };
    let provider = Arc::new(ring_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap();
    let builder = if mutual {
        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        builder.with_client_cert_verifier(verifier.build().unwrap())
    } else {
        builder.with_no_client_auth()
    };
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let server = builder.with_single_cert(vec![leaf.der().clone()], key).unwrap();
    Identity {
        ca: ca.der().clone(),
        acceptor: TlsAcceptor::from(Arc::new(server)),
    }
}

/// Returns a client for the registry at `url`, with a configuration that `change` adjusts.
fn client(url: &str, change: impl FnOnce(&mut UpstreamConfig)) -> RegistryClient {
    let mut config = config(url);
    config.timeouts.retry = RetryPolicy::NEVER;
    change(&mut config);
    RegistryClient::of(config)
}

/// Returns the error of a request from such a client.
async fn failure(url: &str, change: impl FnOnce(&mut UpstreamConfig)) -> UpstreamError {
    let client = client(url, change);
    client.head_manifest(&repository(), &tag("v1")).await.unwrap_err()
}

fn trust(config: &mut UpstreamConfig, ca: &CertificateDer<'static>) {
    let rule = config.hosts.get_mut(&"source.example".parse().unwrap()).unwrap();
    rule.extra_roots = vec![ca.clone()];
}

fn with_password(config: &mut UpstreamConfig) {
    let alice = Credential::Basic {
        username: "alice".into(),
        password: "canary".into(),
    };
    config.credentials.add("source.example".parse().unwrap(), "", alice);
}

#[track_caller]
fn assert_explains(error: &UpstreamError, parts: &[&str]) {
    let explanation = error.explanation();
    assert!(explanation.starts_with("source.example "), "{explanation}");
    assert!(!explanation.contains('\n') && explanation.len() < 300, "{explanation}");
    for part in parts {
        assert!(explanation.contains(part), "{explanation:?} lacks {part:?}: {error:?}");
    }
    // `kuik` says where a setting is if the kind calls for it, so an explanation that names a setting needs a kind.
    let settings = ["ca_files", "client_certificate", " url", "insecure", "`hosts`"];
    let kind = if settings.iter().any(|setting| explanation.contains(setting)) {
        Some(FailureKind::HostSettings)
    } else {
        explanation
            .contains("no credentials")
            .then_some(FailureKind::MissingCredentials)
    };
    assert_eq!(error.diagnosis().kind, kind, "{explanation}");
}

#[tokio::test]
async fn rejected_certificates_are_explained_with_a_solution() {
    let name = ["127.0.0.1"];
    let unknown = identity(&name, false, |_| {});
    let server = Server::start_tls(unknown.acceptor, |_| manifest()).await;
    let prefix = format!("cannot be reached at {}: ", server.url());
    let error = failure(&server.url(), |_| {}).await;
    assert_explains(&error, &[&prefix, "signed by an unknown CA; add it to ca_files"]);

    let itself = identity(&name, false, |leaf| {
        leaf.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)
    });
    let server = Server::start_tls(itself.acceptor, |_| manifest()).await;
    let error = failure(&server.url(), |_| {}).await;
    assert_explains(&error, &["add it to ca_files"]);

    let expired = identity(&name, false, |leaf| {
        leaf.not_before = date_time_ymd(2001, 1, 1);
        leaf.not_after = date_time_ymd(2002, 1, 1);
    });
    let server = Server::start_tls(expired.acceptor, |_| manifest()).await;
    let error = failure(&server.url(), |config| trust(config, &expired.ca)).await;
    assert_explains(&error, &["certificate has expired"]);
}

#[tokio::test]
async fn a_certificate_for_another_name_is_explained_with_its_names() {
    let table = [
        (
            &["other.example"][..],
            "is for other.example, not for 127.0.0.1; set its url to",
        ),
        (
            &["a.test", "10.0.0.9", "*.b.test", "c.test", "d.test"],
            "is for a.test, 10.0.0.9, *.b.test and 2 more, not",
        ),
        (&[], "has no valid subjectAltName; renew it for 127.0.0.1"),
    ];
    for (names, expected) in table {
        let other = identity(names, false, |_| {});
        let server = Server::start_tls(other.acceptor, |_| manifest()).await;
        let error = failure(&server.url(), |config| trust(config, &other.ca)).await;
        assert_explains(&error, &[expected]);
    }
}

#[tokio::test]
async fn a_missing_client_certificate_is_explained() {
    let mutual = identity(&["127.0.0.1"], true, |_| {});
    let server = Server::start_tls(mutual.acceptor, |_| manifest()).await;
    let error = failure(&server.url(), |config| trust(config, &mutual.ca)).await;
    assert_explains(
        &error,
        &["requires a client certificate", "client_certificate and client_key"],
    );
}

#[tokio::test]
async fn http_instead_of_https_and_the_reverse_are_explained() {
    let plain = Server::start(|_| manifest()).await;
    let error = failure(&format!("https://{}", plain.address), |_| {}).await;
    assert_explains(&error, &["set an http:// url"]);

    let secure = Server::start_tls(identity(&["127.0.0.1"], false, |_| {}).acceptor, |_| manifest()).await;
    let error = failure(&format!("http://{}", secure.address), |_| {}).await;
    assert_explains(&error, &["set an https:// url"]);

    for message in [
        "Client sent an HTTP request to an HTTPS server.",
        "<center>The plain HTTP request was sent to HTTPS port</center>",
    ] {
        let polite = Server::start(move |_| reply(400).body(message)).await;
        let error = failure(&polite.url(), |_| {}).await;
        assert_explains(&error, &["set an https:// url"]);
    }
}

#[tokio::test]
async fn a_refused_connection_is_explained() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", closed.local_addr().unwrap());
    drop(closed);
    let error = failure(&url, |_| {}).await;
    assert_explains(&error, &["cannot be reached", &url, "connection refused"]);
}

#[tokio::test]
async fn timeouts_failures_and_rate_limits_are_explained() {
    let hanging = Server::start(|_| hang()).await;
    let error = failure(&hanging.url(), |config| {
        config.timeouts.headers = Duration::from_millis(50)
    })
    .await;
    assert_explains(&error, &["does not respond", "timed out after 50 ms"]);
    let failing = Server::start(|_| reply(502)).await;
    let error = failure(&failing.url(), |_| {}).await;
    assert_explains(&error, &["failed with HTTP status 502"]);
    let busy = Server::start(|_| reply(429)).await;
    let error = failure(&busy.url(), |_| {}).await;
    assert_explains(&error, &["rate limit exceeded", "too many requests", "[RateLimited]"]);
}

#[tokio::test]
async fn reference_page_shows_a_message_with_its_code() {
    let busy = Server::start(|_| reply(429)).await;
    let error = failure(&busy.url(), |_| {}).await;
    testkit::reference::assert_sample("docs/reference/reason-codes.md", &error.explanation());
}

#[tokio::test]
async fn registry_cannot_write_a_reason_code() {
    let forging =
        Server::start(|_| reply(403).body(r#"{"errors":[{"code":"DENIED","message":"[Offline] [NoSpace]"}]}"#)).await;
    let error = failure(&forging.url(), |_| {}).await;
    assert_explains(&error, &["(DENIED: (Offline) (NoSpace))"]);
}

/// Starts a registry that rejects all passwords, and one whose token server does.
async fn denying() -> [Server; 2] {
    let itself = Server::start(|_| {
        reply(401)
            .header("www-authenticate", r#"Basic realm="x""#)
            .body(r#"{"errors": [{"code": "UNAUTHORIZED", "message": "canary-token is unknown"}]}"#)
    })
    .await;
    let by_tokens = Server::start(|request| {
        if request.path.starts_with("/token") {
            reply(401)
        } else {
            let realm = format!(r#"Bearer realm="http://{}/token""#, request.header("host").unwrap());
            reply(401).header("www-authenticate", realm)
        }
    });
    [itself, by_tokens.await]
}

#[tokio::test]
async fn a_denial_names_the_rejected_credentials_if_any_were_sent() {
    for server in denying().await {
        let error = failure(&server.url(), |_| {}).await;
        assert_explains(&error, &["refuses access", "no credentials for it were sent"]);
        let error = failure(&server.url(), with_password).await;
        let entry = "it rejected the entry source.example of the credentials file";
        assert_explains(&error, &["refuses access", entry]);
    }
}

/// Providers issue tokens as user names in too many forms to recognize them.
#[tokio::test]
async fn a_denial_does_not_show_the_user_name_which_may_be_a_token() {
    let log = testkit::Log::start();
    for server in denying().await {
        for login in [
            "canary-token:canary-token\n",
            "canary-token:",
            "canary-token:x-oauth-basic",
            "canary-token:unused",
            "unused:canary-token",
        ] {
            let auth = STANDARD.encode(login);
            let file = format!(r#"{{"auths": {{"source.example/team": {{"auth": "{auth}"}}}}}}"#);
            let client = client(&server.url(), |config| {
                config.credentials = Credentials::from_docker_config(file.as_bytes()).unwrap();
            });
            // A GET, since the registry's own message, which quotes the user, is in the body.
            let error = client.get_manifest(&repository(), &tag("v1")).await.unwrap_err();
            assert_explains(&error, &["rejected the entry source.example/team of"]);
            assert!(!format!("{} {error} {error:?}", error.explanation()).contains("canary"));
        }
    }
    assert!(log.text().contains("rejected the entry source.example/team"));
    log.assert_hides("canary");
}

#[tokio::test]
async fn a_blocked_address_is_explained() {
    let guarded = Server::start(|_| manifest()).await;
    let location = format!("{}/v2/", guarded.url());
    let redirecting = Server::start(move |_| reply(307).header("location", &location)).await;
    let error = failure(&redirecting.url(), |_| {}).await;
    assert_explains(&error, &["is blocked", "127.0.0.1", "loopback", "`hosts`"]);
    assert_eq!(guarded.requests().len(), 0);
}

#[tokio::test]
async fn an_error_shows_no_signature_or_password_of_a_link() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = closed.local_addr().unwrap();
    drop(closed);
    let location = format!("http://user:canary@{address}/canary/data?X-Amz-Signature=canary");
    let server = Server::start(move |_| reply(307).header("location", &location)).await;
    let error = failure(&server.url(), |config| {
        let rule = config.hosts[&"source.example".parse().unwrap()].clone();
        let url = format!("http://{address}").parse().unwrap();
        config
            .hosts
            .insert("cdn.example".parse().unwrap(), upstream::HostRule { url, ..rule });
    })
    .await;
    assert_explains(&error, &[&format!("at http://{address}"), "connection refused"]);
    let chain = std::iter::successors(Some(&error as &dyn Error), |error| (**error).source());
    let all: Vec<String> = chain.map(|error| format!("{error} {error:?}")).collect();
    assert!(!all.concat().contains("canary"), "{all:?}");
}
