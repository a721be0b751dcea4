//! One entry of `auths`.

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use oci::SourceHost;

use crate::object::{Object, Value};
use crate::{Borders, Credential, Problem, Scope};

/// Decodes as leniently as Go, and also accepts missing padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Credentials and the repositories to which they apply.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// The repositories to which the credentials apply.
    pub scope: Scope,
    /// The credential to use. A token takes precedence over user name and password, which are then only placeholders.
    pub credential: Arc<Credential>,
    /// User name and password; `None` if the entry has only a token.
    login: Option<Arc<Credential>>,
}

impl Entry {
    /// Creates an entry of credentials for `scope`.
    pub fn new(scope: Scope, credential: Credential) -> Self {
        let credential = Arc::new(credential);
        let is_login = matches!(*credential, Credential::Basic { .. });
        Self {
            scope,
            login: is_login.then(|| Arc::clone(&credential)),
            credential,
        }
    }

    /// Returns user name and password, the only fields that the kubelet reads. It ignores entries without a user name.
    pub fn login(&self) -> Option<(&str, &str)> {
        match self.login.as_deref() {
            Some(Credential::Basic { username, password }) if !username.is_empty() => Some((username, password)),
            _ => None,
        }
    }

    /// Reads the value of one key of `auths`.
    pub(crate) fn read(scope: Scope, value: Value<'_>) -> Result<Self, Problem> {
        let object = value.object().ok_or_else(|| Problem::NotAnObject(value.kind()))?;
        let token = match text(&object, "identitytoken")? {
            Some(token) => Some(Credential::IdentityToken(token)),
            None => text(&object, "registrytoken")?.map(Credential::RegistryToken),
        };
        let (credential, login) = match (token, login(&object)) {
            (Some(token), login) => (Arc::new(token), login.ok().map(Arc::new)),
            (None, login) => {
                let login = Arc::new(login?);
                (Arc::clone(&login), Some(login))
            }
        };
        Ok(Self {
            scope,
            credential,
            login,
        })
    }
}

/// Reads user name and password. `auth` takes precedence over `username` and `password`, as in docker.
fn login(object: &Object<'_>) -> Result<Credential, Problem> {
    if let Some(auth) = text(object, "auth")? {
        return decode_auth(&auth).ok_or(Problem::Auth);
    }
    let (username, password) = (text(object, "username")?, text(object, "password")?);
    match (username, password) {
        (Some(username), password) => Ok(Credential::Basic {
            username,
            password: password.unwrap_or_default(),
        }),
        (None, Some(_)) => Err(Problem::NoUsername),
        (None, None) => Err(Problem::Nothing),
    }
}

/// Reads a string field; `None` if it is absent, `null` or empty.
fn text(object: &Object<'_>, field: &'static str) -> Result<Option<String>, Problem> {
    let Some(value) = object.get(field) else {
        return Ok(None);
    };
    let kind = value.kind();
    let string = value.string().ok_or(Problem::NotAString { field, kind })?;
    let string = string.map_err(|_| Problem::NotText { field })?;
    Ok(Some(string).filter(|string| !string.is_empty()))
}

fn decode_auth(auth: &str) -> Option<Credential> {
    let text = String::from_utf8(decode_base64(auth)?).ok()?;
    let (username, password) = text.split_once(':')?;
    Some(Credential::Basic {
        username: username.to_owned(),
        password: password.trim_end_matches('\0').to_owned(),
    })
}

/// Decodes base64. Ignores line breaks, which the `base64` command inserts after 76 characters.
pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let characters: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    BASE64.decode(characters).ok()
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} for {:?}", self.credential, self.scope)
    }
}

/// Returns the entries for a repository, in the order of `entries`.
pub fn fitting<'e>(
    entries: &'e [Entry],
    host: &SourceHost,
    name: &str,
    borders: Borders,
) -> impl Iterator<Item = &'e Entry> {
    entries
        .iter()
        .filter(move |entry| entry.scope.is_for(host, name, borders))
}
