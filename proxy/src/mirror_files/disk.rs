//! Reads the runtime's configuration directories, and edits their files atomically. All functions block, and every error
//! names its file.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::block::{Edit, Found};
use super::containerd::{self, Directory, HostDirectory};
use super::crio::{self, DropIns};

/// Maximum size of a file that is read every second. Real ones have a few hundred bytes.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// The start of the name of a file that is being written. No runtime reads it.
const UNFINISHED: &str = ".kuik-unfinished-";

/// Reads a directory of containerd's `config_path`.
pub(super) fn read_hosts(path: &Path) -> io::Result<Directory> {
    let mut directory = Directory {
        path: path.to_owned(),
        n_missing: n_missing(path),
        ..Directory::default()
    };
    for name in names_in(path)? {
        let path = path.join(&name);
        let (file, mut others) = match path.is_symlink() {
            true => (Found::Untouchable("is behind a symbolic link"), Vec::new()),
            false if path.is_dir() => match names_in(&path) {
                Ok(others) => (read(&path.join(containerd::FILE)), others),
                Err(_) => (Found::Untouchable("is unreadable"), Vec::new()),
            },
            false => continue,
        };
        others.retain(|name| name != containerd::FILE);
        directory.hosts.insert(name, HostDirectory { file, others });
    }
    Ok(directory)
}

/// Reads the directory of CRI-O's drop-ins, and the main file beside it.
pub(super) fn read_drop_ins(path: &Path) -> io::Result<DropIns> {
    let names = names_in(path)?
        .into_iter()
        .filter(|name| name.ends_with(".conf") && name != crio::FILE);
    let main = Some(path.with_extension("")).filter(|main| main.symlink_metadata().is_ok());
    let with_text = |path: PathBuf| {
        let is_small = path.metadata().is_ok_and(|metadata| metadata.len() <= FILE_BYTES_MAX);
        let text = is_small.then(|| fs::read_to_string(&path).ok()).flatten();
        (path, text)
    };
    Ok(DropIns {
        path: path.to_owned(),
        own: read(&path.join(crio::FILE)),
        others: names.map(|name| path.join(name)).chain(main).map(with_text).collect(),
    })
}

fn apply(edit: &Edit) -> io::Result<()> {
    match edit {
        Edit::Write(path, text) => {
            let n_created = path.parent().map_or(0, n_missing);
            let created = path.parent().map_or(Ok(()), fs::create_dir_all);
            created.and_then(|()| replace(path, text)).map_err(|error| {
                remove_parents(path, n_created);
                named("write", path, &error)
            })
        }
        Edit::Remove(path, n_directories) => {
            fs::remove_file(path).map_err(|error| named("remove", path, &error))?;
            remove_parents(path, *n_directories);
            Ok(())
        }
    }
}

/// Applies all edits, and returns the first error. One file that cannot be changed must not hold up the remaining files.
pub(super) fn apply_all(edits: &[Edit]) -> io::Result<()> {
    let results: Vec<io::Result<()>> = edits.iter().map(apply).collect();
    results.into_iter().collect()
}

/// Removes the files that a killed process was writing in a directory or in its subdirectories. No other process may be
/// writing there.
pub(super) fn remove_unfinished(directory: &Path) {
    let list = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let is_directory = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    let below = list(directory)
        .filter(is_directory)
        .flat_map(|entry| list(&entry.path()));
    for entry in list(directory).chain(below) {
        if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
            fs::remove_file(entry.path()).ok();
        }
    }
}

/// Removes the directories that kuik created for a file, and stops at the first that is not empty.
fn remove_parents(file: &Path, n_directories: usize) {
    let _in_use = file
        .ancestors()
        .skip(1)
        .take(n_directories)
        .try_for_each(fs::remove_dir);
}

/// Replaces a file atomically, and keeps its owner and mode. Neither a concurrent read nor a power cut can expose a
/// partly written file, unless the file has to be [overwritten](overwrite).
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    // The name contains the time and not the process id, because processes in two containers can have the same id.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let unfinished = path.with_file_name(format!("{UNFINISHED}{}", now.as_nanos()));
    let mut file = File::create_new(&unfinished)?;
    let mut write = || {
        file.write_all(text.as_bytes())?;
        let before = fs::metadata(path).ok();
        file.set_permissions(
            before
                .as_ref()
                .map_or(Permissions::from_mode(0o644), fs::Metadata::permissions),
        )?;
        if before.is_some_and(|before| fchown(&file, Some(before.uid()), Some(before.gid())).is_err()) {
            return overwrite(path, text).and_then(|()| fs::remove_file(&unfinished));
        }
        file.sync_all()?;
        fs::rename(&unfinished, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&unfinished)))
}

/// Changes a file in place. That is needed if this process may not give a new file the owner and group of the old one,
/// as on MicroK8s. The new text is padded with line breaks to cover all of the old text in one write, so the file is
/// valid even before it is truncated.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    let mut padded = text.as_bytes().to_vec();
    padded.resize(text.len().max(file.metadata()?.len() as usize), b'\n');
    file.write_all(&padded)?;
    file.sync_all()?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

fn read(path: &Path) -> Found {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Found::Missing(path.parent().map_or(0, n_missing)),
        Ok(metadata) if !metadata.is_file() => Found::Untouchable("is not a regular file"),
        Ok(metadata) if metadata.len() > FILE_BYTES_MAX => Found::Untouchable("is too large"),
        _ => fs::read_to_string(path).map_or(Found::Untouchable("is unreadable, or not UTF-8"), Found::Text),
    }
}

/// Returns the names in a directory, in order; none if it does not exist.
fn names_in(path: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| named("read", path, &error))?,
    };
    let names = entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| !name.starts_with(UNFINISHED)).collect();
    names.sort();
    Ok(names)
}

fn n_missing(directory: &Path) -> usize {
    directory
        .ancestors()
        .take_while(|path| path.symlink_metadata().is_err())
        .count()
}

fn named(action: &str, path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwritten_file_has_exactly_the_new_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["short", "a longer text", "short"] {
            overwrite(file.path(), text).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn file_of_another_group_is_replaced_without_capabilities() {
        // The test runs itself again, with the privileges of the container.
        const FILE: &str = "KUIK_TEST_FILE";
        if let Some(path) = std::env::var_os(FILE) {
            return replace(Path::new(&path), "new").unwrap();
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        fchown(&file, None, Some(1234)).unwrap();
        let status = std::process::Command::new("setpriv")
            .args(["--bounding-set=-all", "--inh-caps=-all", "--clear-groups"])
            .arg(std::env::current_exe().unwrap())
            .args(["--ignored", "file_of_another_group"])
            .env(FILE, file.path())
            .status();
        assert!(status.unwrap().success());
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(fs::metadata(&file).unwrap().gid(), 1234);
    }
}
