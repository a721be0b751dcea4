//! The webhook's TLS certificate, from two files that may appear late or be replaced at any time.
//!
//! Without a certificate, handshakes fail and the webhook is not ready. An invalid replacement is not used.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use daemon::readiness::Gate;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::Deserialize;

/// Interval between two checks for a replaced file. Certificates are renewed days before they expire.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks until the first certificate is loaded: a pod may start before the controller has created it.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

/// Paths of the certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateFiles {
    /// Certificate for the API server; may appear late, and is reloaded. Chart: fixed.
    pub cert: PathBuf,
    /// Its key. Chart: fixed.
    pub key: PathBuf,
}

/// Reasons why there is no certificate. Each names the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    /// The file cannot be read.
    #[error("read serving certificate file {}", path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        source: std::io::Error,
    },
    /// The file has no PEM section of the expected type.
    #[error("serving certificate file {} has no valid PEM {wanted}", path.display())]
    Pem {
        /// Path of the file.
        path: PathBuf,
        /// "certificate" or "private key".
        wanted: &'static str,
    },
    /// Certificate and key do not match, or their type is not supported.
    #[error("serving certificate files {} and {} do not match", files.cert.display(), files.key.display())]
    Identity {
        /// Paths of both files.
        files: CertificateFiles,
        /// Error of rustls.
        source: rustls::Error,
    },
}

/// The certificate in use. Clones share it, also after a reload.
#[derive(Debug, Clone)]
pub(crate) struct ServingCertificate {
    files: Arc<CertificateFiles>,
    loaded: Arc<ArcSwapOption<Loaded>>,
}

#[derive(Debug)]
struct Loaded {
    pem: [Vec<u8>; 2],
    key: Arc<CertifiedKey>,
}

impl ServingCertificate {
    /// Creates the object without reading the files.
    pub(crate) fn new(files: CertificateFiles) -> Self {
        Self {
            files: Arc::new(files),
            loaded: Arc::default(),
        }
    }

    /// Reads the files and returns whether they had changed. On an error the old certificate stays in use.
    ///
    /// # Errors
    /// [`CertificateError`], also for a half-finished rotation, which the next call will find complete.
    pub(crate) fn reload(&self) -> Result<bool, CertificateError> {
        let pem = [read(&self.files.cert)?, read(&self.files.key)?];
        if self.loaded.load().as_ref().is_some_and(|loaded| loaded.pem == pem) {
            return Ok(false);
        }
        let key = Arc::new(certified_key(&pem, &self.files)?);
        self.loaded.store(Some(Arc::new(Loaded { pem, key })));
        Ok(true)
    }

    /// Reloads the files regularly until `tasks` stop; opens `gate` at the first certificate.
    pub(crate) fn start_reload(&self, gate: Gate, tasks: &TaskSet) {
        let (serving, stop) = (self.clone(), tasks.stop_token());
        tasks.spawn_critical("serving-certificate", async move {
            stop.run_until_cancelled_owned(serving.keep_reloading(gate)).await;
        });
    }

    /// Returns the TLS configuration of the listener. It requests no client certificate, as an API server has none by
    /// default.
    ///
    /// # Panics
    /// Never: ring supports the protocol versions.
    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(self.clone()));
        Arc::new(config)
    }

    async fn keep_reloading(self, gate: Gate) {
        let mut last_error = String::new();
        loop {
            match self.reload() {
                Ok(true) => {
                    tracing::info!("serving certificate loaded");
                    gate.open();
                }
                Ok(false) => {}
                Err(error) => {
                    let error = one_line(&error);
                    if error != last_error {
                        tracing::warn!(error, "serving certificate not loaded, retrying");
                    }
                    if self.loaded.load().is_none() {
                        gate.close(error.clone());
                    }
                    last_error = error;
                }
            }
            let first = self.loaded.load().is_none();
            tokio::time::sleep(if first { FIRST_INTERVAL } else { RELOAD_INTERVAL }).await;
        }
    }
}

impl ResolvesServerCert for ServingCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let loaded = self.loaded.load();
        loaded.as_ref().map(|loaded| Arc::clone(&loaded.key))
    }
}

fn read(path: &std::path::Path) -> Result<Vec<u8>, CertificateError> {
    std::fs::read(path).map_err(|source| CertificateError::Read {
        path: path.to_owned(),
        source,
    })
}

fn certified_key(pem: &[Vec<u8>; 2], files: &CertificateFiles) -> Result<CertifiedKey, CertificateError> {
    let invalid = |path: &PathBuf, wanted| CertificateError::Pem {
        path: path.clone(),
        wanted,
    };
    let [certificates, key] = pem;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificates).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| invalid(&files.cert, "certificate"))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_not_pem| invalid(&files.key, "private key"))?;
    let identity = CertifiedKey::from_der(chain, key, &ring::default_provider());
    identity.map_err(|source| CertificateError::Identity {
        files: files.clone(),
        source,
    })
}

#[cfg(test)]
mod tests;
