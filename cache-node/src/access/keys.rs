//! The keys that encrypt credentials, from a directory that may change at any time. Each key is a file of its own with
//! the base64 of 32 bytes. The file `active` has the name of the key in use.
//!
//! If a file is unreadable, its old key stays in use and the other keys still work, so that a half-replaced Secret does
//! not lock stored credentials. No message shows the content of a file: somebody may have put a key where its name
//! belongs.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use daemon::reload::{self, Current, Reloader, Source};
use daemon::task::TaskSet;
use meta::{CredentialId, CredentialRecord};

use super::encryption::{EncryptionKey, KEY_BYTES, Login};

/// Maximum number of keys. A rotation needs two.
const KEYS_MAX: usize = 64;
/// The file with the name of the key that encrypts new credentials.
const ACTIVE: &str = "active";

/// The directory of the keys is unreadable.
#[derive(Debug, thiserror::Error)]
#[error("read key directory {}", path.display())]
struct DirectoryError {
    path: PathBuf,
    source: io::Error,
}

/// An encrypted credential.
pub(crate) struct EncryptedCredential {
    pub id: CredentialId,
    /// The name of the key that decrypts it.
    pub key_id: String,
    pub bytes: Vec<u8>,
}

/// The keys in one directory.
pub(crate) struct KeyRing {
    /// `None` if no directory is configured. There are no keys then.
    keys: Option<Current<Keys>>,
}

struct KeyDirectory(PathBuf);

/// The content of each file, or the problem with it.
#[derive(PartialEq)]
struct KeyFiles {
    active: Result<String, String>,
    keys: BTreeMap<String, Result<[u8; KEY_BYTES], String>>,
}

struct Keys {
    active: Option<String>,
    keys: BTreeMap<String, Arc<EncryptionKey>>,
}

impl KeyRing {
    /// Reads the keys in `dir`, and reloads them until `tasks` stop.
    pub(crate) fn start(dir: Option<PathBuf>, tasks: &TaskSet) -> Self {
        let keys = dir.map(|dir| Reloader::new(KeyDirectory(dir)).start(None, tasks));
        Self { keys }
    }

    /// Returns the name of the key that encrypts new credentials.
    pub(crate) fn active(&self) -> Option<String> {
        self.keys()?.active.clone()
    }

    /// Encrypts a login with the active key. Returns `None` if there is no active key.
    pub(crate) fn encrypt(&self, login: &Login) -> Option<EncryptedCredential> {
        self.encrypt_as(None, login)
    }

    /// Encrypts a stored login with the active key, and keeps its id.
    pub(crate) fn reencrypt(&self, id: CredentialId, login: &Login) -> Option<EncryptedCredential> {
        self.encrypt_as(Some(id), login)
    }

    fn encrypt_as(&self, id: Option<CredentialId>, login: &Login) -> Option<EncryptedCredential> {
        let keys = self.keys()?;
        let key_id = keys.active.clone()?;
        let key = keys.keys.get(&key_id)?;
        let id = id.unwrap_or_else(|| key.credential_id(login));
        let bytes = key.encrypt(id, login)?;
        Some(EncryptedCredential { id, key_id, bytes })
    }

    /// Decrypts a credential. Returns `None` if its key is missing or the bytes are corrupt.
    pub(crate) fn decrypt(&self, id: CredentialId, key_id: &str, sealed: &[u8]) -> Option<Login> {
        self.keys()?.keys.get(key_id)?.decrypt(id, sealed)
    }

    /// Whether a stored credential can be decrypted.
    pub(crate) fn can_decrypt(&self, id: CredentialId, stored: &CredentialRecord) -> bool {
        self.decrypt(id, &stored.key_id, &stored.sealed).is_some()
    }

    /// Whether a stored credential is this login. Its id alone cannot tell: the key that derived the id may be gone.
    pub(crate) fn is_login(&self, id: CredentialId, stored: &CredentialRecord, login: &Login) -> bool {
        let Some(key) = self.keys().and_then(|keys| keys.keys.get(&stored.key_id).cloned()) else {
            return false;
        };
        // The time that a comparison of keyed hashes takes says nothing about the password.
        let own = key.decrypt(id, &stored.sealed).map(|own| key.credential_id(&own));
        own == Some(key.credential_id(login))
    }

    fn keys(&self) -> Option<Arc<Keys>> {
        self.keys.as_ref()?.borrow().clone()
    }
}

impl Source for KeyDirectory {
    const NAME: &'static str = "encryption keys for credentials";
    /// Short, because another cache node may already be encrypting with a new key.
    const PERIOD: Duration = Duration::from_millis(500);

    type Content = KeyFiles;
    type Value = Keys;
    type Error = DirectoryError;

    fn read(&self) -> Result<KeyFiles, DirectoryError> {
        let failed = |source| DirectoryError {
            path: self.0.clone(),
            source,
        };
        let mut keys = BTreeMap::new();
        for entry in std::fs::read_dir(&self.0).map_err(failed)?.take(KEYS_MAX) {
            let path = entry.map_err(failed)?.path();
            let id = path.file_name().and_then(|name| name.to_str());
            // A mounted Secret has additional links and directories, whose names begin with a dot.
            if let Some(id) = id.filter(|id| *id != ACTIVE && !id.starts_with('.')) {
                keys.insert(id.to_owned(), read_key(&path));
            }
        }
        let active = read_text(&self.0.join(ACTIVE));
        Ok(KeyFiles { active, keys })
    }

    fn parse(&self, files: &KeyFiles, old: Option<&Keys>) -> Result<Keys, DirectoryError> {
        let warn = |error: &String| tracing::warn!(error, "encryption key for credentials unreadable");
        let mut keys = BTreeMap::new();
        for (id, bytes) in &files.keys {
            let key = bytes.as_ref().inspect_err(|error| warn(error)).ok();
            let key = key.and_then(EncryptionKey::new).map(Arc::new);
            let key = key.or_else(|| old?.keys.get(id).cloned());
            keys.extend(key.map(|key| (id.clone(), key)));
        }
        let active = files.active.clone().and_then(|id| {
            let path = self.0.join(ACTIVE);
            let id = keys.contains_key(&id).then_some(id);
            id.ok_or_else(|| format!("{} does not name a valid key file in its directory", path.display()))
        });
        let old_active = || old?.active.clone().filter(|id| keys.contains_key(id));
        let active = active.inspect_err(warn).ok().or_else(old_active);
        Ok(Keys { active, keys })
    }
}

fn read_key(path: &Path) -> Result<[u8; KEY_BYTES], String> {
    let bytes = STANDARD.decode(read_text(path)?).ok();
    let key = bytes.and_then(|bytes| bytes.try_into().ok());
    key.ok_or_else(|| format!("key file {} is not the base64 of 32 bytes", path.display()))
}

fn read_text(path: &Path) -> Result<String, String> {
    let bytes = reload::read(path).map_err(|error| format!("read key file {}: {error}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use testkit::Log;
    use tokio_util::sync::CancellationToken;

    use super::*;

    fn key_ring(dir: Option<&Path>) -> KeyRing {
        let tasks = TaskSet::new(CancellationToken::new(), |_| {});
        KeyRing::start(dir.map(Path::to_owned), &tasks)
    }

    async fn wait_for_reload() {
        tokio::time::sleep(KeyDirectory::PERIOD + Duration::from_millis(10)).await;
    }

    fn write_key(dir: &Path, id: &str, byte: u8) {
        std::fs::write(dir.join(id), STANDARD.encode([byte; KEY_BYTES])).unwrap();
    }

    fn login() -> Login {
        Login {
            username: "u".into(),
            password: "p".into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn active_key_encrypts_and_every_key_decrypts() {
        let dir = tempfile::tempdir().unwrap();
        write_key(dir.path(), "k1", 1);
        std::fs::write(dir.path().join(ACTIVE), "k1\n").unwrap();
        std::fs::create_dir(dir.path().join("..data")).unwrap();
        let ring = key_ring(Some(dir.path()));
        let first = ring.encrypt(&login()).unwrap();
        assert_eq!(first.key_id, "k1");

        write_key(dir.path(), "k2", 2);
        std::fs::write(dir.path().join(ACTIVE), "k2").unwrap();
        wait_for_reload().await;
        let second = ring.encrypt(&login()).unwrap();
        assert_eq!(second.key_id, "k2");
        for sealed in [first, second] {
            assert_eq!(ring.decrypt(sealed.id, &sealed.key_id, &sealed.bytes), Some(login()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unreadable_files_leave_the_old_keys_in_use() {
        let dir = tempfile::tempdir().unwrap();
        write_key(dir.path(), "k1", 1);
        std::fs::write(dir.path().join(ACTIVE), "k1").unwrap();
        let ring = key_ring(Some(dir.path()));
        let sealed = ring.encrypt(&login()).unwrap();
        std::fs::write(dir.path().join(ACTIVE), "nothing").unwrap();
        wait_for_reload().await;
        assert_eq!(ring.active().as_deref(), Some("k1"));
        std::fs::write(dir.path().join("k1"), "short").unwrap();
        wait_for_reload().await;
        assert_eq!(ring.decrypt(sealed.id, "k1", &sealed.bytes), Some(login()));
    }

    #[tokio::test(start_paused = true)]
    async fn invalid_key_is_skipped_and_never_logged() {
        let dir = tempfile::tempdir().unwrap();
        write_key(dir.path(), "k1", 1);
        std::fs::write(dir.path().join("k2"), "c2VjcmV0").unwrap();
        std::fs::write(dir.path().join(ACTIVE), "k1").unwrap();
        let ring = key_ring(Some(dir.path()));
        let sealed = ring.encrypt(&login()).unwrap();

        // Someone writes the key itself into `active` instead of its name, and the node restarts.
        std::fs::write(dir.path().join(ACTIVE), "c2VjcmV0").unwrap();
        let log = Log::start();
        let ring = key_ring(Some(dir.path()));
        assert!(ring.encrypt(&login()).is_none());
        assert_eq!(ring.decrypt(sealed.id, "k1", &sealed.bytes), Some(login()));
        let text = log.text();
        assert!(
            text.matches("unreadable").count() == 2 && !text.contains("c2VjcmV0"),
            "{text}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn key_that_is_added_later_is_used() {
        assert!(key_ring(None).encrypt(&login()).is_none());
        let dir = tempfile::tempdir().unwrap();
        let ring = key_ring(Some(dir.path()));
        assert!(ring.encrypt(&login()).is_none());
        write_key(dir.path(), "k1", 1);
        std::fs::write(dir.path().join(ACTIVE), "k1").unwrap();
        wait_for_reload().await;
        assert!(ring.encrypt(&login()).is_some());
    }
}
