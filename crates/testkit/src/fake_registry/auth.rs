//! Authentication at a fake registry: none, by an account, or by tokens that it issues.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use oci::RepositoryName;
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::time::Instant;

use super::requests::{Seen, TOKEN_PATH};

/// How a fake registry authenticates its clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Auth {
    /// No authentication.
    #[default]
    Anonymous,
    /// HTTP Basic authentication with one account.
    Basic { user: String, password: String },
    /// HTTP Basic authentication with several accounts, each as user name and password.
    Accounts(Vec<(String, String)>),
    /// Bearer tokens for one repository each, from the registry's own token endpoint.
    Token {
        /// User name and password that the token endpoint requires; `None` to issue tokens to anonymous clients.
        account: Option<(String, String)>,
        /// How long a token is valid.
        lifetime: Duration,
    },
}

impl Auth {
    /// Returns the authentication of Docker Hub: tokens, also for anonymous clients.
    pub fn anonymous_tokens() -> Self {
        Self::Token {
            account: None,
            lifetime: Duration::from_secs(300),
        }
    }
}

#[derive(Debug)]
pub(super) struct Authenticator {
    auth: Auth,
    issued: Mutex<BTreeMap<String, Token>>,
}

#[derive(Debug)]
struct Token {
    scopes: Vec<String>,
    until: Instant,
}

impl Authenticator {
    pub(super) fn new(auth: Auth) -> Self {
        Self {
            auth,
            issued: Mutex::default(),
        }
    }

    pub(super) fn allows(&self, request: &Seen) -> bool {
        let authorization = request.header(AUTHORIZATION);
        match &self.auth {
            Auth::Anonymous => true,
            Auth::Basic { user, password } => authorization == Some(&basic(user, password)),
            Auth::Accounts(accounts) => accounts
                .iter()
                .any(|(user, password)| authorization == Some(&basic(user, password))),
            Auth::Token { .. } => {
                let token = authorization.and_then(|value| value.strip_prefix("Bearer "));
                token.is_some_and(|token| self.is_valid(token, request.repository.as_ref()))
            }
        }
    }

    fn is_valid(&self, token: &str, repository: Option<&RepositoryName>) -> bool {
        let issued = self.issued();
        let Some(token) = issued.get(token).filter(|token| token.until > Instant::now()) else {
            return false;
        };
        repository.is_none_or(|repository| {
            let prefix = format!("repository:{repository}:");
            token
                .scopes
                .iter()
                .any(|scope| scope.starts_with(&prefix) && scope.contains("pull"))
        })
    }

    /// Returns the value of `WWW-Authenticate`, for a registry at this base URL.
    pub(super) fn challenge(&self, base_url: &str, request: &Seen) -> String {
        match &self.auth {
            Auth::Anonymous | Auth::Basic { .. } | Auth::Accounts(_) => "Basic realm=\"fake\"".to_owned(),
            Auth::Token { .. } => {
                let scope = request
                    .repository
                    .as_ref()
                    .map(|name| format!(",scope=\"repository:{name}:pull\""));
                let scope = scope.unwrap_or_default();
                format!("Bearer realm=\"{base_url}{TOKEN_PATH}\",service=\"fake\"{scope}")
            }
        }
    }

    /// Issues a token and returns the response body of the token endpoint; `None` if the credentials are wrong.
    pub(super) fn issue(&self, request: &Seen) -> Option<Vec<u8>> {
        let Auth::Token { account, lifetime } = &self.auth else {
            return None;
        };
        if let Some((user, password)) = account
            && request.header(AUTHORIZATION) != Some(&basic(user, password))
        {
            return None;
        }
        let query = request.target.split_once('?').map_or("", |(_, query)| query);
        let scopes = query.split('&').filter_map(|pair| pair.strip_prefix("scope="));
        let scopes = scopes.flat_map(|scopes| {
            let decoded = percent_decode_str(scopes).decode_utf8_lossy().replace('+', " ");
            decoded.split(' ').map(str::to_owned).collect::<Vec<_>>()
        });
        let token = format!("{:032x}", fastrand::u128(..));
        let until = Instant::now() + *lifetime;
        self.issued().insert(
            token.clone(),
            Token {
                scopes: scopes.collect(),
                until,
            },
        );
        let body = json!({ "token": token, "access_token": token, "expires_in": lifetime.as_secs() });
        Some(serde_json::to_vec(&body).expect("JSON values serialise"))
    }

    fn issued(&self) -> MutexGuard<'_, BTreeMap<String, Token>> {
        self.issued.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// Returns the base URL of a registry at `address`.
pub(super) fn base_url(tls: bool, address: SocketAddr) -> String {
    format!("{}://{address}", if tls { "https" } else { "http" })
}
