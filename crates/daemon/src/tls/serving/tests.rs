//! TLS handshakes with certificates from real files.

use std::assert_matches;

use rustls::ClientConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use tempfile::TempDir;
use tokio::io::duplex;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::reload::Reloader;

/// Accepts any certificate: the tests check it afterwards.
#[derive(Debug)]
struct AcceptAny;

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crate::tls::ring_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

/// Returns the certificate that a client gets; `None` if the handshake fails.
async fn served_certificate(config: &Arc<ServerConfig>) -> Option<Vec<u8>> {
    let client = ClientConfig::builder_with_provider(Arc::new(crate::tls::ring_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAny))
        .with_no_client_auth();
    let (near, far) = duplex(16 * 1024);
    let accepting = TlsAcceptor::from(Arc::clone(config)).accept(far);
    let name = ServerName::try_from("webhook").unwrap();
    let connecting = TlsConnector::from(Arc::new(client)).connect(name, near);
    let (accepted, connected) = tokio::join!(accepting, connecting);
    accepted.ok()?;
    let stream = connected.ok()?;
    let chain = stream.get_ref().1.peer_certificates().unwrap();
    Some(chain[0].to_vec())
}

fn files() -> (TempDir, CertificateFiles) {
    let dir = tempfile::tempdir().unwrap();
    let files = CertificateFiles {
        cert: dir.path().join("tls.crt"),
        key: dir.path().join("tls.key"),
    };
    (dir, files)
}

fn write(files: &CertificateFiles) {
    let issued = rcgen::generate_simple_self_signed(vec!["webhook".to_owned()]).unwrap();
    std::fs::write(&files.cert, issued.cert.pem()).unwrap();
    std::fs::write(&files.key, issued.signing_key.serialize_pem()).unwrap();
}

#[tokio::test]
async fn next_client_gets_the_replaced_certificate() {
    let (_dir, files) = files();
    let serving = Reloader::new(files.clone());
    let config = server_config(serving.current());
    assert!(serving.reload().is_err());
    assert_eq!(served_certificate(&config).await, None);

    write(&files);
    assert!(serving.reload().unwrap());
    let first = served_certificate(&config).await.unwrap();
    assert!(!serving.reload().unwrap());
    write(&files);
    assert!(serving.reload().unwrap());
    assert_ne!(served_certificate(&config).await.unwrap(), first);
}

#[tokio::test]
async fn invalid_replacement_is_not_used() {
    let (_dir, files) = files();
    write(&files);
    let serving = Reloader::new(files.clone());
    serving.reload().unwrap();
    let config = server_config(serving.current());
    let good = served_certificate(&config).await.unwrap();

    let other = rcgen::generate_simple_self_signed(vec!["webhook".to_owned()]).unwrap();
    std::fs::write(&files.key, other.signing_key.serialize_pem()).unwrap();
    assert_matches!(serving.reload(), Err(TlsError::Identity { .. }));
    std::fs::write(&files.cert, "no PEM").unwrap();
    assert_matches!(serving.reload(), Err(TlsError::Pem { .. }));
    assert_eq!(served_certificate(&config).await.unwrap(), good);
}
