//! Re-encrypts stored credentials after a key rotation. Every few seconds, the leader looks for credentials that are
//! encrypted with a key other than the active key. It counts the credentials whose key is missing, and logs each once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use meta::{Command, CredentialId, CredentialRecord, ReadError, ResealCredential, view};
use metrics::{Gauge, gauge};
use raft::MetaHandle;

use super::encryption::Login;
use super::keys::KeyRing;
use crate::worker::{Next, Worker, WorkerError, Workers};

/// Credentials per check. The limit spreads the log entries of a rotation over time.
const PAGE: usize = 100;

/// Starts the checks.
pub(crate) fn start(metadata: MetaHandle, keys: Arc<KeyRing>, workers: &Workers) {
    workers.start(KeyRotation {
        metadata,
        keys,
        after: None,
        locked: BTreeSet::new(),
        previously_locked: BTreeSet::new(),
        gauge: gauge!("kube_image_keeper_node_lost_key_credentials"),
    });
}

/// Checks all credentials, page by page, in an endless loop.
struct KeyRotation {
    metadata: MetaHandle,
    keys: Arc<KeyRing>,
    /// The last credential that this round has checked.
    after: Option<CredentialId>,
    /// Credentials without a key that this round has found.
    locked: BTreeSet<CredentialId>,
    /// Credentials without a key that the previous round found. They are logged already.
    previously_locked: BTreeSet<CredentialId>,
    gauge: Gauge,
}

impl Worker for KeyRotation {
    const NAME: &'static str = "key rotation";
    const INTERVAL: Duration = Duration::from_secs(5);
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !self.metadata.status().borrow().is_leader() {
            self.reset();
            return Ok(Next::Standby);
        }
        self.check_page().await?;
        Ok(Next::Interval)
    }
}

impl KeyRotation {
    /// Resets the round and the count, because another node is the leader.
    fn reset(&mut self) {
        self.after = None;
        self.locked.clear();
        self.previously_locked.clear();
        self.gauge.set(0.0);
    }

    async fn check_page(&mut self) -> Result<(), ReadError> {
        let active = self.keys.active();
        let page = view::list_credentials(&self.metadata.local(), self.after, PAGE)?;
        self.after = page.last().map(|(id, _)| *id).filter(|_| page.len() == PAGE);
        for (id, record) in page
            .iter()
            .filter(|(_, record)| active.as_ref() != Some(&record.key_id))
        {
            match self.keys.decrypt(*id, &record.key_id, &record.sealed) {
                Some(login) => reencrypt(&self.metadata, &self.keys, *id, record, &login).await,
                None => self.add_locked(*id, record),
            }
        }
        if self.after.is_none() {
            self.previously_locked = std::mem::take(&mut self.locked);
            // A gauge is a float, which is exact up to 2^53 credentials.
            self.gauge.set(self.previously_locked.len() as f64);
        }
        Ok(())
    }

    fn add_locked(&mut self, id: CredentialId, record: &CredentialRecord) {
        if self.locked.insert(id) && !self.previously_locked.contains(&id) {
            let effect = "until it is granted again, the cache serves only cached images for it";
            tracing::warn!(
                origin = record.origin,
                key_id = record.key_id,
                n_grants = record.n_grants,
                effect,
                "encryption key of a stored credential missing"
            );
        }
    }
}

async fn reencrypt(metadata: &MetaHandle, keys: &KeyRing, id: CredentialId, record: &CredentialRecord, login: &Login) {
    let Some(encrypted) = keys.reencrypt(id, login) else {
        return;
    };
    let command = Command::ResealCredential(ResealCredential {
        credential: id,
        expected_key_id: record.key_id.clone(),
        sealed: encrypted.bytes,
        key_id: encrypted.key_id,
    });
    match metadata.write(command).await.map(meta::Outcome::accepted) {
        Ok(Ok(_)) => tracing::info!(origin = record.origin, "credential encrypted with the active key"),
        Ok(Err(reason)) => tracing::debug!(%reason, "credential not re-encrypted, retrying"),
        Err(error) => tracing::debug!(error = one_line(&error), "credential not re-encrypted, retrying"),
    }
}
