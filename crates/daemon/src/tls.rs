//! Mutual TLS between the components of the cache, from three PEM files that may be replaced at any time.
//!
//! Both sides need a certificate of the same private CA; others are rejected. TLS 1.3 only, with ring. The
//! configurations use the files that were loaded last for each handshake. So a renewed certificate (or CA) is in use
//! within [`RELOAD_INTERVAL`], without a restart and without affecting open connections.

mod live;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use live::Live;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::Deserialize;

use crate::task::TaskSet;

/// Interval between checks for replaced files. Certificates are renewed days before they expire.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum size of a file. A certificate chain or key has a few kilobytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The paths of the certificates, from the `[tls]` section of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// CA of kuik's components. Chart: fixed.
    pub ca: PathBuf,
    /// This component's PEM certificate chain. Chart: fixed.
    pub cert: PathBuf,
    /// Its key. Chart: fixed.
    pub key: PathBuf,
}

/// The error of setting up TLS. Each variant names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file is unreadable.
    #[error("TLS file {} is unreadable", path.display())]
    Read {
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file has no PEM section of the expected type, or a damaged one.
    #[error("TLS file {} contains no valid PEM {wanted}", path.display())]
    Pem {
        path: PathBuf,
        /// "certificate" or "private key".
        wanted: &'static str,
    },
    /// The certificates are not valid CA certificates.
    #[error("TLS file {} is not a valid CA certificate", path.display())]
    Authority {
        path: PathBuf,
        /// The error of rustls or webpki.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Certificate and key do not match, or are of an unsupported type.
    #[error("TLS files {} and {} do not match", cert.display(), key.display())]
    Identity {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The error of rustls.
        source: rustls::Error,
    },
}

/// The application protocol of a connection. Both sides must use the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1, for blobs and manifests.
    Http1,
    /// HTTP/2, for gRPC.
    Http2,
}

/// The content of the three files, for libraries that create their own TLS configuration from PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPem {
    /// The trusted CA certificates.
    pub ca: Vec<u8>,
    pub cert: Vec<u8>,
    pub key: Vec<u8>,
}

/// The certificate of this process and the CAs that it trusts. Clones share them, and see reloads.
#[derive(Clone)]
pub struct Tls {
    files: Arc<TlsFiles>,
    loaded: Arc<ArcSwap<Loaded>>,
    server: [Arc<ServerConfig>; 2],
    client: [Arc<ClientConfig>; 2],
}

/// The content of the files, and the objects for rustls created from it.
struct Loaded {
    pem: TlsPem,
    identity: Arc<CertifiedKey>,
    servers: Arc<dyn ServerCertVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Tls {
    /// Reads the files and checks that they match.
    ///
    /// # Errors
    /// [`TlsError`], which names the invalid file.
    pub fn load(files: TlsFiles) -> Result<Self, TlsError> {
        let loaded = Loaded::from_pem(TlsPem::read(&files)?, &files)?;
        let loaded = Arc::new(ArcSwap::from_pointee(loaded));
        let live = Arc::new(Live(Arc::clone(&loaded)));
        let server = server_config(&live).map_err(|source| identity_error(&files, source))?;
        let client = client_config(&live).map_err(|source| identity_error(&files, source))?;
        Ok(Self {
            files: Arc::new(files),
            loaded,
            server: ALPN.map(|alpn| {
                let mut server = server.clone();
                server.alpn_protocols = vec![alpn.to_vec()];
                Arc::new(server)
            }),
            client: ALPN.map(|alpn| {
                let mut client = client.clone();
                client.alpn_protocols = vec![alpn.to_vec()];
                Arc::new(client)
            }),
        })
    }

    /// Returns the configuration for a listener, which rejects clients without a certificate of the CA. It follows
    /// reloads.
    pub fn server_config(&self, protocol: Protocol) -> Arc<ServerConfig> {
        Arc::clone(&self.server[protocol as usize])
    }

    /// Returns the configuration for a client, which sends this process's certificate and verifies the server's. It
    /// follows reloads.
    pub fn client_config(&self, protocol: Protocol) -> Arc<ClientConfig> {
        Arc::clone(&self.client[protocol as usize])
    }

    /// Returns the content of the files from the last reload. The copy does not change with later reloads.
    pub fn pem(&self) -> TlsPem {
        self.loaded.load().pem.clone()
    }

    /// Reads the files again, and returns true if they have changed. On an error the old ones stay in use.
    ///
    /// # Errors
    /// [`TlsError`], for example if only some of the files have been replaced yet; the next call then succeeds.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let pem = TlsPem::read(&self.files)?;
        if pem == self.loaded.load().pem {
            return Ok(false);
        }
        let loaded = Loaded::from_pem(pem, &self.files)?;
        self.loaded.store(Arc::new(loaded));
        Ok(true)
    }

    /// Reloads every [`RELOAD_INTERVAL`] until `tasks` stop.
    pub fn start_reload(&self, tasks: &TaskSet) {
        let (tls, stop) = (self.clone(), tasks.stop_token());
        tasks.spawn("tls-reload", async move {
            stop.run_until_cancelled_owned(tls.keep_reloading()).await;
        });
    }

    async fn keep_reloading(self) {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let tls = self.clone();
            match tokio::task::spawn_blocking(move || tls.reload()).await {
                Ok(Ok(false)) => {}
                Ok(Ok(true)) => tracing::info!("TLS certificates reloaded"),
                Ok(Err(error)) => {
                    let error = crate::runtime::one_line(&error);
                    tracing::warn!(error, "TLS certificate reload failed, old ones stay in use");
                }
                Err(error) => tracing::error!(%error, "TLS reload failed"),
            }
        }
    }
}

impl TlsPem {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self {
            ca: read(&files.ca)?,
            cert: read(&files.cert)?,
            key: read(&files.key)?,
        })
    }
}

impl Loaded {
    fn from_pem(pem: TlsPem, files: &TlsFiles) -> Result<Self, TlsError> {
        let provider = Arc::new(provider());
        let roots = Arc::new(roots(&pem, files)?);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| authority_error(files, error))?;
        let servers = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(|error| authority_error(files, error))?;
        let (chain, key) = identity(&pem, files)?;
        let identity = CertifiedKey::from_der(chain, key, &provider).map_err(|source| identity_error(files, source))?;
        Ok(Self {
            pem,
            identity: Arc::new(identity),
            servers,
            clients,
        })
    }
}

/// The ALPN names of the protocols, in the order of [`Protocol`].
const ALPN: [&[u8]; 2] = [b"http/1.1", b"h2"];

/// Returns ring's crypto provider, which prefers AES-128: these connections transfer blobs, and it takes a fifth less
/// CPU time than AES-256.
fn provider() -> CryptoProvider {
    use ring::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256};
    CryptoProvider {
        cipher_suites: vec![
            TLS13_AES_128_GCM_SHA256,
            TLS13_AES_256_GCM_SHA384,
            TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..ring::default_provider()
    }
}

fn server_config(live: &Arc<Live>) -> Result<ServerConfig, rustls::Error> {
    let clients: Arc<dyn ClientCertVerifier> = Arc::<Live>::clone(live);
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()));
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13])?;
    let builder = builder.with_client_cert_verifier(clients);
    Ok(builder.with_cert_resolver(Arc::<Live>::clone(live)))
}

fn client_config(live: &Arc<Live>) -> Result<ClientConfig, rustls::Error> {
    let servers: Arc<dyn ServerCertVerifier> = Arc::<Live>::clone(live);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()));
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13])?;
    let builder = builder.dangerous().with_custom_certificate_verifier(servers);
    Ok(builder.with_client_cert_resolver(Arc::<Live>::clone(live)))
}

fn roots(pem: &TlsPem, files: &TlsFiles) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&pem.ca, &files.ca)? {
        let added = roots.add(certificate);
        added.map_err(|error| authority_error(files, error))?;
    }
    Ok(roots)
}

fn identity(
    pem: &TlsPem,
    files: &TlsFiles,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let chain = certificates(&pem.cert, &files.cert)?;
    let key = PrivateKeyDer::from_pem_slice(&pem.key);
    let key = key.map_err(|_not_pem| pem_error(&files.key, "private key"))?;
    Ok((chain, key))
}

fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) | Err(_) => Err(pem_error(path, "certificate")),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = std::fs::metadata(path).and_then(|metadata| {
        if metadata.len() > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        std::fs::read(path)
    });
    bytes.map_err(|source| TlsError::Read {
        path: path.to_owned(),
        source,
    })
}

fn pem_error(path: &Path, wanted: &'static str) -> TlsError {
    let path = path.to_owned();
    TlsError::Pem { path, wanted }
}

fn authority_error(files: &TlsFiles, source: impl std::error::Error + Send + Sync + 'static) -> TlsError {
    TlsError::Authority {
        path: files.ca.clone(),
        source: Box::new(source),
    }
}

fn identity_error(files: &TlsFiles, source: rustls::Error) -> TlsError {
    TlsError::Identity {
        cert: files.cert.clone(),
        key: files.key.clone(),
        source,
    }
}

#[cfg(test)]
mod tests;
