//! TLS settings for registries, created on first use.
//!
//! The system's root certificates need memory and a blocking read. So they are loaded for the first `https` connection
//! that needs them, and shared by all. ring is the only crypto provider, with a few more signature algorithms.

pub(crate) mod certificates;
mod roots;
mod signatures;
mod verifiers;

use std::sync::Arc;

use daemon::tls::ring_provider;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, VerifierBuilderError, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tokio::sync::OnceCell;

use roots::Roots;
pub(crate) use roots::SystemRoots;
pub(crate) use verifiers::ShortKey;
use verifiers::{AnyCertificate, KnownServers};

/// Maximum number of resumable sessions per TLS setting. It is low, since each costs memory and most requests reuse
/// connections.
const SESSIONS_MAX: usize = 32;

/// The error for invalid TLS settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    /// The system has no root certificates, so no server certificate can be verified.
    #[error("no system root certificates found")]
    NoRoots,
    /// The CA certificates are invalid.
    #[error("invalid CA certificates")]
    Roots(#[from] VerifierBuilderError),
    /// The configured client certificate is invalid.
    #[error("{0}")]
    NoIdentity(String),
    /// A certificate or key is invalid.
    #[error("invalid TLS settings")]
    Settings(#[from] rustls::Error),
    /// The runtime is shutting down.
    #[error("loading root certificates was interrupted")]
    Interrupted,
}

/// One host's TLS settings, created on first use.
#[derive(Debug, Default)]
pub(crate) struct LazyTls {
    pub(crate) insecure: bool,
    pub(crate) extra_roots: Vec<CertificateDer<'static>>,
    pub(crate) identity: Option<Arc<ClientIdentity>>,
    pub(crate) missing_identity: Option<String>,
    pub(crate) missing_roots: Vec<String>,
    pub(crate) config: OnceCell<Arc<ClientConfig>>,
}

/// Checks that the key matches the certificate, and that both are of a supported kind.
pub(crate) fn check_identity(identity: &ClientIdentity) -> Result<(), rustls::Error> {
    let (chain, key) = (identity.chain.clone(), identity.key.clone_key());
    CertifiedKey::from_der(chain, key, &ring_provider()).map(drop)
}

impl LazyTls {
    /// Returns ready settings.
    pub(crate) fn ready(config: Arc<ClientConfig>) -> Self {
        Self {
            config: OnceCell::new_with(Some(config)),
            ..Self::default()
        }
    }

    /// Returns true if the server's certificate must match its name.
    pub(crate) fn checks_names(&self) -> bool {
        !self.insecure
    }

    /// Returns true if both trust the same certificates and use the same client certificate.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let files = |tls: &Self| {
            let identity = tls.identity.as_ref().map(|identity| identity.chain.clone());
            (identity, tls.missing_identity.clone(), tls.missing_roots.clone())
        };
        self.insecure == other.insecure && self.extra_roots == other.extra_roots && files(self) == files(other)
    }

    /// Returns a hint for a server certificate that no configured CA signed: the unreadable CA files, or else that the
    /// files contain other CAs.
    pub(crate) fn missing_cas(&self) -> Option<String> {
        match self.missing_roots.as_slice() {
            [] => (!self.extra_roots.is_empty())
                .then(|| "ca_files contains neither it nor its CA: was it renewed?".to_owned()),
            missing => Some(missing.join("; ")),
        }
    }

    /// Returns the settings. Loads the system's root certificates if they are needed.
    pub(crate) async fn get(&self, system: &Arc<SystemRoots>) -> Result<Arc<ClientConfig>, TlsError> {
        let create = || async {
            let mut roots = Roots::empty();
            if !self.insecure {
                match system.get().await {
                    Ok(system) => roots = Roots::clone(&system),
                    Err(TlsError::NoRoots) if !self.extra_roots.is_empty() => {}
                    Err(error) => return Err(error),
                }
            }
            roots.add(self.extra_roots.iter().cloned());
            Ok(Arc::new(self.create(roots)?))
        };
        self.config.get_or_try_init(create).await.cloned()
    }

    fn create(&self, roots: Roots) -> Result<ClientConfig, TlsError> {
        if let Some(cause) = &self.missing_identity {
            return Err(TlsError::NoIdentity(cause.clone()));
        }
        let provider = Arc::new(signatures::provider());
        let verifier: Arc<dyn ServerCertVerifier> = if self.insecure {
            let provider = Arc::clone(&provider);
            Arc::new(AnyCertificate { provider })
        } else {
            let verifier =
                |cas| WebPkiServerVerifier::builder_with_provider(Arc::new(cas), Arc::clone(&provider)).build();
            let cas = Some(roots.cas).filter(|cas| !cas.is_empty());
            Arc::new(KnownServers {
                cas: cas.map(verifier).transpose()?,
                servers: roots.servers,
                provider: Arc::clone(&provider),
            })
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &self.identity {
            Some(identity) => builder.with_client_auth_cert(identity.chain.clone(), identity.key.clone_key())?,
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
        Ok(config)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    /// The chain, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The key of the leaf.
    pub key: PrivateKeyDer<'static>,
}
