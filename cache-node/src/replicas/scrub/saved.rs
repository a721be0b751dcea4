//! Saves the scrub's state in the data directory, so that even a node that restarts every day finishes its rounds.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::bad_copies::BadCopies;
use super::round::Round;

/// File name in the data directory.
const FILE: &str = "scrub.json";

/// The state that is saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) round: Round,
    #[serde(default)]
    pub(super) bad_copies: BadCopies,
}

impl State {
    pub(super) fn begin(now_ms: u64) -> Self {
        Self {
            round: Round::begin(now_ms),
            bad_copies: BadCopies::default(),
        }
    }
}

pub(super) struct SavedFile(PathBuf);

impl SavedFile {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join(FILE))
    }

    /// Returns the saved state. `None` if the file is missing or damaged: then a new round begins.
    pub(super) async fn read(&self) -> Option<State> {
        let text = tokio::fs::read(&self.0).await.ok()?;
        serde_json::from_slice(&text)
            .inspect_err(
                |error| tracing::warn!(%error, "saved position of the scrub unreadable, starting from the beginning"),
            )
            .ok()
    }

    /// Replaces the file atomically. Returns once the new file is synced, so that an error reveals a read-only or
    /// failing disk.
    pub(super) async fn replace(&self, state: &State) -> io::Result<()> {
        let text = serde_json::to_vec(state)?;
        let (file, unfinished) = (self.0.clone(), self.0.with_extension("tmp"));
        let replace = move || {
            let mut written = File::create(&unfinished)?;
            written.write_all(&text)?;
            written.sync_all()?;
            fs::rename(&unfinished, &file)
        };
        spawn_blocking(replace).await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob_store::BlobStat;
    use crate::blob_store::suite::{content, key_of};

    #[tokio::test]
    async fn state_survives_a_restart_and_a_damaged_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let file = SavedFile::new(dir.path());
        assert_eq!(file.read().await, None);
        let mut state = State::begin(17);
        let content = content(10);
        state.round.pass(BlobStat {
            key: key_of(&content, 1),
            size_bytes: 10,
        });
        state.bad_copies.add(3, 18);
        file.replace(&state).await.unwrap();
        assert_eq!(SavedFile::new(dir.path()).read().await, Some(state));
        for damaged in [
            "",
            "{\"round\":7}",
            "{\"round\":{\"began_at_ms\":1,\"checked\":2,\"after\":\"sha256:x\"}}",
        ] {
            fs::write(dir.path().join(FILE), damaged).unwrap();
            assert_eq!(file.read().await, None, "{damaged}");
        }
    }
}
