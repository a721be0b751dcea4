//! Provides the client of source registries with the stored credentials of grants.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::runtime::one_line;
use meta::view::Grant;
use meta::{Command, CredentialId, MarkGrants, ReadError, SetVisibility, Visibility, view};
use oci::Repository;
use raft::MetaHandle;
use tokio::time::Instant;
use upstream::{Credential, GrantedCredentials};

use super::keys::KeyRing;
use crate::proposals::Proposals;

/// Maximum number of grants of one repository that are searched. Most of them share a few credentials.
const GRANTS_MAX: usize = 256;
/// Maximum number of credentials for one request. Each costs a round trip.
const CREDENTIALS_MAX: usize = 4;
/// Minimum time before the same proposal is repeated. By then the first proposal is committed.
const PROPOSED_FOR: Duration = Duration::from_secs(30);
/// Maximum number of proposals that are remembered.
const PROPOSALS_MAX: usize = 4096;

/// Decrypts the credentials of grants, and records whether their sources accept them.
pub(crate) struct StoredCredentials {
    metadata: MetaHandle,
    keys: Arc<KeyRing>,
    proposals: Proposals,
    recent: Mutex<HashMap<Finding, Instant>>,
}

/// With a credential: the source refuses that credential for the repository. With `None`: the repository is public.
type Finding = (Repository, Option<CredentialId>);

impl StoredCredentials {
    /// Decrypts the credentials in `metadata` with `keys`.
    pub(crate) fn new(metadata: MetaHandle, keys: Arc<KeyRing>, proposals: Proposals) -> Self {
        Self {
            metadata,
            keys,
            proposals,
            recent: Mutex::default(),
        }
    }

    fn read(&self, repository: &Repository) -> Result<Vec<(Grant, Arc<Credential>)>, ReadError> {
        let state = self.metadata.local();
        if !matches!(view::visibility(&state, repository)?, Some(Visibility::Private { .. })) {
            return Ok(Vec::new());
        }
        let mut grants = view::grants_of(&state, repository, GRANTS_MAX)?;
        grants.sort_by_key(preference);
        let mut credentials: Vec<(Grant, Arc<Credential>)> = Vec::new();
        for grant in grants {
            let id = grant.record.credential;
            if credentials.iter().any(|(other, _)| other.record.credential == id) {
                continue;
            }
            let Some(stored) = view::credential(&state, id)? else {
                continue;
            };
            match self.keys.decrypt(id, &stored.key_id, &stored.sealed) {
                Some(login) => credentials.push((grant, Arc::new(login.credential()))),
                // The leader logs one warning for this credential, and counts it.
                None => tracing::debug!(
                    origin = stored.origin,
                    key_id = stored.key_id,
                    "stored credential cannot be decrypted"
                ),
            }
            if credentials.len() == CREDENTIALS_MAX {
                break;
            }
        }
        Ok(credentials)
    }

    fn propose_refused(&self, repository: &Repository, credential: &Credential) -> Result<(), ReadError> {
        let credentials = self.read(repository)?;
        let Some((grant, _)) = credentials.iter().find(|(_, other)| **other == *credential) else {
            return Ok(());
        };
        let id = grant.record.credential;
        if grant.record.refused_since_ms.is_some() || !self.is_new(repository, Some(id)) {
            return Ok(());
        }
        let grants = view::grants_of(&self.metadata.local(), repository, GRANTS_MAX)?;
        let refused = grants.into_iter().filter(|grant| grant.record.credential == id);
        let namespaces = refused.map(|grant| grant.namespace).collect();
        tracing::warn!(%repository, ?namespaces, "stored credential refused by the source registry");
        self.proposals.propose(Command::MarkGrants(MarkGrants {
            repository: repository.clone(),
            namespaces,
            credential: id,
            refused: true,
        }));
        Ok(())
    }

    /// Whether this finding was not proposed recently. If so, remembers it as proposed now.
    fn is_new(&self, repository: &Repository, id: Option<CredentialId>) -> bool {
        let now = Instant::now();
        let mut recent = self.recent();
        if recent.len() >= PROPOSALS_MAX {
            recent.clear();
        }
        let finding = (repository.clone(), id);
        let is_new = recent
            .get(&finding)
            .is_none_or(|last| now.duration_since(*last) >= PROPOSED_FOR);
        if is_new {
            recent.insert(finding, now);
        }
        is_new
    }

    fn propose_public(&self, repository: &Repository) -> Result<(), ReadError> {
        let known = view::visibility(&self.metadata.local(), repository)?;
        if !matches!(known, Some(Visibility::Public { .. })) && self.is_new(repository, None) {
            self.proposals.propose(Command::SetVisibility(SetVisibility {
                repository: repository.clone(),
                public: true,
            }));
        }
        Ok(())
    }

    fn recent(&self) -> MutexGuard<'_, HashMap<Finding, Instant>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sorts refused credentials last, and otherwise by the time at which a credential last worked, newest first.
fn preference(grant: &Grant) -> (bool, std::cmp::Reverse<u64>) {
    let record = &grant.record;
    (
        record.refused_since_ms.is_some(),
        std::cmp::Reverse(record.verified_at_ms),
    )
}

impl GrantedCredentials for StoredCredentials {
    fn of(&self, repository: &Repository) -> Vec<Arc<Credential>> {
        match self.read(repository) {
            Ok(credentials) => credentials.into_iter().map(|(_, credential)| credential).collect(),
            Err(error) => {
                tracing::error!(error = one_line(&error), "replicated state unreadable");
                Vec::new()
            }
        }
    }

    fn refused(&self, repository: &Repository, credential: &Credential) {
        if let Err(error) = self.propose_refused(repository, credential) {
            tracing::error!(error = one_line(&error), "replicated state unreadable");
        }
    }

    fn public(&self, repository: &Repository) {
        if let Err(error) = self.propose_public(repository) {
            tracing::error!(error = one_line(&error), "replicated state unreadable");
        }
    }
}

impl fmt::Debug for StoredCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredCredentials")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(namespace: &str, verified_at_ms: u64, refused: bool) -> Grant {
        Grant {
            repository: "a.example/b".parse().unwrap(),
            namespace: namespace.into(),
            record: meta::GrantRecord {
                credential: CredentialId::new(1),
                verified_at_ms,
                refused_since_ms: refused.then_some(9),
                further: Vec::new(),
            },
        }
    }

    #[test]
    fn credential_that_worked_last_comes_first_and_refused_ones_last() {
        let mut grants = [
            grant("refused", 9, true),
            grant("old", 1, false),
            grant("new", 5, false),
        ];
        grants.sort_by_key(preference);
        let names: Vec<_> = grants.iter().map(|grant| grant.namespace.as_str()).collect();
        assert_eq!(names, ["new", "old", "refused"]);
    }
}
