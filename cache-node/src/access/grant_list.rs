//! Lists the grants for the controller, without the content of their credentials.

use std::collections::HashMap;
use std::sync::Arc;

use meta::view::Grant;
use meta::{CredentialId, ReadError, view};
use oci::Repository;
use raft::MetaHandle;

use super::granting::GrantError;
use super::keys::KeyRing;

/// Grants in one reply. Each has some 200 bytes, so that the reply stays below the size limit of a gRPC message.
const PAGE: usize = 1000;

/// A grant, and the origin of its credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GrantEntry {
    pub grant: Grant,
    /// The Secret that the credential came from: `namespace/secret`.
    pub origin: String,
    /// Whether this node has the key to the credential.
    pub can_decrypt: bool,
}

/// A page of grants, ordered by repository and namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GrantPage {
    pub entries: Vec<GrantEntry>,
    /// There are further grants after these.
    pub more: bool,
    /// There is no quorum to confirm that the grants are up to date.
    pub unconfirmed: bool,
}

/// Reads the grants from the replicated state.
pub(crate) struct GrantList {
    metadata: MetaHandle,
    keys: Arc<KeyRing>,
}

impl GrantList {
    /// Creates a list of the grants in `metadata`. `keys` decide which credentials can be decrypted.
    pub(crate) fn new(metadata: MetaHandle, keys: Arc<KeyRing>) -> Self {
        Self { metadata, keys }
    }

    /// Returns the grants after `after`, as committed now. Without a quorum, returns the grants in this node's state if
    /// `without_majority` allows it.
    ///
    /// # Errors
    /// [`GrantError::Behind`] and [`GrantError::Read`].
    pub(crate) async fn page(
        &self,
        after: Option<(&Repository, &str)>,
        without_majority: bool,
    ) -> Result<GrantPage, GrantError> {
        let unconfirmed = without_majority && !self.metadata.status().borrow().has_quorum;
        if !unconfirmed {
            self.metadata.linearizable().await?;
        }
        let mut grants = view::list_grants(&self.metadata.local(), after, PAGE + 1)?;
        let more = grants.len() > PAGE;
        grants.truncate(PAGE);
        let mut credentials = HashMap::new();
        let entries = grants.into_iter().map(|grant| self.entry(grant, &mut credentials));
        Ok(GrantPage {
            entries: entries.collect::<Result<_, ReadError>>()?,
            more,
            unconfirmed,
        })
    }

    fn entry(
        &self,
        grant: Grant,
        credentials: &mut HashMap<CredentialId, (String, bool)>,
    ) -> Result<GrantEntry, ReadError> {
        let id = grant.record.credential;
        let (origin, can_decrypt) = match credentials.get(&id) {
            Some(credential) => credential.clone(),
            None => {
                let stored = view::credential(&self.metadata.local(), id)?;
                let credential = stored.map(|stored| (stored.origin.clone(), self.keys.can_decrypt(id, &stored)));
                let credential = credential.unwrap_or_default();
                credentials.insert(id, credential.clone());
                credential
            }
        };
        Ok(GrantEntry {
            grant,
            origin,
            can_decrypt,
        })
    }
}
