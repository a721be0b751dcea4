//! Mutual TLS between the components of the cache, from three PEM files that may be replaced at any time.
//!
//! Both sides need a certificate of the same private CA; others are rejected. TLS 1.3 only, with ring. The
//! configurations use the files that were loaded last for each handshake. So a renewed certificate (or CA) is in use
//! within [`RELOAD_INTERVAL`], without a restart and without affecting open connections.

mod live;
pub mod serving;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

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

use crate::reload::{self, Reloader, Source};
use crate::runtime::one_line;
use crate::task::TaskSet;

/// Interval between checks for replaced files. Certificates are renewed days before they expire.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between checks for the first certificate: a pod may start before its Secret exists.
const FIRST_LOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The paths of the certificates, from the `[tls]` section of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// The certificate of the CA that signs the certificates of all of kuik's components. Chart: fixed.
    pub ca: PathBuf,
    /// The certificate chain of this component, in PEM format. Chart: fixed.
    pub cert: PathBuf,
    /// The private key of this component's certificate. Chart: fixed.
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

/// The certificate of this process and the CAs that it trusts. Clones share them, and see reloads.
#[derive(Clone)]
pub struct Tls {
    reloader: Arc<Reloader<Files>>,
    server: [Arc<ServerConfig>; 2],
    client: [Arc<ClientConfig>; 2],
}

struct Files(TlsFiles);

/// The objects for rustls that are created from the files.
struct Loaded {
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
        let reloader = Reloader::new(Files(files.clone()));
        reloader.reload()?;
        let live = Arc::new(Live(reloader.current()));
        let mismatch = |source| identity_error(&files.cert, &files.key, source);
        let server = server_config(&live).map_err(mismatch)?;
        let client = client_config(&live).map_err(mismatch)?;
        Ok(Self {
            reloader,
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

    /// Reloads the files every [`RELOAD_INTERVAL`] until `tasks` stop.
    pub fn start_reload(&self, tasks: &TaskSet) {
        Arc::clone(&self.reloader).start(None, tasks);
    }

    /// Waits in `tasks` for files that may not exist yet, passes them to `on_loaded`, and then keeps reloading them.
    pub fn start_when_valid(files: TlsFiles, tasks: &TaskSet, on_loaded: impl FnOnce(&Self) + Send + 'static) {
        let reloads = tasks.clone();
        let wait = async move {
            let mut last_error = String::new();
            loop {
                let files = files.clone();
                match tokio::task::spawn_blocking(|| Self::load(files)).await {
                    Ok(Ok(tls)) => {
                        on_loaded(&tls);
                        return tls.start_reload(&reloads);
                    }
                    Ok(Err(error)) if one_line(&error) != last_error => {
                        last_error = one_line(&error);
                        tracing::warn!(error = last_error, "{} not loaded, retrying", Files::NAME);
                    }
                    Ok(Err(_)) | Err(_) => {}
                }
                tokio::time::sleep(FIRST_LOAD_INTERVAL).await;
            }
        };
        let stop = tasks.stop_token();
        tasks.spawn(Files::NAME, async move {
            stop.run_until_cancelled_owned(wait).await;
        });
    }
}

impl Source for Files {
    const NAME: &'static str = "TLS certificates";
    const PERIOD: Duration = RELOAD_INTERVAL;

    type Content = [Vec<u8>; 3];
    type Value = Loaded;
    type Error = TlsError;

    fn read(&self) -> Result<Self::Content, TlsError> {
        Ok([read(&self.0.ca)?, read(&self.0.cert)?, read(&self.0.key)?])
    }

    fn parse(&self, [ca, cert, key]: &Self::Content, _old: Option<&Loaded>) -> Result<Loaded, TlsError> {
        let files = &self.0;
        let mut roots = RootCertStore::empty();
        for certificate in certificates(&files.ca, ca)? {
            roots.add(certificate).map_err(|error| authority_error(files, error))?;
        }
        let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| authority_error(files, error))?;
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider)
            .build()
            .map_err(|error| authority_error(files, error))?;
        Ok(Loaded {
            identity: Arc::new(identity((&files.cert, cert), (&files.key, key))?),
            servers,
            clients,
        })
    }
}

/// Reads a PEM file (blocking).
///
/// # Errors
/// [`TlsError::Read`].
pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    reload::read(path).map_err(|source| TlsError::Read {
        path: path.to_owned(),
        source,
    })
}

/// Parses a certificate chain and its private key, each given as the path and the content of a PEM file.
///
/// # Errors
/// [`TlsError::Pem`] or [`TlsError::Identity`].
pub fn identity((cert_path, cert): (&Path, &[u8]), (key_path, key): (&Path, &[u8])) -> Result<CertifiedKey, TlsError> {
    let chain = certificates(cert_path, cert)?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_not_pem| pem_error(key_path, "private key"))?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(|source| identity_error(cert_path, key_path, source))
}

/// The ALPN names of the protocols, in the order of [`Protocol`].
const ALPN: [&[u8]; 2] = [b"http/1.1", b"h2"];

/// Returns the algorithms of ring, which is kuik's only TLS provider.
#[must_use]
#[expect(deprecated, reason = "only because ring has no post-quantum algorithms")]
pub fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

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
        ..ring_provider()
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

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) | Err(_) => Err(pem_error(path, "certificate")),
    }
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

fn identity_error(cert: &Path, key: &Path, source: rustls::Error) -> TlsError {
    TlsError::Identity {
        cert: cert.to_owned(),
        key: key.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests;
