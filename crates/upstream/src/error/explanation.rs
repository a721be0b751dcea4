//! Explains failures to the cache's operators: which registry has which problem, and how to fix it.
//!
//! This is the only place that defines these sentences; logs, answers and reports repeat them. They show only scheme,
//! host and port of an address, and of a credential only its entry in the credentials file: never a path, query,
//! header, user or password.

use std::error::Error;
use std::io;
use std::time::Duration;

use oci::SourceHost;
use proto::reason::Reason;
use proto::report::{FailureKind, NO_CREDENTIALS, NO_USABLE_CREDENTIALS, RATE_LIMIT_EXCEEDED};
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

/// A failure as status reports show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The problem and its solution in one short line.
    pub text: String,
    /// The kind of the failure, if a setting can fix it.
    pub kind: Option<FailureKind>,
}

impl Diagnosis {
    /// Describes a failure that no setting fixes.
    pub(crate) fn plain(text: impl Into<String>) -> Self {
        let text = text.into();
        Self { text, kind: None }
    }

    /// Describes a failure that the settings of the registry's host can fix.
    fn host_settings(text: impl Into<String>) -> Self {
        let (text, kind) = (text.into(), Some(FailureKind::HostSettings));
        Self { text, kind }
    }

    fn missing_credentials(text: impl Into<String>) -> Self {
        let (text, kind) = (text.into(), Some(FailureKind::MissingCredentials));
        Self { text, kind }
    }

    fn prefixed(self, prefix: &str) -> Self {
        let text = format!("{prefix}: {}", self.text);
        Self { text, ..self }
    }
}

impl UpstreamError {
    /// Returns the problem and its solution in one short line: `registry.corp:5000 cannot be reached: its certificate
    /// is signed by an unknown CA; add it to ca_files`.
    pub fn explanation(&self) -> String {
        self.diagnosis().text
    }

    /// Returns [`UpstreamError::explanation`] with the kind of the failure.
    pub fn diagnosis(&self) -> Diagnosis {
        let target = self.target();
        let (host, address) = (target.host(), unusual_address(target));
        let text = match self {
            Self::NotFound { .. } => format!("{host} does not have it"),
            Self::Denied {
                relayed: Some(words), ..
            } => words.to_string(),
            Self::Denied { reason, .. } if self.is_refusal_by_policy() => {
                format!(
                    "{host} refuses the image by policy ({})",
                    reason.as_deref().unwrap_or("status 412")
                )
            }
            Self::Denied { shown, reason, .. } => return denial(host, reason.as_deref(), shown),
            Self::RateLimited { .. }
            | Self::Timeout {
                phase: Phase::RateLimit,
                ..
            } => {
                format!(
                    "{host} {RATE_LIMIT_EXCEEDED}: too many requests (429) {}",
                    Reason::RateLimited
                )
            }
            Self::Node { cause: Some(cause), .. } => cause.to_string(),
            Self::Node { status, .. } => format!("{host} failed with HTTP status {status}"),
            Self::Unavailable { source, .. } => match find_cause::<FailureStatus>(&**source) {
                Some(FailureStatus(status)) => format!("{host} failed with HTTP status {status}"),
                None => {
                    return connection_failure(&**source, target)
                        .prefixed(&format!("{host} cannot be reached{address}"));
                }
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
                return Diagnosis::host_settings(format!(
                    "{host} is blocked: {subject} is at a {kind} address ({ip}), which is allowed only for hosts \
                     configured under `hosts`"
                ));
            }
            Self::Corrupt { .. } => {
                format!("{host} sent corrupt content: digest mismatch")
            }
            Self::Protocol {
                detail,
                may_require_tls,
                ..
            } => {
                let text = format!("{host} cannot be used{address}: {detail}");
                let kind = may_require_tls.then_some(FailureKind::HostSettings);
                return Diagnosis { text, kind };
            }
        };
        Diagnosis::plain(text)
    }
}

/// Returns ` at <address>` if the request went to another address than the registry's usual one.
fn unusual_address(target: &Target) -> String {
    let Some(origin) = &target.0.origin else {
        return String::new();
    };
    let host = target.host().parse::<SourceHost>();
    if host.is_ok_and(|host| BaseUrl::default_of(&host).origin() == origin) {
        String::new()
    } else {
        format!(" at {origin}")
    }
}

/// Explains why `host` denies access. The code comes before the registry's own `message`, because long errors are cut off.
fn denial(host: &str, message: Option<&str>, shown: &Shown) -> Diagnosis {
    let detail = message.map(|message| format!(" ({message})")).unwrap_or_default();
    let missing = |reason: Reason, cause: &str| {
        Diagnosis::missing_credentials(format!("{host} refuses access {reason}{detail}: {cause}"))
    };
    let rejected = |what: &str| Diagnosis::plain(format!("{host} refuses access{detail}: it rejected {what}"));
    match shown {
        Shown::Nothing => missing(Reason::NoCredentials, NO_CREDENTIALS),
        Shown::Unusable(problem) => missing(
            Reason::UnusableCredentials,
            &format!("{NO_USABLE_CREDENTIALS}: {problem}"),
        ),
        Shown::Credentials(Some(entry)) => rejected(&format!("the entry {entry} of the credentials file")),
        Shown::Credentials(None) => rejected("its credentials"),
        Shown::Delegated => rejected("the token delegated by the cache nodes"),
    }
}

/// Explains why there is no connection, or why it broke before a response.
fn connection_failure(error: &(dyn Error + 'static), target: &Target) -> Diagnosis {
    if let Some(ConnectError::Tunnel { proxy, source }) = find_cause(error) {
        let advice = match find_cause(source) {
            Some(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => "; its CA must be in the system's trust store",
            _ => "",
        };
        let cause = innermost(source);
        return Diagnosis::plain(format!("connecting through the proxy {proxy} failed ({cause}){advice}"));
    }
    let ca_advice = match find_cause(error) {
        Some(ConnectError::HandshakeWithout { missing, .. }) => missing.to_string(),
        _ => "add it to ca_files".to_owned(),
    };
    if let Some(diagnosis) = find_cause(error).and_then(|error| explain_tls(error, &ca_advice)) {
        return diagnosis;
    }
    let io_kind = find_cause::<io::Error>(error).map(io::Error::kind);
    match (find_cause::<ConnectError>(error), io_kind) {
        (Some(ConnectError::Name(cause)), _) => Diagnosis::plain(format!("DNS lookup failed ({cause})")),
        (Some(ConnectError::Settings(cause)), _) => {
            Diagnosis::host_settings(format!("its TLS settings are invalid ({})", innermost(&**cause)))
        }
        (_, Some(io::ErrorKind::ConnectionRefused)) => {
            Diagnosis::plain("connection refused; nothing listens on that port")
        }
        (_, Some(io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable)) => {
            Diagnosis::plain("no route to its network")
        }
        (Some(ConnectError::Handshake(cause)), _) => Diagnosis::host_settings(format!(
            "TLS handshake failed ({cause}); if it speaks plain HTTP, set an http:// url"
        )),
        (None, _) if target.is_plain_http() => Diagnosis::host_settings(format!(
            "it closed the connection without a response ({}); if it requires TLS, set an https:// url",
            innermost(error)
        )),
        _ => Diagnosis::plain(innermost(error)),
    }
}

/// `ca_advice` says what to do about a certificate that is not trusted.
fn explain_tls(error: &rustls::Error, ca_advice: &str) -> Option<Diagnosis> {
    Some(match error {
        rustls::Error::InvalidCertificate(error) => explain_certificate(error, ca_advice),
        rustls::Error::InvalidMessage(_) => {
            Diagnosis::host_settings("it does not speak TLS on that port; if it speaks plain HTTP, set an http:// url")
        }
        rustls::Error::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::NoCertificate
            | AlertDescription::BadCertificate
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateUnknown
            | AlertDescription::AccessDenied,
        ) => Diagnosis::host_settings(
            "it requires a client certificate that it trusts; set client_certificate and client_key",
        ),
        rustls::Error::PeerIncompatible(_)
        | rustls::Error::AlertReceived(AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure) => {
            Diagnosis::plain(
                "it supports no secure TLS version or cipher; TLS 1.2 or 1.3 with AES-GCM or ChaCha20 is required",
            )
        }
        _ => return None,
    })
}

#[allow(
    deprecated,
    reason = "rustls still returns some deprecated variants for server certificates"
)]
fn explain_certificate(error: &CertificateError, ca_advice: &str) -> Diagnosis {
    match error {
        // A CA that was recreated under its old name causes a bad signature, not an unknown issuer.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            Diagnosis::host_settings(format!("its certificate is signed by an unknown CA; {ca_advice}"))
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            Diagnosis::plain("its certificate has expired, or this node's clock is wrong")
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            Diagnosis::plain("its certificate is not valid yet, or this node's clock is wrong")
        }
        CertificateError::NotValidForName => {
            Diagnosis::host_settings(format!("its certificate is for another name; {OTHER_NAME_ADVICE}"))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            let names: Vec<&str> = presented.iter().filter_map(|name| strip_name_type(name)).collect();
            let n_more = names.len().saturating_sub(NAMES_MAX);
            let more = if n_more > 0 {
                format!(" and {n_more} more")
            } else {
                String::new()
            };
            Diagnosis::host_settings(match &names[..names.len() - n_more] {
                [] => format!(
                    "its certificate has no valid subjectAltName; renew it for {expected}, or set insecure = true"
                ),
                names => format!(
                    "its certificate is for {}{more}, not for {expected}; {OTHER_NAME_ADVICE}",
                    names.join(", ")
                ),
            })
        }
        CertificateError::Other(other) if is_ca_as_server(other) => {
            Diagnosis::host_settings(format!("its certificate is self-signed; {ca_advice}"))
        }
        CertificateError::Other(OtherError(cause)) if cause.is::<ShortKey>() => {
            Diagnosis::plain(format!("its certificate is rejected: {cause}"))
        }
        other => Diagnosis::plain(format!("its certificate is rejected ({other})")),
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

    /// Version 0.3.0 searches for the words, and its proxy expects them at the end.
    #[test]
    fn denial_has_its_code_before_the_message_of_the_registry_and_keeps_its_words() {
        assert_eq!(
            denial("reg.test", Some("go away"), &Shown::Nothing).text,
            "reg.test refuses access [NoCredentials] (go away): no credentials for it were sent"
        );
        assert_eq!(
            denial("reg.test", None, &Shown::Unusable("no password".into())).text,
            "reg.test refuses access [UnusableCredentials]: the credentials file has no usable entry for it: no password"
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
