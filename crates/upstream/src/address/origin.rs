//! Scheme, host and port of a URL. They identify a server, and decide whether it may receive a credential.

use std::fmt;

use http::Uri;
use http::uri::Scheme;

/// An origin as in RFC 6454. The host is in lower case, an IPv6 literal without its brackets, no final dot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Origin {
    https: bool,
    host: Box<str>,
    port: u16,
}

impl Origin {
    /// Returns the origin of an absolute `http` or `https` URI; `None` if its port is invalid.
    pub fn of(uri: &Uri) -> Option<Self> {
        let scheme = uri.scheme()?;
        let https = *scheme == Scheme::HTTPS;
        if !https && *scheme != Scheme::HTTP {
            return None;
        }
        let host = uri
            .host()?
            .trim_start_matches('[')
            .trim_end_matches(']')
            .trim_end_matches('.');
        if host.is_empty() {
            return None;
        }
        let authority = uri.authority()?.as_str();
        let authority = authority.rsplit_once('@').map_or(authority, |(_user, rest)| rest);
        let port = authority.rsplit_once(':').map(|(_, port)| port);
        let port = match port.filter(|port| !port.is_empty() && !port.ends_with(']')) {
            Some(port) => port.parse().ok().filter(|port| *port != 0)?,
            None if https => 443,
            None => 80,
        };
        Some(Self {
            https,
            host: host.to_ascii_lowercase().into(),
            port,
        })
    }

    pub(crate) fn is_https(&self) -> bool {
        self.https
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Returns the same host with another port.
    pub(crate) fn at_port(self, port: u16) -> Self {
        Self { port, ..self }
    }

    /// Returns `host:port`, with an IPv6 literal in brackets.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            if self.https { "https" } else { "http" },
            self.authority()
        )
    }
}
