//! Tests the verification of server certificates, and client certificates.

use std::assert_matches;
use std::sync::Arc;

use crate::support::{Authority, Leaf, Server, config, manifest, reply, repository, tag};
use daemon::tls::ring_provider;
use oci::Repository;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use tokio_rustls::TlsAcceptor;
use upstream::{
    ClientIdentity, HostRule, RawUpstreamConfig, RegistryClient, RetryPolicy, UpstreamConfig, UpstreamError,
};

fn rule(config: &mut UpstreamConfig) -> &mut HostRule {
    config.timeouts.retry = RetryPolicy::NEVER;
    config.hosts.get_mut(&"source.example".parse().unwrap()).unwrap()
}

async fn head(config: UpstreamConfig) -> Result<(), UpstreamError> {
    RegistryClient::of(config)
        .head_manifest(&repository(), &tag("v1"))
        .await
        .map(drop)
}

#[tokio::test]
async fn a_private_ca_is_trusted_only_if_configured() {
    let ca = Authority::new();
    let server = Server::start_tls(ca.server("127.0.0.1", false), |_| manifest()).await;
    let error = head({
        let mut config = config(&server.url());
        rule(&mut config);
        config
    });
    let error = error.await.unwrap_err();
    assert_matches!(error, UpstreamError::Unavailable { .. });
    let mut config = config(&server.url());
    rule(&mut config).extra_roots = vec![ca.root()];
    head(config).await.unwrap();
}

/// Sends a request to a registry with the certificate `leaf`, and trusts the certificate `configured`.
async fn head_with(leaf: Leaf, configured: &CertificateDer<'static>) -> Result<(), UpstreamError> {
    let builder = ServerConfig::builder_with_provider(Arc::new(ring_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let server = Arc::new(builder.with_single_cert(leaf.0, leaf.1).unwrap());
    let server = Server::start_tls(TlsAcceptor::from(server), |_| manifest()).await;
    let mut config = config(&server.url());
    rule(&mut config).extra_roots = vec![configured.clone()];
    head(config).await
}

/// Creates a self-signed certificate that is marked as a CA, like those of `openssl req -x509`.
fn self_signed(name: &str, change: impl FnOnce(&mut CertificateParams)) -> Leaf {
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    (vec![certificate.der().clone()], key)
}

#[tokio::test]
async fn a_server_with_a_configured_certificate_is_trusted() {
    let as_docker_documents = self_signed("127.0.0.1", |_| {});
    let itself = as_docker_documents.0[0].clone();
    head_with(as_docker_documents, &itself).await.unwrap();
    let signed_by_someone = Authority::new().leaf("127.0.0.1");
    let itself = signed_by_someone.0[0].clone();
    head_with(signed_by_someone, &itself).await.unwrap();
}

#[tokio::test]
async fn a_configured_certificate_must_match_the_name_and_be_valid_now() {
    let assert_rejected = async |leaf: Leaf, configured: &CertificateDer<'static>, cause: &str| {
        let error = head_with(leaf, configured).await.unwrap_err();
        let error = format!("{error:?}");
        assert!(error.contains(cause), "{cause}: {error}");
    };
    let other_name = self_signed("127.0.0.2", |_| {});
    let itself = other_name.0[0].clone();
    assert_rejected(other_name, &itself, "NotValidForName").await;
    let expired = self_signed("127.0.0.1", |params| params.not_after = date_time_ymd(2020, 1, 1));
    let itself = expired.0[0].clone();
    assert_rejected(expired, &itself, "Expired").await;
    let early = self_signed("127.0.0.1", |params| params.not_before = date_time_ymd(2200, 1, 1));
    let itself = early.0[0].clone();
    assert_rejected(early, &itself, "NotValidYet").await;
    let (configured, other) = (self_signed("127.0.0.1", |_| {}), self_signed("127.0.0.1", |_| {}));
    assert_rejected(other, &configured.0[0], "InvalidCertificate").await;
}

/// The operator of one registry must not be able to impersonate others.
#[tokio::test]
async fn a_configured_certificate_signs_others_only_if_it_is_a_ca() {
    for (is_ca, expected) in [
        (IsCa::Ca(BasicConstraints::Unconstrained), true),
        (IsCa::ExplicitNoCa, false),
        (IsCa::NoCa, false),
    ] {
        let mut params = CertificateParams::new(vec!["registry.test".to_owned()]).unwrap();
        params.is_ca = is_ca;
        let configured = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let configured = Authority(configured);
        let result = head_with(configured.leaf("127.0.0.1"), &configured.root()).await;
        assert_eq!(result.is_ok(), expected, "{result:?}");
    }
}

#[tokio::test]
async fn a_configured_certificate_requires_its_own_key() {
    let (configured, other) = (self_signed("127.0.0.1", |_| {}), self_signed("127.0.0.1", |_| {}));
    let key = ring_provider().key_provider.load_private_key(other.1).unwrap();
    let mismatched = Arc::new(CertifiedKey::new(configured.0.clone(), key));
    for version in [&TLS12, &TLS13] {
        let builder = ServerConfig::builder_with_provider(Arc::new(ring_provider()));
        let builder = builder
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth();
        let server = Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&mismatched)))));
        let server = Server::start_tls(TlsAcceptor::from(server), |_| manifest()).await;
        let mut config = config(&server.url());
        rule(&mut config).extra_roots = configured.0.clone();
        let error = format!("{:?}", head(config).await.unwrap_err());
        assert!(error.contains("BadSignature"), "{error}");
    }
}

#[tokio::test]
async fn an_unreadable_ca_file_is_named_if_the_handshake_fails() {
    let server = Server::start_tls(Authority::new().server("127.0.0.1", false), |_| manifest()).await;
    let mut config = config(&server.url());
    rule(&mut config).extra_roots = vec![Authority::new().root()];
    rule(&mut config).missing_roots = vec!["ca_files: /etc/corp.pem contains no certificate".to_owned()];
    let error = format!("{:?}", head(config).await.unwrap_err());
    assert!(error.contains("/etc/corp.pem contains no certificate"), "{error}");
}

#[tokio::test]
async fn an_insecure_host_may_have_any_certificate() {
    let server = Server::start_tls(Authority::new().server("someone.else", false), |_| manifest()).await;
    let mut config = config(&server.url());
    rule(&mut config).insecure = true;
    head(config).await.unwrap();
}

/// Converts a certificate to X.509 version 1, without version and extensions, like those of `openssl x509 -req
/// -signkey`.
fn of_version_1(certificate: &CertificateDer<'_>) -> CertificateDer<'static> {
    /// Returns the length of an element's header, and of the complete element.
    fn lengths(element: &[u8]) -> (usize, usize) {
        match element[1] {
            0x81 => (3, 3 + usize::from(element[2])),
            0x82 => (4, 4 + usize::from(u16::from_be_bytes([element[2], element[3]]))),
            short => (2, 2 + usize::from(short)),
        }
    }
    fn sequence(content: &[u8]) -> Vec<u8> {
        let [high, low] = u16::try_from(content.len()).unwrap().to_be_bytes();
        let head = match (high, low) {
            (0, ..0x80) => vec![0x30, low],
            (0, _) => vec![0x30, 0x81, low],
            _ => vec![0x30, 0x82, high, low],
        };
        [head, content.to_vec()].concat()
    }
    let content = &certificate[lengths(certificate).0..];
    let (signed, signature) = content.split_at(lengths(content).1);
    let (mut rest, mut fields) = (&signed[lengths(signed).0..], Vec::new());
    while !rest.is_empty() {
        let (field, remaining) = rest.split_at(lengths(rest).1);
        if !matches!(field[0], 0xa0 | 0xa3) {
            fields.extend_from_slice(field);
        }
        rest = remaining;
    }
    sequence(&[&sequence(&fields), signature].concat()).into()
}

#[tokio::test]
async fn an_insecure_host_may_have_a_version_1_certificate() {
    let (chain, key) = self_signed("127.0.0.1", |_| {});
    let key = ring_provider().key_provider.load_private_key(key).unwrap();
    let old = Arc::new(CertifiedKey::new(vec![of_version_1(&chain[0])], key));
    let builder = ServerConfig::builder_with_provider(Arc::new(ring_provider()));
    let builder = builder.with_protocol_versions(&[&TLS13]).unwrap().with_no_client_auth();
    let server = Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(old))));
    let server = Server::start_tls(TlsAcceptor::from(server), |_| manifest()).await;
    let mut config = config(&server.url());
    assert!(head(config.clone()).await.is_err());
    rule(&mut config).insecure = true;
    head(config).await.unwrap();
}

#[tokio::test]
async fn the_client_certificate_is_sent_to_servers_that_require_one() {
    let ca = Authority::new();
    let server = Server::start_tls(ca.server("127.0.0.1", true), |_| manifest()).await;
    let mut with_identity = config(&server.url());
    let (chain, key) = ca.leaf("client");
    rule(&mut with_identity).extra_roots = vec![ca.root()];
    let mut without = with_identity.clone();
    rule(&mut with_identity).identity = Some(Arc::new(ClientIdentity { chain, key }));
    head(with_identity).await.unwrap();
    rule(&mut without);
    assert!(head(without).await.is_err());
}

#[tokio::test]
async fn each_certificate_setting_takes_effect() {
    let ca = Authority::new();
    let server = Server::start_tls(ca.server("127.0.0.1", true), |_| manifest()).await;
    let (chain, key) = ca.leaf("client");
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in [
        ("ca", &*ca.root()),
        ("certificate", &*chain[0]),
        ("key", key.secret_der()),
    ] {
        std::fs::write(directory.path().join(name), content).unwrap();
    }
    let trusted = r#""ca_files": ["DIR/ca"]"#;
    let client = r#""client_certificate": "DIR/certificate", "client_key": "DIR/key""#;
    let table = [
        (trusted.to_owned(), false),
        (client.to_owned(), false),
        (r#""insecure": true"#.to_owned(), false),
        (format!("{trusted}, {client}"), true),
        (format!(r#"{client}, "insecure": true"#), true),
    ];
    for (rule, expected) in table {
        let rule = rule.replace("DIR", directory.path().to_str().unwrap());
        let written = format!(
            r#"{{"hosts": {{"source.example": {{"url": "{}", {rule}}}}}}}"#,
            server.url()
        );
        let written: RawUpstreamConfig = serde_json::from_str(&written).unwrap();
        let mut config = written.load().unwrap();
        config.timeouts.retry = RetryPolicy::NEVER;
        assert_eq!(head(config).await.is_ok(), expected, "{rule}");
    }
}

#[tokio::test]
async fn two_hosts_on_one_server_use_their_own_tls_settings() {
    let ca = Authority::new();
    let server = Server::start_tls(ca.server("127.0.0.1", false), |request| {
        let registry = format!("https://{}", request.header("host").unwrap());
        match request.header("authorization") {
            _ if request.path.starts_with("/token") => reply(200).body(r#"{"token": "t"}"#),
            Some(_) => manifest(),
            None => reply(401).header("www-authenticate", format!(r#"Bearer realm="{registry}/token""#)),
        }
    });
    let mut config = config(&server.await.url());
    rule(&mut config).extra_roots = vec![Authority::new().root()];
    let mut lenient = rule(&mut config).clone();
    lenient.insecure = true;
    config.hosts.insert("lenient.example".parse().unwrap(), lenient);
    let lenient = Repository::new("lenient.example".parse().unwrap(), "team/app".parse().unwrap());
    let client = RegistryClient::of(config.clone());
    client.head_manifest(&lenient, &tag("v1")).await.unwrap();
    let error = client.head_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert!(format!("{error:?}").contains("InvalidCertificate"), "{error:?}");
    rule(&mut config).extra_roots = vec![ca.root()];
    let client = RegistryClient::of(config);
    for repository in [repository(), lenient] {
        client.head_manifest(&repository, &tag("v1")).await.unwrap();
    }
}

#[tokio::test]
async fn a_host_with_a_missing_ca_does_not_use_that_of_another_host() {
    let ca = Authority::new();
    let server = Server::start_tls(ca.server("127.0.0.1", false), |_| manifest()).await;
    let mut config = config(&server.url());
    rule(&mut config).extra_roots = vec![ca.root()];
    let mut damaged = rule(&mut config).clone();
    damaged.extra_roots.clear();
    damaged.missing_roots = vec!["ca_files: /etc/corp.pem: no such file".to_owned()];
    // One name sorts before that of the other host, and one after it.
    let names = ["a.example", "z.example"];
    for name in names {
        config.hosts.insert(name.parse().unwrap(), damaged.clone());
    }
    let client = RegistryClient::of(config);
    for name in names {
        let repository = Repository::new(name.parse().unwrap(), "team/app".parse().unwrap());
        let error = client.head_manifest(&repository, &tag("v1")).await.unwrap_err();
        assert!(format!("{error:?}").contains("/etc/corp.pem"), "{error:?}");
    }
    client.head_manifest(&repository(), &tag("v1")).await.unwrap();
}
