//! Explains failures to the cache's operators: which registry has which problem, and how to fix it.
//!
//! This is the only place that defines these sentences; logs, answers and reports repeat them. They show only scheme,
//! host and port of an address, and of a credential only its entry in the credentials file: never a path, query,
//! header, user or password.

use std::error::Error;
use std::io;
use std::time::Duration;

use oci::SourceHost;
use rustls::{AlertDescription, CertificateError, OtherError};

use super::{FailureStatus, Phase, Shown, Target, UpstreamError};
use crate::cause::find_cause;
use crate::config::BaseUrl;
use crate::connector::{ConnectError, is_ca_as_server};
use crate::tls::ShortKey;

/// Maximum number of names listed from a certificate; some have hundreds.
const NAMES_MAX: usize = 3;
/// Advice for a registry whose certificate is for another name.
const OTHER_NAME_ADVICE: &str = "set its url to a name in the certificate, or renew the certificate for this name";

impl UpstreamError {
    /// Returns the problem and its solution in one short line: `registry.corp:5000 cannot be reached: its certificate
    /// is signed by an unknown CA; add it to ca_files`.
    pub fn explanation(&self) -> String {
        let target = self.target();
        let (host, address) = (target.host(), unusual_address(target));
        match self {
            Self::NotFound { .. } => format!("{host} does not have it"),
            Self::Denied {
                relayed: Some(words), ..
            } => words.to_string(),
            Self::Denied { shown, reason, .. } => {
                let detail = reason
                    .as_deref()
                    .map(|reason| format!(" ({reason})"))
                    .unwrap_or_default();
                format!("{host} refuses access{detail}: {}", denial_cause(shown))
            }
            Self::RateLimited { .. }
            | Self::Timeout {
                phase: Phase::RateLimit,
                ..
            } => {
                format!("{host} rate limit exceeded: too many requests (429)")
            }
            Self::Node { cause: Some(cause), .. } => cause.to_string(),
            Self::Node { status, .. } => format!("{host} failed with HTTP status {status}"),
            Self::Unavailable { source, .. } => match find_cause::<FailureStatus>(&**source) {
                Some(FailureStatus(status)) => format!("{host} failed with HTTP status {status}"),
                None => format!(
                    "{host} cannot be reached{address}: {}",
                    connection_failure(&**source, target)
                ),
            },
            Self::Timeout {
                phase: Phase::Connect,
                waited,
                ..
            } => format!(
                "{host} cannot be reached{address}: connection timed out after {}; a firewall may block it",
                seconds(*waited)
            ),
            Self::Timeout { waited, .. } => {
                format!("{host} does not respond{address}: timed out after {}", seconds(*waited))
            }
            Self::Refused { source, .. } => {
                let subject = if host.starts_with(&source.host) {
                    "it"
                } else {
                    &source.host
                };
                let (kind, ip) = (source.kind, &source.address);
                format!(
                    "{host} is blocked: {subject} is at a {kind} address ({ip}), which is allowed only for hosts configured under \
                     `hosts`"
                )
            }
            Self::Corrupt { .. } => {
                format!("{host} sent corrupt content: digest mismatch")
            }
            Self::Protocol { detail, .. } => format!("{host} cannot be used{address}: {detail}"),
        }
    }
}

/// Returns ` at <address>` if the request went to another address than the registry's usual one.
fn unusual_address(target: &Target) -> String {
    let Some(origin) = &target.0.origin else {
        return String::new();
    };
    let host = target.host().parse::<SourceHost>();
    match host.is_ok_and(|host| BaseUrl::default_of(&host).origin() == origin) {
        true => String::new(),
        false => format!(" at {origin}"),
    }
}

fn denial_cause(shown: &Shown) -> String {
    match shown {
        Shown::Nothing => "no credentials for it were sent".to_owned(),
        Shown::Unusable(problem) => format!("the credentials file has no usable entry for it: {problem}"),
        Shown::Credentials(Some(entry)) => format!("it rejected the entry {entry} of the credentials file"),
        Shown::Credentials(None) => "it rejected its credentials".to_owned(),
        Shown::Delegated => "it rejected the token delegated by the cache nodes".to_owned(),
    }
}

const ADD_CA: &str = "; add it to ca_files";

/// Explains why there is no connection, or why it broke before a response.
fn connection_failure(error: &(dyn Error + 'static), target: &Target) -> String {
    if let Some(ConnectError::Tunnel { proxy, source }) = find_cause(error) {
        let advice = match find_cause(source) {
            Some(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => "; its CA must be in the system's trust store",
            _ => "",
        };
        return format!(
            "connecting through the proxy {proxy} failed ({}){advice}",
            innermost(source)
        );
    }
    if let Some(explanation) = find_cause::<rustls::Error>(error).and_then(explain_tls) {
        return match find_cause::<ConnectError>(error) {
            Some(ConnectError::HandshakeWithout { missing, .. }) => match explanation.strip_suffix(ADD_CA) {
                Some(problem) => format!("{problem}; {missing}"),
                None => explanation,
            },
            _ => explanation,
        };
    }
    let io_kind = find_cause::<io::Error>(error).map(io::Error::kind);
    match (find_cause::<ConnectError>(error), io_kind) {
        (Some(ConnectError::Name(cause)), _) => format!("DNS lookup failed ({cause})"),
        (Some(ConnectError::Settings(cause)), _) => {
            format!("its TLS settings are invalid ({})", innermost(&**cause))
        }
        (_, Some(io::ErrorKind::ConnectionRefused)) => "connection refused; nothing listens on that port".to_owned(),
        (_, Some(io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable)) => {
            "no route to its network".to_owned()
        }
        (Some(ConnectError::Handshake(cause)), _) => {
            format!("TLS handshake failed ({cause}); if it speaks plain HTTP, set an http:// url")
        }
        (None, _) if target.is_plain_http() => {
            format!(
                "it closed the connection without a response ({}); if it requires TLS, set an https:// url",
                innermost(error)
            )
        }
        _ => innermost(error),
    }
}

fn explain_tls(error: &rustls::Error) -> Option<String> {
    let explanation = match error {
        rustls::Error::InvalidCertificate(error) => return Some(explain_certificate(error)),
        rustls::Error::InvalidMessage(_) => {
            "it does not speak TLS on that port; if it speaks plain HTTP, set an http:// url"
        }
        rustls::Error::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::NoCertificate
            | AlertDescription::BadCertificate
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateUnknown
            | AlertDescription::AccessDenied,
        ) => "it requires a client certificate that it trusts; set client_certificate and client_key",
        rustls::Error::PeerIncompatible(_)
        | rustls::Error::AlertReceived(AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure) => {
            "it supports no secure TLS version or cipher; TLS 1.2 or 1.3 with AES-GCM or ChaCha20 is required"
        }
        _ => return None,
    };
    Some(explanation.to_owned())
}

#[allow(
    deprecated,
    reason = "rustls still returns some deprecated variants for server certificates"
)]
fn explain_certificate(error: &CertificateError) -> String {
    match error {
        // A CA that was recreated under its old name causes a bad signature, not an unknown issuer.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("its certificate is signed by an unknown CA{ADD_CA}")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired, or this node's clock is wrong".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet, or this node's clock is wrong".to_owned()
        }
        CertificateError::NotValidForName => format!("its certificate is for another name; {OTHER_NAME_ADVICE}"),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            let names: Vec<&str> = presented.iter().filter_map(|name| strip_name_type(name)).collect();
            let n_more = names.len().saturating_sub(NAMES_MAX);
            let more = if n_more > 0 {
                format!(" and {n_more} more")
            } else {
                String::new()
            };
            match &names[..names.len() - n_more] {
                [] => format!(
                    "its certificate has no valid subjectAltName; renew it for {expected}, or set insecure = true"
                ),
                names => format!(
                    "its certificate is for {}{more}, not for {expected}; {OTHER_NAME_ADVICE}",
                    names.join(", ")
                ),
            }
        }
        CertificateError::Other(other) if is_ca_as_server(other) => {
            format!("its certificate is self-signed{ADD_CA}")
        }
        CertificateError::Other(OtherError(cause)) if cause.is::<ShortKey>() => {
            format!("its certificate is rejected: {cause}")
        }
        other => format!("its certificate is rejected ({other})"),
    }
}

/// Returns the plain name from `DnsName("registry.corp")` or `IpAddress(10.0.0.1)`, as rustls lists names. TLS ignores
/// the other kinds of names.
fn strip_name_type(name: &str) -> Option<&str> {
    let name = name
        .strip_prefix("DnsName(")
        .or_else(|| name.strip_prefix("IpAddress("))?;
    Some(name.trim_end_matches(')').trim_matches('"'))
}

fn innermost(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (**error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

fn seconds(waited: Duration) -> String {
    match waited.as_secs() {
        0 => format!("{} ms", waited.as_millis()),
        seconds => format!("{seconds} s"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn unavailable(error: ConnectError) -> String {
        UpstreamError::unavailable(&Target::new("reg.test", "tags"), error).explanation()
    }

    #[test]
    fn failures_that_no_test_server_can_cause_are_explained() {
        let unknown = io::Error::other("Name or service not known");
        let proxy_denied = ConnectError::Tunnel {
            proxy: "http://proxy.test:3128/".to_owned(),
            source: io::Error::other("the proxy requires other credentials (407)"),
        };
        let no_route = ConnectError::Tcp(Box::new(io::Error::from(io::ErrorKind::HostUnreachable)));
        let table = [
            (
                unavailable(ConnectError::Name(Arc::new(unknown))),
                "reg.test cannot be reached: DNS lookup failed (Name or service not known)",
            ),
            (
                unavailable(proxy_denied),
                "reg.test cannot be reached: connecting through the proxy http://proxy.test:3128/ failed (the proxy requires \
                 other credentials (407))",
            ),
            (
                unavailable(no_route),
                "reg.test cannot be reached: no route to its network",
            ),
        ];
        for (explanation, expected) in table {
            assert_eq!(explanation, expected);
        }
        let unknown = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let explanation = unavailable(ConnectError::HandshakeWithout {
            missing: "/etc/corp.pem contains no certificate".to_owned(),
            source: io::Error::other(unknown),
        });
        assert!(
            explanation.ends_with("; /etc/corp.pem contains no certificate"),
            "{explanation}"
        );
    }

    #[test]
    fn an_explanation_names_only_an_unusual_address() {
        let address = |host: &str, uri: &str| unusual_address(&Target::new(host, "tags").at(&uri.parse().unwrap()));
        assert_eq!(address("reg.test:5000", "https://reg.test:5000/v2/"), "");
        assert_eq!(address("docker.io", "https://registry-1.docker.io/v2/"), "");
        assert_eq!(
            address("reg.test", "http://user:pw@10.0.0.1:5000/v2/?a=b"),
            " at http://10.0.0.1:5000"
        );
    }
}
