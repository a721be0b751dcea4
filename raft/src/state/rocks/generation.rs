//! Generations of the state: each installed snapshot becomes a new database, and one rename makes it the current one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::database::Database;
use crate::disk::check_request::CheckRequest;
use crate::disk::sync_dir;

const CURRENT: &str = "CURRENT";
const CURRENT_UNFINISHED: &str = "CURRENT.tmp";
const FIRST: u64 = 1;

/// One database of the state. Once retired, it is deleted with its last reader.
pub(super) struct Generation {
    // An Option, so that the database can close before its directory is deleted.
    db: Option<Database>,
    number: u64,
    path: PathBuf,
    retired: AtomicBool,
}

impl Generation {
    fn open(number: u64, path: PathBuf) -> io::Result<Self> {
        Ok(Self::new(Database::open(&path)?, number, path))
    }

    fn new(db: Database, number: u64, path: PathBuf) -> Self {
        Generation {
            db: Some(db),
            number,
            path,
            retired: AtomicBool::new(false),
        }
    }

    pub(super) fn db(&self) -> &Database {
        self.db.as_ref().expect("only Drop takes it")
    }

    pub(super) fn applied(&self) -> io::Result<Option<Bytes>> {
        self.db().applied_record()
    }

    /// Makes the next start read the whole state.
    pub(super) fn request_check(&self) {
        self.check_request().set();
    }

    /// Reads the whole state, if that was requested or `is_needed`.
    pub(super) fn check(&self, is_needed: bool) -> io::Result<()> {
        let is_verified = self.check_request().run("state", || self.db().verify())?;
        if is_needed && !is_verified {
            self.db().verify()?;
        }
        Ok(())
    }

    fn check_request(&self) -> CheckRequest {
        CheckRequest::of(self.path.parent().expect("a generation is in a directory"))
    }

    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Relaxed);
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        drop(self.db.take());
        if self.retired.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "old state not deleted, retrying at next start");
        }
    }
}

/// The directory that holds the generations.
pub(super) struct Generations {
    root: PathBuf,
}

impl Generations {
    /// Opens the current generation, or an empty first one, and removes the others.
    pub(super) fn open(root: PathBuf) -> io::Result<(Self, Generation)> {
        fs::create_dir_all(&root)?;
        let generations = Generations { root };
        let number = match generations.read_current()? {
            Some(number) => number,
            None => {
                generations.write_current(FIRST)?;
                FIRST
            }
        };
        generations.remove_others(number)?;
        let generation = Generation::open(number, generations.path(number))?;
        Ok((generations, generation))
    }

    /// Opens the current generation below `root` without changing anything.
    pub(super) fn open_read_only(root: PathBuf) -> io::Result<Generation> {
        let generations = Generations { root };
        let number = generations.read_current()?.ok_or_else(|| {
            let message = format!(
                "{} does not name a generation",
                generations.root.join(CURRENT).display()
            );
            io::Error::new(io::ErrorKind::NotFound, message)
        })?;
        let path = generations.path(number);
        Ok(Generation::new(Database::open_read_only(&path)?, number, path))
    }

    /// Creates a generation from the files of a snapshot, and checks that it opens and has the applied record
    /// `applied`. It is not the current one yet.
    pub(super) fn prepare<'a>(
        &self,
        snapshot: &Path,
        files: impl Iterator<Item = &'a str>,
        applied: &[u8],
    ) -> io::Result<Generation> {
        let number = self.read_current()?.unwrap_or(0) + 1;
        let path = self.path(number);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        fs::create_dir(&path)?;
        for name in files {
            clone_file(&snapshot.join(name), &path.join(name))?;
        }
        sync_dir(&path)?;
        let generation = Generation::open(number, path)?;
        if generation.applied()?.as_deref() != Some(applied) {
            generation.retire();
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the state in the snapshot does not match its manifest",
            ));
        }
        Ok(generation)
    }

    /// Makes `generation` the current one.
    pub(super) fn switch_to(&self, generation: Generation) -> io::Result<Generation> {
        self.write_current(generation.number)?;
        Ok(generation)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.root.join(number.to_string())
    }

    fn read_current(&self) -> io::Result<Option<u64>> {
        match fs::read_to_string(self.root.join(CURRENT)) {
            Ok(text) => text
                .trim()
                .parse()
                .map(Some)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn write_current(&self, number: u64) -> io::Result<()> {
        let unfinished = self.root.join(CURRENT_UNFINISHED);
        let mut file = File::create(&unfinished)?;
        writeln!(file, "{number}")?;
        file.sync_all()?;
        fs::rename(&unfinished, self.root.join(CURRENT))?;
        sync_dir(&self.root)
    }

    fn remove_others(&self, number: u64) -> io::Result<()> {
        for entry in fs::read_dir(&self.root)? {
            let path = entry?.path();
            if path.is_dir() && path != self.path(number) {
                fs::remove_dir_all(&path)?;
            }
        }
        Ok(())
    }
}

/// Links a table, since tables never change, and copies every other file, since RocksDB may write to it.
fn clone_file(from: &Path, to: &Path) -> io::Result<()> {
    if from.extension().is_some_and(|extension| extension == "sst") {
        return fs::hard_link(from, to);
    }
    fs::copy(from, to)?;
    File::open(to)?.sync_all()
}

#[cfg(test)]
mod tests {
    use rocksdb::checkpoint::Checkpoint;

    use super::*;

    fn apply(generation: &Generation, record: &str) {
        let (column, key) = generation.db().applied().unwrap();
        generation.db().put_cf(&column, key, record).unwrap();
    }

    /// Returns the applied record that a restart reads, and checks that only one generation is left.
    fn applied_after_restart(root: &Path) -> Bytes {
        let (_, generation) = Generations::open(root.to_owned()).unwrap();
        let directories = fs::read_dir(root).unwrap().filter(|entry| {
            let entry = entry.as_ref().unwrap();
            entry.path().is_dir()
        });
        assert_eq!(directories.count(), 1);
        generation.applied().unwrap().unwrap()
    }

    #[test]
    fn an_interrupted_install_leaves_the_old_state_or_the_new_one() {
        let temp = tempfile::tempdir().unwrap();
        let (_, sender) = Generations::open(temp.path().join("sender")).unwrap();
        apply(&sender, "new");
        let snapshot = temp.path().join("snapshot");
        let checkpoint = Checkpoint::new(&**sender.db()).unwrap();
        checkpoint.create_checkpoint(&snapshot).unwrap();
        let files: Vec<String> = fs::read_dir(&snapshot)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        let root = temp.path().join("state");
        let (generations, old) = Generations::open(root.clone()).unwrap();
        apply(&old, "old");
        drop(old);
        let prepare = || {
            let files = files.iter().map(String::as_str);
            generations.prepare(&snapshot, files, b"new").unwrap()
        };

        fs::create_dir(generations.path(2)).unwrap();
        clone_file(&snapshot.join(&files[0]), &generations.path(2).join(&files[0])).unwrap();
        assert_eq!(applied_after_restart(&root), "old", "with half of the files copied");

        drop(prepare());
        assert_eq!(applied_after_restart(&root), "old", "before the switch");

        drop(prepare());
        fs::write(root.join(CURRENT_UNFINISHED), "2").unwrap();
        assert_eq!(applied_after_restart(&root), "old", "during the switch");

        drop(generations.switch_to(prepare()).unwrap());
        assert!(generations.path(1).exists());
        assert_eq!(applied_after_restart(&root), "new", "before the old one is deleted");
    }
}
