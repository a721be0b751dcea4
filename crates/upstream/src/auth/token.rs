//! Requests to token servers, their responses and the lifetime of tokens.
//!
//! Source: distribution's "Token Authentication Specification" and "OAuth2 Token Authentication".

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::uri::Authority;
use http::{HeaderValue, Method, StatusCode, Uri};
use oci::SourceHost;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::Instant;

use crate::config::{Credential, Timeouts};
use crate::error::{FailureStatus, Shown, Target, UpstreamError};
use crate::transport::body;
use crate::transport::encoding::document;
use crate::transport::json;
use crate::transport::retry_after::retry_after;
use crate::transport::{Outgoing, Transport};

/// The specification's default and minimum. A shorter lifetime in a response is ignored.
const LIFETIME_MIN: Duration = Duration::from_secs(60);
/// A token is not used in its last seconds, so that it does not expire in transit.
const SKEW: Duration = Duration::from_secs(10);
/// Maximum lifetime of an anonymous token that replaces a rejected password, which may be corrected meanwhile.
const FALLBACK_LIFETIME_MAX: Duration = Duration::from_secs(300);
/// Maximum size of a response. Tokens contain lists of permissions, but known responses are far smaller.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// The `client_id` that OAuth servers require.
const CLIENT_ID: &str = "kube-image-keeper";
const UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/')
    .remove(b':')
    .remove(b',');

/// The purpose of a token; requests with the same key can share one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TokenKey {
    /// The source host, whose TLS settings apply to its token server too.
    pub(super) host: SourceHost,
    pub(super) realm: Uri,
    pub(super) service: Option<String>,
    pub(super) scope: String,
    pub(super) credential: Option<Arc<Credential>>,
}

impl TokenKey {
    pub(super) fn is_anonymous(&self) -> bool {
        self.credential.is_none()
    }
}

/// A token as a header, and when it expires.
#[derive(Clone, Debug)]
pub(super) struct Token {
    pub(super) header: HeaderValue,
    pub(super) expires: Instant,
    /// The server rejected the password, and returned an anonymous token instead.
    pub(super) is_rejected: bool,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<f64>,
    issued_at: Option<String>,
}

/// Requests a token from its server.
///
/// If the server rejects the credentials, retries without them: so public images stay available with an outdated
/// password.
pub(super) async fn fetch(transport: Transport, key: TokenKey, timeouts: Timeouts) -> Result<Token, UpstreamError> {
    match request_token(&transport, &key, &timeouts).await {
        Err(UpstreamError::Denied { target, status, .. }) if key.credential.is_some() => {
            // The log omits the query, which may contain a key.
            let realm = key.realm.authority().map(Authority::as_str);
            tracing::warn!(realm, scope = %key.scope, status, "token server rejected credentials");
            let denied = UpstreamError::Denied {
                target,
                status,
                reason: None,
                shown: Shown::Credentials(None),
                relayed: None,
            };
            let anonymous = TokenKey {
                credential: None,
                ..key
            };
            let token = request_token(&transport, &anonymous, &timeouts)
                .await
                .map_err(|_| denied)?;
            Ok(Token {
                expires: token.expires.min(Instant::now() + FALLBACK_LIFETIME_MAX),
                is_rejected: status == StatusCode::UNAUTHORIZED,
                ..token
            })
        }
        other => other,
    }
}

async fn request_token(transport: &Transport, key: &TokenKey, timeouts: &Timeouts) -> Result<Token, UpstreamError> {
    let target = Target::new(key.realm.host().unwrap_or_default(), format!("token for {}", key.scope));
    let outgoing = request(key).ok_or_else(|| UpstreamError::protocol(&target, "invalid token realm"))?;
    let response = if outgoing.method == Method::POST {
        transport.send(&outgoing, &target, timeouts.headers).await?
    } else {
        transport.follow(outgoing, &target, timeouts.headers).await?.response
    };
    let status = response.status();
    if !status.is_success() {
        let after = retry_after(response.headers(), SystemTime::now());
        body::discard(response.into_body()).await;
        return Err(failure(target, status, after));
    }
    let json = document(response, RESPONSE_BYTES_MAX, &target, timeouts.no_progress).await?;
    parse(&json, Instant::now(), SystemTime::now())
        .ok_or_else(|| UpstreamError::protocol(&target, "the response contains no token"))
}

fn failure(target: Target, status: StatusCode, after: Option<Duration>) -> UpstreamError {
    match status.as_u16() {
        429 => UpstreamError::RateLimited { target, after },
        400 | 401 | 403 => UpstreamError::Denied {
            target,
            status: status.as_u16(),
            reason: None,
            shown: Shown::Nothing,
            relayed: None,
        },
        other => UpstreamError::Unavailable {
            target,
            after,
            source: Arc::new(FailureStatus(other)),
        },
    }
}

fn request(key: &TokenKey) -> Option<Outgoing> {
    match key.credential.as_deref() {
        Some(Credential::IdentityToken(refresh)) => refresh_request(key, refresh),
        Some(Credential::Basic { username, password }) => {
            let mut outgoing = Outgoing::new(Method::GET, query_uri(key)?);
            outgoing.headers.insert(AUTHORIZATION, basic(username, password)?);
            Some(outgoing)
        }
        Some(Credential::RegistryToken(_)) | None => Some(Outgoing::new(Method::GET, query_uri(key)?)),
    }
}

fn refresh_request(key: &TokenKey, refresh: &str) -> Option<Outgoing> {
    let mut form = format!("grant_type=refresh_token&client_id={CLIENT_ID}");
    let service = key.service.as_deref().unwrap_or_default();
    for (name, value) in [("service", service), ("scope", &key.scope), ("refresh_token", refresh)] {
        form.push_str(&format!("&{name}={}", utf8_percent_encode(value, UNRESERVED)));
    }
    let mut outgoing = Outgoing::new(Method::POST, key.realm.clone());
    outgoing.headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/x-www-form-urlencoded"),
    );
    outgoing.body = Bytes::from(form);
    Some(outgoing)
}

/// Returns the realm with its own query, followed by the parameters of the token request. A scope of several parts
/// becomes several parameters, as Docker sends it.
fn query_uri(key: &TokenKey) -> Option<Uri> {
    let service = key.service.iter().map(|service| ("service", service.as_str()));
    let scopes = key
        .scope
        .split(' ')
        .filter(|scope| !scope.is_empty())
        .map(|scope| ("scope", scope));
    let encode = |(name, value)| format!("{name}={}", utf8_percent_encode(value, UNRESERVED));
    let query: Vec<String> = service.chain(scopes).map(encode).collect();
    let separator = if key.realm.query().is_some() { '&' } else { '?' };
    format!("{}{separator}{}", key.realm, query.join("&")).parse().ok()
}

pub(super) fn basic(username: &str, password: &str) -> Option<HeaderValue> {
    secret(&format!("Basic {}", STANDARD.encode(format!("{username}:{password}"))))
}

pub(super) fn bearer(token: &str) -> Option<HeaderValue> {
    secret(&format!("Bearer {token}"))
}

fn secret(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn parse(json: &[u8], now: Instant, wall_clock: SystemTime) -> Option<Token> {
    let response: TokenResponse = json::read(json)?;
    let mut tokens = [&response.token, &response.access_token].into_iter().flatten();
    let text = tokens.find(|text| !text.is_empty())?;
    let stated = response
        .expires_in
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .unwrap_or_default();
    let lifetime = stated.clamp(LIFETIME_MIN, Duration::from_secs(86_400));
    let age = age(response.issued_at.as_deref(), wall_clock)
        .filter(|age| *age < lifetime)
        .unwrap_or_default();
    Some(Token {
        header: bearer(text)?,
        expires: now + (lifetime - age).saturating_sub(SKEW),
        is_rejected: false,
    })
}

/// Returns the age of the token; `None` if the two clocks differ too much to tell.
fn age(issued_at: Option<&str>, wall_clock: SystemTime) -> Option<Duration> {
    let issued_at: jiff::Timestamp = issued_at?.parse().ok()?;
    wall_clock.duration_since(issued_at.into()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: Duration = Duration::from_secs(1_704_196_800); // 2024-01-02T12:00:00Z

    fn lifetime(json: &str) -> Option<u64> {
        let now = Instant::now();
        parse(json.as_bytes(), now, SystemTime::UNIX_EPOCH + NOON).map(|token| (token.expires - now).as_secs())
    }

    #[test]
    fn lifetimes_follow_expires_in_and_issued_at() {
        let table = [
            (r#"{"token": "t"}"#, Some(50)),
            (r#"{"access_token": "t", "expires_in": 300}"#, Some(290)),
            (r#"{"token": "t", "expires_in": 5}"#, Some(50)),
            (
                r#"{"token": "t", "expires_in": 300, "issued_at": "2024-01-02T11:58:20.5Z"}"#,
                Some(190),
            ),
            (
                r#"{"token": "t", "expires_in": 300, "issued_at": "2024-01-02T13:59:00+02:00"}"#,
                Some(230),
            ),
            (
                r#"{"token": "t", "expires_in": 300, "issued_at": "2024-01-02T13:00:00Z"}"#,
                Some(290),
            ),
            (
                r#"{"token": "t", "expires_in": 300, "issued_at": "2001-01-01T00:00:00Z"}"#,
                Some(290),
            ),
            (
                r#"{"token": "t", "expires_in": 300, "issued_at": "yesterday"}"#,
                Some(290),
            ),
            (r#"{"token": "t", "expires_in": 1e300}"#, Some(50)),
            (r#"{"token": "", "access_token": ""}"#, None),
            (r#"{"token": null, "access_token": "t", "expires_in": null}"#, Some(50)),
            (r#"{"token": "two\nlines"}"#, None),
            ("[]", None),
        ];
        for (json, expected) in table {
            assert_eq!(lifetime(json), expected, "{json}");
        }
    }

    #[test]
    fn issue_times_are_parsed_with_leap_years_and_offsets() {
        let table = [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2000-03-01T00:00:00Z", Some(951_868_800)),
            ("2024-02-29T23:59:59Z", Some(1_709_251_199)),
            ("2024-02-29 23:59:59.000000000z", Some(1_709_251_199)),
            ("2024-01-02T07:00:00-05:00", Some(1_704_196_800)),
            ("2024-13-02T07:00:00Z", None),
            ("2024-01-02", None),
            ("é", None),
        ];
        let now = Duration::from_secs(2_000_000_000);
        for (text, expected) in table {
            let age = age(Some(text), SystemTime::UNIX_EPOCH + now);
            assert_eq!(age.map(|age| (now - age).as_secs()), expected, "{text}");
        }
    }

    #[test]
    fn the_token_request_keeps_the_realms_query_and_splits_the_scope() {
        let key = TokenKey {
            host: "reg.example".parse().unwrap(),
            realm: "https://auth.example/token?tenant=1".parse().unwrap(),
            service: Some("reg istry".to_owned()),
            scope: "repository:a/b:pull repository:c:pull".to_owned(),
            credential: None,
        };
        let expected =
            "https://auth.example/token?tenant=1&service=reg%20istry&scope=repository:a/b:pull&scope=repository:c:pull";
        assert_eq!(query_uri(&key).unwrap().to_string(), expected);
    }
}
