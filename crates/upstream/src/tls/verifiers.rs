//! Verifies the certificates of servers.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{
    CryptoProvider, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, OtherError, SignatureScheme};

use crate::tls::certificates;

/// Minimum length of RSA keys in ring.
const RSA_BITS_MIN: usize = 2048;

/// The error for a certificate with a key that is too short.
#[derive(Debug, thiserror::Error)]
#[error("its RSA key has {0} bits, at least {RSA_BITS_MIN} are required; renew it")]
pub(crate) struct ShortKey(usize);

/// Replaces a signature error with [`ShortKey`] if that is the cause, which ring does not report.
fn explain_short_key(error: rustls::Error, presented: &[&CertificateDer<'_>]) -> rustls::Error {
    let is_signature = matches!(error, rustls::Error::InvalidCertificate(CertificateError::BadSignature));
    let lengths = presented
        .iter()
        .filter_map(|certificate| certificates::rsa_bits(certificate));
    match lengths.min().filter(|bits| is_signature && *bits < RSA_BITS_MIN) {
        Some(bits) => CertificateError::Other(OtherError(Arc::new(ShortKey(bits)))).into(),
        None => error,
    }
}

/// Trusts CAs, and servers whose own certificate is configured, whoever signed it.
///
/// Docker's documentation tells users to create a registry's certificate this way: self-signed, marked as a CA, and
/// used directly by the server. Go accepts it, and so do container runtimes; webpki alone does not. Name, validity and
/// the proof of the key are checked as for any other certificate.
#[derive(Debug)]
pub(super) struct KnownServers {
    /// `None` if only single servers are trusted.
    pub(super) cas: Option<Arc<WebPkiServerVerifier>>,
    pub(super) servers: Vec<CertificateDer<'static>>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for KnownServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.servers.contains(end_entity) {
            let cas = self.cas.as_ref().ok_or(CertificateError::UnknownIssuer)?;
            let verified = cas.verify_server_cert(end_entity, intermediates, name, ocsp_response, now);
            let presented: Vec<_> = std::iter::once(end_entity).chain(intermediates).collect();
            return verified.map_err(|error| explain_short_key(error, &presented));
        }
        certificates::check_validity(end_entity, now)?;
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let verified = verify_tls12_signature(message, certificate, signature, algorithms);
        verified.map_err(|error| explain_short_key(error, &[certificate]))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let verified = verify_tls13_signature(message, certificate, signature, algorithms);
        verified.map_err(|error| explain_short_key(error, &[certificate]))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Trusts any certificate, for hosts configured `insecure`.
#[derive(Debug)]
pub(super) struct AnyCertificate {
    pub(super) provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AnyCertificate {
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
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let verified = verify_tls12_signature(message, certificate, signature, algorithms);
        verified.map_err(|error| explain_short_key(error, &[certificate]))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let verified = verify_tls13_signature(message, certificate, signature, algorithms);
        // webpki cannot read certificates of X.509 version 1, which `openssl x509 -req -signkey` creates. No
        // certificate is verified here anyway, so the signature is checked with the certificate's raw key.
        let is_unreadable = matches!(
            verified,
            Err(rustls::Error::InvalidCertificate(
                CertificateError::BadEncoding | CertificateError::Other(_)
            ))
        );
        match certificates::public_key(certificate).filter(|_| is_unreadable) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signature, algorithms),
            None => verified.map_err(|error| explain_short_key(error, &[certificate])),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
