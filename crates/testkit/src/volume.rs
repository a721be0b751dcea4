//! Replaces files while programs read them.

use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, mem};

/// How files are replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacing {
    /// Overwrites each file separately, as an editor does.
    InPlace,
    /// Replaces all files at once, as Kubernetes does with a mounted ConfigMap or Secret: each file is a link into
    /// `..data`, which is a link to the directory of the current version.
    AsKubernetes,
}

/// A directory of files that are replaced together.
pub struct Volume {
    directory: PathBuf,
    replacing: Replacing,
    version: usize,
}

impl Volume {
    /// Creates an empty directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create(directory: &Path, replacing: Replacing) -> io::Result<Self> {
        fs::create_dir(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            replacing,
            version: 0,
        })
    }

    /// Returns the path at which programs read a file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Replaces the files by these ones, which must have the same names.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn replace(&mut self, files: &[(&str, String)]) -> io::Result<()> {
        if self.replacing == Replacing::InPlace {
            return files
                .iter()
                .try_for_each(|(name, text)| fs::write(self.path(name), text));
        }
        let next = self.version + 1;
        let version = |number: usize| format!("..version-{number}");
        fs::create_dir(self.path(&version(next)))?;
        for (name, text) in files {
            fs::write(self.path(&version(next)).join(name), text)?;
        }
        symlink(version(next), self.path("..data_tmp"))?;
        fs::rename(self.path("..data_tmp"), self.path("..data"))?;
        match mem::replace(&mut self.version, next) {
            0 => files
                .iter()
                .try_for_each(|(name, _)| symlink(Path::new("..data").join(name), self.path(name))),
            last => fs::remove_dir_all(self.path(&version(last))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_file_has_the_same_path_and_new_content() {
        let parent = std::env::temp_dir().join(format!("volume-{:x}", fastrand::u64(..)));
        fs::create_dir(&parent).unwrap();
        for replacing in [Replacing::InPlace, Replacing::AsKubernetes] {
            let mut volume = Volume::create(&parent.join(format!("{replacing:?}")), replacing).unwrap();
            for text in ["one", "two", "three"] {
                volume.replace(&[("a", text.to_owned()), ("b", String::new())]).unwrap();
                assert_eq!(fs::read_to_string(volume.path("a")).unwrap(), text, "{replacing:?}");
            }
        }
        fs::remove_dir_all(&parent).unwrap();
    }
}
