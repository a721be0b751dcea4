//! Errors of connection attempts.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::{CertificateError, OtherError};

use crate::address::ForbiddenAddress;
use crate::cause::find_cause;
use crate::config::Proxy;

/// The reason why a connection failed, by step.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The URI is incomplete.
    #[error("not an http or https URI with a host")]
    Destination,
    /// The destination has an address that is allowed only for configured hosts.
    #[error(transparent)]
    Forbidden(#[from] ForbiddenAddress),
    /// The TCP connection, or all steps together, took too long.
    #[error("connection timed out after {0:?}")]
    Timeout(Duration),
    /// The server accepted the TCP connection, but did not complete the TLS handshake in time.
    #[error("TLS handshake timed out after {0:?}")]
    Silent(Duration),
    /// DNS returned no address.
    #[error("DNS lookup failed")]
    Name(#[from] Arc<io::Error>),
    /// No address accepts a TCP connection.
    #[error("TCP connection failed")]
    Tcp(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The proxy is unavailable, or rejects the connection.
    #[error("tunnel through proxy {proxy} failed")]
    Tunnel {
        /// The proxy's URL.
        proxy: String,
        /// The failure, or the proxy's response.
        source: io::Error,
    },
    /// The host's configured certificates are invalid.
    #[error("invalid TLS settings")]
    Settings(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// One side rejects the other's certificate, or the server does not speak TLS.
    #[error("TLS handshake failed")]
    Handshake(#[source] io::Error),
    /// The handshake failed, perhaps because a configured CA certificate is missing.
    #[error("TLS handshake failed, with missing CA certificates ({missing})")]
    HandshakeWithout {
        /// Why configured CA certificates are missing.
        missing: String,
        /// The failure of the handshake.
        source: io::Error,
    },
}

impl ConnectError {
    /// Returns the error for a failed handshake. `missing` describes missing CA certificates, which is added if the
    /// server's CA is unknown.
    pub(super) fn handshake(source: io::Error, missing: Option<String>) -> Self {
        match missing.filter(|_| is_unknown_ca(&source)) {
            None => Self::Handshake(source),
            Some(missing) => Self::HandshakeWithout { missing, source },
        }
    }

    pub(super) fn tunnel(proxy: &Proxy, source: io::Error) -> Self {
        let proxy = proxy.to_string();
        Self::Tunnel { proxy, source }
    }

    /// Returns the error for a failed connection to the proxy, not to the registry behind it.
    pub(super) fn at_proxy(self, proxy: &Proxy) -> Self {
        if self.is_tcp_timeout() {
            self
        } else {
            Self::tunnel(proxy, io::Error::other(self))
        }
    }

    /// Returns true if the TCP connection timed out.
    pub(super) fn is_tcp_timeout(&self) -> bool {
        let Self::Tcp(error) = self else { return false };
        find_cause::<io::Error>(&**error).is_some_and(|error| error.kind() == io::ErrorKind::TimedOut)
    }
}

/// Returns true if the server's CA is unknown. For certificates that are CAs themselves, as many self-signed ones are,
/// webpki reports another error.
fn is_unknown_ca(error: &io::Error) -> bool {
    match find_cause(error) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            true
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(other))) => is_ca_as_server(other),
        _ => false,
    }
}

/// Returns true if webpki rejected a server because its certificate is a CA.
pub(crate) fn is_ca_as_server(error: &OtherError) -> bool {
    format!("{error:?}").contains("CaUsedAsEndEntity")
}
