//! Certificates for the servers of a test.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

/// Returns the algorithms of ring, for the tests of crates that do not depend on `daemon`.
#[expect(deprecated, reason = "only because ring has no post-quantum algorithms")]
pub fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// A CA for one test.
pub struct Authority(pub CertifiedIssuer<'static, KeyPair>);

pub type Leaf = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

impl Authority {
    #[expect(clippy::new_without_default, reason = "each call generates another key")]
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub fn leaf(&self, name: &str) -> Leaf {
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new(vec![name.to_owned()])
            .unwrap()
            .signed_by(&key, &self.0)
            .unwrap();
        (
            vec![leaf.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        )
    }

    pub fn root(&self) -> CertificateDer<'static> {
        self.0.der().clone()
    }

    pub fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(self.root()).unwrap();
        roots
    }

    /// Creates the TLS settings of a server for `name`, with a certificate of this CA. It requires a client certificate
    /// if `mutual`.
    pub fn server(&self, name: &str, mutual: bool) -> TlsAcceptor {
        let provider = Arc::new(ring_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let builder = if mutual {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()), provider).build();
            builder.unwrap().with_client_cert_verifier(verifier.unwrap())
        } else {
            builder.unwrap().with_no_client_auth()
        };
        let (chain, key) = self.leaf(name);
        TlsAcceptor::from(Arc::new(builder.with_single_cert(chain, key).unwrap()))
    }
}
