//! Decides whether the login of a mirror request is that of a grant. This needs no source, quorum or controller, and the
//! login is neither stored nor logged.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use meta::{Read, ReadError, view};
use oci::Repository;

use super::encryption::Login;
use super::keys::KeyRing;

/// Maximum number of grants of one repository that are searched: one for each namespace of a large cluster.
const GRANTS_MAX: usize = 10_000;

/// Parses an `Authorization` header of the scheme `Basic`.
pub(super) fn parse(header: &HeaderValue) -> Option<Login> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (username, password) = decoded.split_once(':')?;
    scheme.eq_ignore_ascii_case("basic").then(|| Login {
        username: username.to_owned(),
        password: password.to_owned(),
    })
}

/// Whether a namespace has a grant for `repository` with this login.
///
/// # Errors
/// [`ReadError`].
pub(super) fn has_grant(
    state: &impl Read,
    keys: &KeyRing,
    repository: &Repository,
    login: &Login,
) -> Result<bool, ReadError> {
    let grants = view::grants_of(state, repository, GRANTS_MAX)?;
    let ids: BTreeSet<_> = grants.iter().flat_map(|grant| grant.record.credentials()).collect();
    for id in ids {
        if view::credential(state, id)?.is_some_and(|stored| keys.is_login(id, &stored, login)) {
            return Ok(true);
        }
    }
    Ok(false)
}
