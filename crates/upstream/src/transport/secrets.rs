//! The secrets of one request. If a registry quotes them in an error message, kuik does not repeat that message.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;

use crate::config::Credential;

/// Number of consecutive bytes that identify part of a longer secret. Registries shorten the tokens that they quote.
const PART_BYTES: usize = 12;
/// Minimum length from which a user name may be a token.
const TOKEN_BYTES_MIN: usize = 8;

/// The credentials of a request, in every form that the registry receives.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Secrets(Vec<String>);

impl Secrets {
    /// Returns the secrets of a configured credential, and of the header that was sent.
    pub(crate) fn of(credential: Option<&Credential>, authorization: Option<&HeaderValue>) -> Self {
        let mut secrets = Self::default();
        match credential {
            Some(Credential::Basic { username, password }) => secrets.add_login(username, password),
            Some(Credential::IdentityToken(token) | Credential::RegistryToken(token)) => secrets.add(token),
            None => {}
        }
        if let Some(header) = authorization.and_then(|sent| sent.to_str().ok()) {
            secrets.add_header(header);
        }
        secrets
    }

    /// Returns true if `text` contains a secret or a part of one.
    pub(crate) fn are_quoted_in(&self, text: &str) -> bool {
        self.0.iter().any(|secret| quotes(text, secret))
    }

    fn add_header(&mut self, header: &str) {
        let (_scheme, value) = header.trim().split_once(' ').unwrap_or(("", header));
        self.add(value);
        let login = STANDARD
            .decode(value.trim())
            .ok()
            .and_then(|login| String::from_utf8(login).ok());
        if let Some((username, password)) = login.as_deref().and_then(|login| login.split_once(':')) {
            self.add_login(username, password);
        }
    }

    fn add_login(&mut self, username: &str, password: &str) {
        if username.trim().len() >= TOKEN_BYTES_MIN {
            self.add(username);
        }
        self.add(password);
    }

    fn add(&mut self, secret: &str) {
        let secret = secret.trim();
        if !secret.is_empty() {
            self.0.push(secret.to_owned());
        }
    }
}

/// Shows only the number of secrets.
impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({})", self.0.len())
    }
}

/// Returns true if `text` contains `secret` or a part of it. A short secret must be a complete word, since its letters
/// may occur within others.
fn quotes(text: &str, secret: &str) -> bool {
    if secret.len() >= TOKEN_BYTES_MIN {
        let mut parts = secret.as_bytes().windows(PART_BYTES.min(secret.len()));
        return parts.any(|part| text.as_bytes().windows(part.len()).any(|bytes| bytes == part));
    }
    text.match_indices(secret).any(|(at, quoted)| {
        let before = text[..at].chars().next_back();
        let after = text[at + quoted.len()..].chars().next();
        ![before, after].into_iter().flatten().any(char::is_alphanumeric)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(header: &str) -> HeaderValue {
        HeaderValue::from_str(header).unwrap()
    }

    #[test]
    fn all_forms_of_a_secret_are_found() {
        let login = Credential::Basic {
            username: "robot".to_owned(),
            password: "geheim-1".to_owned(),
        };
        let basic = format!("Basic {}", STANDARD.encode("robot:geheim-1"));
        let bearer = "Bearer eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJyb2JvdCJ9.c2lnbmF0dXJl";
        let secrets = [
            Secrets::of(Some(&login), None),
            Secrets::of(None, Some(&sent(&basic))),
            Secrets::of(Some(&login), Some(&sent(bearer))),
        ];
        let quotes = |text: &str| secrets.each_ref().map(|secrets| secrets.are_quoted_in(text));
        assert_eq!(quotes("wrong password 'geheim-1' for robot"), [true; 3]);
        assert_eq!(quotes(&format!("cannot use {basic}")), [false, true, false]);
        assert_eq!(quotes("invalid token eyJhbGciOiJSUzI1..."), [false, false, true]);
        assert_eq!(quotes("user robot is no member of team/app"), [false; 3]);
    }

    #[test]
    fn a_short_password_is_found_only_as_a_complete_word() {
        let secrets = Secrets::of(None, Some(&sent(&format!("Basic {}", STANDARD.encode("me:art")))));
        assert!(secrets.are_quoted_in("me/art is wrong"));
        assert!(!secrets.are_quoted_in("no access to this part of Artifactory"));
        let none = Secrets::of(None, None);
        assert!(!none.are_quoted_in("no access"));
    }
}
