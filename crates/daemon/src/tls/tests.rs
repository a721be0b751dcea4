//! Tests handshakes between configurations created from real files.

use std::assert_matches;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls_pki_types::ServerName;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;

type Issuer = CertifiedIssuer<'static, KeyPair>;

fn new_ca() -> Issuer {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn files_in(dir: &Path) -> TlsFiles {
    TlsFiles {
        ca: dir.join("ca.pem"),
        cert: dir.join("cert.pem"),
        key: dir.join("key.pem"),
    }
}

fn write_leaf(files: &TlsFiles, issuer: &Issuer) {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let leaf = params.signed_by(&key, issuer).unwrap();
    std::fs::write(&files.ca, issuer.pem()).unwrap();
    std::fs::write(&files.cert, leaf.pem()).unwrap();
    std::fs::write(&files.key, key.serialize_pem()).unwrap();
}

fn identity_of(issuer: &Issuer) -> (TempDir, Tls) {
    let dir = tempfile::tempdir().unwrap();
    let files = files_in(dir.path());
    write_leaf(&files, issuer);
    let tls = Tls::load(files).unwrap();
    (dir, tls)
}

/// Connects and sends data, since in TLS 1.3 a client learns only then that its certificate was rejected.
async fn greet(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> io::Result<()> {
    let (near, far) = duplex(16 * 1024);
    let serving = async {
        let mut stream = TlsAcceptor::from(server).accept(far).await?;
        stream.write_all(b"hello").await?;
        stream.flush().await
    };
    let connecting = async {
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let mut stream = TlsConnector::from(client).connect(name, near).await?;
        let mut hello = [0; 5];
        stream.read_exact(&mut hello).await.map(|_count| ())
    };
    let (served, connected) = tokio::join!(serving, connecting);
    served.and(connected)
}

#[tokio::test]
async fn certificates_of_the_same_ca_are_accepted() {
    let issuer = new_ca();
    let (_one, server) = identity_of(&issuer);
    let (_two, client) = identity_of(&issuer);
    for protocol in [Protocol::Http1, Protocol::Http2] {
        let greeted = greet(server.server_config(protocol), client.client_config(protocol));
        greeted.await.unwrap();
    }
}

#[tokio::test]
async fn a_client_without_a_certificate_is_rejected() {
    let issuer = new_ca();
    let (_dir, server) = identity_of(&issuer);
    let mut roots = RootCertStore::empty();
    roots.add(issuer.der().clone()).unwrap();
    let anonymous = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let greeted = greet(server.server_config(Protocol::Http1), Arc::new(anonymous));
    assert!(greeted.await.is_err());
}

#[tokio::test]
async fn a_certificate_of_another_ca_is_rejected() {
    let (_one, server) = identity_of(&new_ca());
    let (_two, client) = identity_of(&new_ca());
    let greeted = greet(
        server.server_config(Protocol::Http1),
        client.client_config(Protocol::Http1),
    );
    assert!(greeted.await.is_err());
}

#[tokio::test]
async fn replaced_files_are_used_by_the_next_connection() {
    let (client_dir, client) = identity_of(&new_ca());
    let (dir, server) = identity_of(&new_ca());
    assert!(!server.reloader.reload().unwrap());
    // Taken only once, as by listeners and connection pools.
    let server_config = server.server_config(Protocol::Http1);
    let client_config = client.client_config(Protocol::Http1);
    assert!(
        greet(Arc::clone(&server_config), Arc::clone(&client_config))
            .await
            .is_err()
    );
    // Now both have a certificate of the same new CA.
    let issuer = new_ca();
    write_leaf(&files_in(dir.path()), &issuer);
    write_leaf(&files_in(client_dir.path()), &issuer);
    assert!(server.reloader.reload().unwrap());
    assert!(client.reloader.reload().unwrap());
    greet(server_config, client_config).await.unwrap();
}

#[tokio::test]
async fn an_incomplete_rotation_keeps_the_old_certificate() {
    let issuer = new_ca();
    let (dir, tls) = identity_of(&issuer);
    let other_key = KeyPair::generate().unwrap().serialize_pem();
    std::fs::write(dir.path().join("key.pem"), other_key).unwrap();
    let error = tls.reloader.reload().unwrap_err();
    assert_matches!(error, TlsError::Identity { .. });
    let greeted = greet(tls.server_config(Protocol::Http1), tls.client_config(Protocol::Http1));
    greeted.await.unwrap();
}

#[test]
fn errors_name_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let files = files_in(dir.path());
    let missing = Tls::load(files.clone()).err().unwrap();
    assert!(missing.to_string().contains("ca.pem"));
    write_leaf(&files, &new_ca());
    std::fs::write(&files.cert, "not a certificate").unwrap();
    let damaged = Tls::load(files).err().unwrap();
    assert!(
        damaged
            .to_string()
            .ends_with("cert.pem contains no valid PEM certificate")
    );
}
