//! Visibility of repositories, grants and their credentials, private repositories of Kubernetes nodes, known hosts.

use std::collections::BTreeSet;

use oci::{Repository, SourceHost};

use super::transaction::Transaction;
use super::{Refusal, links};
use crate::command::{
    ACCESS_AT_ONCE_MAX, FURTHER_LOGINS_MAX, FurtherLogin, KNOWN_HOSTS_MAX, KnowHosts, MarkGrants, NodeAccess,
    PLACED_REPOSITORIES_MAX, PutGrant, ResealCredential, RevokeGrants, SEALED_BYTES_MAX, SetNodeAccess, SetVisibility,
};
use crate::family::Family;
use crate::id::CredentialId;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::{CredentialRecord, GrantRecord, NodeAccessRecord, Visibility, grant_key, visibility_key};
use crate::view;

/// Longest namespace, node name or key id: Kubernetes allows 253 bytes.
const NAME_BYTES_MAX: usize = 253;
/// Longest origin of a credential: a namespace and a name.
const ORIGIN_BYTES_MAX: usize = 512;

pub(super) fn set_visibility<R: Read>(tx: &mut Transaction<R>, command: &SetVisibility) -> Result<Outcome, Refusal> {
    record_visibility(tx, &command.repository, command.public)?;
    Ok(Outcome::VisibilitySet)
}

/// Records whether a repository is public, unless that is recorded already.
fn record_visibility<R: Read>(tx: &mut Transaction<R>, repository: &Repository, public: bool) -> Result<(), ReadError> {
    let recorded = view::visibility(tx, repository)?;
    if recorded.is_some_and(|visibility| matches!(visibility, Visibility::Public { .. }) == public) {
        return Ok(());
    }
    let since_ms = tx.now_ms();
    let visibility = if public {
        Visibility::Public { since_ms }
    } else {
        Visibility::Private { since_ms }
    };
    tx.put(&visibility_key(repository), &visibility);
    if !public {
        links::require_proofs(tx);
    }
    Ok(())
}

pub(super) fn put_grant<R: Read>(tx: &mut Transaction<R>, command: &PutGrant) -> Result<Outcome, Refusal> {
    check_name("namespace", &command.namespace)?;
    check_count("logins", command.further.len(), FURTHER_LOGINS_MAX)?;
    let first = FurtherLogin {
        credential: command.credential,
        sealed: command.sealed.clone(),
        key_id: command.key_id.clone(),
        origin: command.origin.clone(),
    };
    let logins = || std::iter::once(&first).chain(&command.further);
    for login in logins() {
        check_sealed(&login.key_id, &login.sealed)?;
        check_length("origin", &login.origin, ORIGIN_BYTES_MAX)?;
    }
    let before = view::grant(tx, &command.repository, &command.namespace)?;
    for login in logins() {
        retain(tx, login)?;
    }
    for id in before.iter().flat_map(GrantRecord::credentials) {
        release(tx, id)?;
    }
    let grant = GrantRecord {
        credential: command.credential,
        verified_at_ms: tx.now_ms(),
        refused_since_ms: None,
        further: command.further.iter().map(|login| login.credential).collect(),
    };
    tx.put(&grant_key(&command.repository, &command.namespace), &grant);
    record_visibility(tx, &command.repository, false)?;
    Ok(Outcome::Granted)
}

/// Stores a credential, and increments its count of grants.
fn retain<R: Read>(tx: &mut Transaction<R>, login: &FurtherLogin) -> Result<(), ReadError> {
    let existing = view::credential(tx, login.credential)?;
    let credential = CredentialRecord {
        sealed: login.sealed.clone(),
        key_id: login.key_id.clone(),
        origin: login.origin.clone(),
        n_grants: existing.map_or(0, |existing| existing.n_grants) + 1,
    };
    tx.put(&login.credential.to_key(), &credential);
    Ok(())
}

/// Decrements a credential's count of grants, and removes the credential when the count reaches zero.
fn release<R: Read>(tx: &mut Transaction<R>, id: CredentialId) -> Result<(), ReadError> {
    let Some(mut credential) = view::credential(tx, id)? else {
        return Ok(());
    };
    credential.n_grants = credential.n_grants.saturating_sub(1);
    if credential.n_grants == 0 {
        tx.delete(Family::Credentials, id.to_key().to_vec());
    } else {
        tx.put(&id.to_key(), &credential);
    }
    Ok(())
}

pub(super) fn revoke<R: Read>(tx: &mut Transaction<R>, command: &RevokeGrants) -> Result<Outcome, Refusal> {
    check_count("repositories", command.repositories.len(), ACCESS_AT_ONCE_MAX)?;
    for repository in &command.repositories {
        if let Some(grant) = view::grant(tx, &repository.0, &command.namespace)? {
            tx.delete(Family::Grants, grant_key(&repository.0, &command.namespace));
            grant.credentials().try_for_each(|id| release(tx, id))?;
        }
    }
    Ok(Outcome::Revoked)
}

pub(super) fn mark<R: Read>(tx: &mut Transaction<R>, command: &MarkGrants) -> Result<Outcome, Refusal> {
    check_count("namespaces", command.namespaces.len(), ACCESS_AT_ONCE_MAX)?;
    for namespace in &command.namespaces {
        let Some(mut grant) = view::grant(tx, &command.repository, namespace)? else {
            continue;
        };
        if grant.credential != command.credential || grant.refused_since_ms.is_some() == command.refused {
            continue;
        }
        grant.refused_since_ms = command.refused.then_some(tx.now_ms());
        tx.put(&grant_key(&command.repository, namespace), &grant);
    }
    Ok(Outcome::GrantsMarked)
}

pub(super) fn reseal<R: Read>(tx: &mut Transaction<R>, command: &ResealCredential) -> Result<Outcome, Refusal> {
    check_sealed(&command.key_id, &command.sealed)?;
    let before = view::credential(tx, command.credential)?.ok_or(Rejected::UnknownCredential)?;
    if before.key_id != command.expected_key_id {
        return Err(Rejected::KeyChanged.into());
    }
    let after = CredentialRecord {
        sealed: command.sealed.clone(),
        key_id: command.key_id.clone(),
        ..before
    };
    tx.put(&command.credential.to_key(), &after);
    Ok(Outcome::Resealed)
}

pub(super) fn set_node_access<R: Read>(tx: &mut Transaction<R>, command: &SetNodeAccess) -> Result<Outcome, Refusal> {
    check_count("placements", command.nodes.len(), ACCESS_AT_ONCE_MAX)?;
    for NodeAccess { node, repositories } in &command.nodes {
        check_name("node", node)?;
        check_count("repositories", repositories.len(), PLACED_REPOSITORIES_MAX)?;
        if repositories.is_empty() {
            tx.delete(Family::NodeAccess, node.as_bytes().to_vec());
            continue;
        }
        let distinct: BTreeSet<String> = repositories.iter().map(|repository| repository.0.to_string()).collect();
        let repositories = distinct.into_iter().collect();
        tx.put(node.as_bytes(), &NodeAccessRecord { repositories });
    }
    Ok(Outcome::NodeAccessSet)
}

pub(super) fn know_hosts<R: Read>(tx: &mut Transaction<R>, command: &KnowHosts) -> Result<Outcome, Refusal> {
    check_count("hosts", command.hosts.len(), ACCESS_AT_ONCE_MAX)?;
    for host in &command.hosts {
        if !know_host(tx, host)? {
            let what = "known hosts".to_owned();
            return Err(Rejected::TooMany { what }.into());
        }
    }
    Ok(Outcome::HostsKnown)
}

/// Records a host if it has a port; returns false if there are too many.
pub(super) fn know_host<R: Read>(tx: &mut Transaction<R>, host: &SourceHost) -> Result<bool, ReadError> {
    if host.port().is_none() || view::is_known_host(tx, host)? {
        return Ok(true);
    }
    if tx.scan(Family::KnownHosts, b"", None, KNOWN_HOSTS_MAX)?.len() == KNOWN_HOSTS_MAX {
        return Ok(false);
    }
    tx.put_bytes(Family::KnownHosts, host.as_str().as_bytes().to_vec(), Vec::new());
    Ok(true)
}

fn check_sealed(key_id: &str, sealed: &[u8]) -> Result<(), Rejected> {
    check_name("key id", key_id)?;
    if sealed.len() <= SEALED_BYTES_MAX {
        Ok(())
    } else {
        Err(too_long("sealed"))
    }
}

/// Checks that a name is not empty, not too long, and has no `\0`, which separates the parts of a key.
fn check_name(field: &str, name: &str) -> Result<(), Rejected> {
    if name.is_empty() || name.contains('\0') {
        Err(too_long(field))
    } else {
        check_length(field, name, NAME_BYTES_MAX)
    }
}

fn check_length(field: &str, text: &str, max: usize) -> Result<(), Rejected> {
    if text.len() <= max {
        Ok(())
    } else {
        Err(too_long(field))
    }
}

fn check_count(what: &str, count: usize, max: usize) -> Result<(), Rejected> {
    if count <= max {
        Ok(())
    } else {
        Err(Rejected::TooMany { what: what.to_owned() })
    }
}

fn too_long(field: &str) -> Rejected {
    Rejected::FieldTooLong {
        field: field.to_owned(),
    }
}
