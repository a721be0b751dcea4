//! Credentials for a registry.

use std::fmt;

/// A secret that authenticates a client. `Debug` shows no part of it, not even the user name, which may be a token.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Credential {
    /// User name and password, for HTTP Basic authentication.
    Basic {
        /// May be a placeholder such as `<token>`.
        username: String,
        /// Empty if the file has none.
        password: String,
    },
    /// An OAuth refresh token, which the token server exchanges for an access token.
    IdentityToken(String),
    /// A bearer token, sent to the registry as it is.
    RegistryToken(String),
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Basic { .. } => "Basic",
            Self::IdentityToken(_) => "IdentityToken",
            Self::RegistryToken(_) => "RegistryToken",
        })
    }
}
