//! The certificate of a port for clients other than kuik's components, from two files that may appear late or be replaced at any time.
//!
//! Without a certificate, handshakes fail. An invalid replacement is not used.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use serde::Deserialize;

use crate::reload::{Current, Source};
use crate::tls::{self, TlsError};

/// Paths of the certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateFiles {
    /// The certificate that the webhook presents to the API server. The file need not exist at startup, and is
    /// reloaded. Chart: fixed.
    pub cert: PathBuf,
    /// The private key of that certificate. Chart: fixed.
    pub key: PathBuf,
}

impl Source for CertificateFiles {
    const NAME: &'static str = "serving certificate";
    /// Short, because a pod may start before the controller has created the certificate, and is not ready without it.
    const PERIOD: Duration = Duration::from_secs(1);

    type Content = [Vec<u8>; 2];
    type Value = CertifiedKey;
    type Error = TlsError;

    fn read(&self) -> Result<Self::Content, TlsError> {
        Ok([tls::read(&self.cert)?, tls::read(&self.key)?])
    }

    fn parse(&self, [cert, key]: &Self::Content, _old: Option<&CertifiedKey>) -> Result<CertifiedKey, TlsError> {
        tls::identity((&self.cert, cert), (&self.key, key))
    }
}

/// Returns the TLS configuration of the listener, which follows reloads. It requests no client certificate.
pub fn server_config(certificate: Current<CertifiedKey>) -> Arc<ServerConfig> {
    let config = ServerConfig::builder_with_provider(Arc::new(super::ring_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver(certificate)));
    Arc::new(config)
}

#[derive(Debug)]
struct Resolver(Current<CertifiedKey>);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.borrow().clone()
    }
}

#[cfg(test)]
mod tests;
