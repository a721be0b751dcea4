//! The certificate of the other servers that use TLS.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use e2e::CertificateAuthority;
use proto::access::Role;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// A certificate for 127.0.0.1, and a client that trusts it.
#[derive(Clone)]
pub(crate) struct Certificate {
    pub(crate) ca: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    /// Uses the cipher that kuik uses.
    pub(crate) connector: TlsConnector,
}

impl Certificate {
    /// Writes the files into a new directory in `directory`.
    pub(crate) fn create(directory: &Path) -> Result<Self> {
        let directory = directory.join("certificate");
        std::fs::create_dir(&directory).context("create a directory")?;
        CertificateAuthority::create(&directory)?.issue(Role::CacheNode, "server", Ipv4Addr::LOCALHOST)?;
        let [ca, cert, key] = ["ca.pem", "server.pem", "server-key.pem"].map(|name| directory.join(name));
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&ca)?)?;
        let provider = CryptoProvider {
            cipher_suites: vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256],
            ..daemon::tls::ring_provider()
        };
        let config = ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions()?;
        let connector = Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into();
        Ok(Self {
            ca,
            cert,
            key,
            connector,
        })
    }
}
