//! Finds every list of images in an input: in any folder, in archives that follow each other, and in archives inside
//! archives. Whatever may hold images is read, or is an error. Other files are named as skipped. All functions block.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::files::{Files, Section};
use super::spool::{Format, Spool};
use super::tar_index::{BLOCK_BYTES, ENTRIES_MAX, End, TarIndex};
use super::{Archive, DOCKER_INDEX, Folder, INDEX, INDEX_BYTES_MAX, MARKER, digest_of_file};
use crate::error::{Result, TransferError, fail};

/// How deeply archives may be nested. Each tar and each compression around an archive counts as one level.
const DEPTH_MAX: usize = 8;
/// A file with such a name should be a tar, so it is an error if it is none.
const TAR_ENDINGS: [&str; 8] = [
    ".tar", ".tgz", ".tar.gz", ".tzst", ".tar.zst", ".txz", ".tar.xz", ".tar.bz2",
];
/// A list of images has one of these keys.
const LIST_KEYS: [&str; 3] = [r#""manifests""#, r#""Layers""#, r#""layers""#];
/// Number of files that a message names.
const NAMED_MAX: usize = 5;

/// The search for images in one or more inputs.
#[derive(Default)]
pub(super) struct Search {
    archive: Archive,
    spool: Spool,
    /// The files that may be further archives, each with its position in `roots`.
    queue: VecDeque<(usize, Input)>,
    /// The names of the command's inputs.
    roots: Vec<String>,
    /// The position in `roots` of the input that is being searched.
    root: usize,
    /// The position in `roots` for each of the archive's tars and directories.
    root_of_files: Vec<usize>,
    n_entries: usize,
    /// The files that have no images.
    skipped: Vec<String>,
    /// The top-level names in the first tar or directory without a list.
    found_instead: Option<BTreeSet<String>>,
}

struct Input {
    /// The name in messages; empty for the only input of a command.
    name: String,
    section: Section,
    depth: usize,
    /// Whether it is an error if this is no tar.
    must_be_tar: bool,
}

impl Search {
    /// Adds a directory, a file or a pipe.
    pub(super) fn add_path(&mut self, path: &Path, name: &str) -> Result<()> {
        self.root = self.roots.len();
        self.roots.push(name.to_owned());
        let named = |error: std::io::Error| TransferError::new(error).at(name);
        let kind = path.metadata().map_err(named)?;
        if kind.is_dir() {
            self.add_files(Files::Directory(path.canonicalize().map_err(named)?), name, 0)
        } else if kind.is_file() {
            self.add_input(Input::required(
                name,
                Section::of_path(path).map_err(|error| error.at(name))?,
                0,
            ))
        } else {
            self.add_stream(File::open(path).map_err(named)?, name)
        }
    }

    pub(super) fn add_stream(&mut self, input: impl Read, name: &str) -> Result<()> {
        match self.copy(input, name, true)? {
            Some(tar) => self.add_tar(tar, name, 0),
            None => Ok(()),
        }
    }

    /// Reads the archives that the inputs contain.
    pub(super) fn finish(mut self) -> Result<Archive> {
        while let Some((root, input)) = self.queue.pop_front() {
            self.root = root;
            self.add_input(input)?;
        }
        if self.archive.listed.is_empty() {
            return fail(self.why_nothing_is_listed());
        }
        self.check_each_root_has_images()?;
        self.skipped.retain(|name| !has_attributes(name));
        if !self.skipped.is_empty() {
            let warning = format!(
                "these files are not loaded, because kuik finds no images in them: {}",
                some(&self.skipped)
            );
            self.archive.warnings.push(warning);
        }
        if let Some(path) = self.archive.unlisted_config()? {
            self.archive.warnings.push(format!(
                "{} belongs to an image that no index lists, so that image is not loaded; it is left from an earlier save, \
                 or from another archive that was unpacked into the same directory",
                path.escape_debug()
            ));
        }
        Ok(self.archive)
    }

    fn check_each_root_has_images(&self) -> Result<()> {
        let homes = self.archive.listed.iter().flat_map(|image| &image.homes);
        let with_images = BTreeSet::from_iter(homes.map(|position| self.root_of_files[*position]));
        match (0..self.roots.len()).find(|root| !with_images.contains(root)) {
            // Damage fails the command too, but lets it load the other images.
            Some(root) if self.archive.damage.is_empty() => {
                Err(TransferError::new("it lists no image: leave it out, or save it again").at(&self.roots[root]))
            }
            _ => Ok(()),
        }
    }

    fn why_nothing_is_listed(&self) -> String {
        let found = match (self.archive.damage.first(), &self.found_instead) {
            (Some(damage), _) => return damage.clone(),
            (None, Some(found)) if !found.is_empty() => found,
            (None, _) => return "it lists no image".to_owned(),
        };
        let is_root = found.contains(".dockerenv") || found.contains("etc") || found.contains("bin");
        let advice = if is_root { ", not docker export" } else { "" };
        format!(
            "it has no index.json or manifest.json, but {}: write it with kuik save or docker save{advice}",
            some(found)
        )
    }

    fn add_input(&mut self, input: Input) -> Result<()> {
        let Input {
            name,
            section,
            depth,
            must_be_tar,
        } = input;
        let first = section
            .clone()
            .next(BLOCK_BYTES)
            .map_err(|error| TransferError::new(error).at(&name))?;
        if Format::of(&first) == Format::Tar {
            return self.add_tar(section, &name, depth);
        }
        match self.copy(section, &name, must_be_tar)? {
            Some(tar) => self.add_tar(tar, &name, depth + 1),
            None => Ok(()),
        }
    }

    /// Returns a plain copy of a tar; `None` for a file that is skipped.
    fn copy(&mut self, input: impl Read, name: &str, must_be_tar: bool) -> Result<Option<Section>> {
        let why = match self.spool.copy(input).map_err(|error| error.at(name))? {
            Ok(copied) => {
                if copied.is_truncated {
                    let damage = TransferError::new("the compressed archive is truncated: copy it again");
                    self.note_damage(damage.at(name).to_string());
                }
                return Ok(Some(copied.tar));
            }
            Err(Format::Unsupported(way_out)) => way_out,
            Err(_) if !must_be_tar => {
                self.skipped.push(name.to_owned());
                return Ok(None);
            }
            Err(Format::Empty) => "it is empty",
            Err(_) => "it is no tar file",
        };
        Err(TransferError::new(why).at(name))
    }

    fn add_tar(&mut self, section: Section, name: &str, depth: usize) -> Result<()> {
        if depth > DEPTH_MAX {
            return Err(TransferError::new("its archives are nested too deeply: unpack it first").at(name));
        }
        let index = TarIndex::read(&section).map_err(|error| error.at(name))?;
        let position = self.archive.files.len();
        let named = |text: &str| TransferError::new(text).at(name).to_string();
        match &index.end {
            End::Whole => {}
            End::Followed(offset) => {
                // The name stays short, however many archives follow each other.
                let of = name.rsplit_once("the data that follows ").map_or(name, |(_, of)| of);
                let name = format!(
                    "the data that follows {}",
                    if of.is_empty() { "an archive" } else { of }
                );
                let rest = Input::required(&name, section.part(*offset..u64::MAX), depth);
                self.queue.push_back((self.root, rest));
            }
            End::Unmarked(last) => {
                let truncated = named(&format!("the archive is truncated at {last}: copy it again"));
                // Docker writes its list last, so a tar without a list has lost that too.
                if index
                    .paths()
                    .any(|path| path.ends_with(INDEX) || path.ends_with(DOCKER_INDEX))
                {
                    let warning = format!("the archive ends without an end mark after {last}, so it may be truncated");
                    self.archive.warnings.push(named(&warning));
                } else {
                    self.note_damage(truncated.clone());
                }
                self.archive.cuts.insert(position, truncated);
            }
            End::Damaged(damage) => {
                self.note_damage(named(damage));
                self.archive.cuts.insert(position, named(damage));
            }
        }
        self.n_entries += index.n_entries;
        self.add_files(Files::Tar(section, index), name, depth)
    }

    fn note_damage(&mut self, damage: String) {
        // The damage of a tar says more than that of its compression, which was noticed first.
        self.archive.damage.insert(0, damage);
    }

    fn add_files(&mut self, files: Files, name: &str, depth: usize) -> Result<()> {
        let paths = files.paths().map_err(|error| error.at(name))?;
        if matches!(files, Files::Directory(_)) {
            self.n_entries += paths.len();
        }
        if self.n_entries > ENTRIES_MAX {
            return fail(format!("it has more than {ENTRIES_MAX} entries"));
        }
        let position = self.archive.add_files(files, &paths);
        self.root_of_files.push(self.root);
        let (mut used, mut folders) = (BTreeSet::new(), BTreeSet::new());
        for (path, lists) in self.lists(position, &paths, name)? {
            let folder = Folder { position, path };
            let added = self.archive.add_folder(&folder, &lists, &mut used);
            added.map_err(|error| error.at(&within(name, &folder.path)))?;
            folders.insert(folder.path);
        }
        if folders.is_empty() {
            let top = |path: &String| path.split('/').next().unwrap_or_default().to_owned();
            self.found_instead
                .get_or_insert_with(|| paths.iter().map(top).collect());
        }
        for path in paths.iter().filter(|path| !used.contains(*path)) {
            let mut ancestors = std::iter::once(0).chain(path.match_indices('/').map(|(at, _)| at + 1));
            let folder = ancestors.rfind(|end| folders.contains(&path[..*end]));
            self.consider(position, path, folder.map(|end| &path[end..]), (name, depth))?;
        }
        Ok(())
    }

    /// Returns the lists of each folder that has any.
    fn lists(
        &self,
        position: usize,
        paths: &[String],
        name: &str,
    ) -> Result<BTreeMap<String, Vec<(&'static str, Section)>>> {
        let (files, mut lists) = (&self.archive.files[position], BTreeMap::<_, Vec<_>>::new());
        let markers = paths.iter().filter_map(|path| path.strip_suffix(MARKER));
        let layouts = BTreeSet::from_iter(markers.filter(|folder| folder.is_empty() || folder.ends_with('/')));
        let beside_blobs = paths.iter().filter_map(|path| Some(&path[..first_digest_at(path)?]));
        let beside_blobs = BTreeSet::from_iter(beside_blobs.map(|folder| folder.trim_end_matches("blobs/sha256/")));
        for path in paths {
            let (folder, file) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
            let Some(kind) = [INDEX, DOCKER_INDEX].into_iter().find(|kind| *kind == file) else {
                continue;
            };
            let named = |error: TransferError| error.at(&within(name, path));
            for section in files.open_all(path).map_err(named)? {
                self.archive
                    .count_manifest(section.size_bytes().min(INDEX_BYTES_MAX as u64) as usize)?;
                // Other programs have files of these names too.
                if layouts.contains(folder) || beside_blobs.contains(folder) || has_list_key(&section) {
                    lists.entry(folder.to_owned()).or_default().push((kind, section));
                }
            }
        }
        match layouts.into_iter().find(|folder| !lists.contains_key(*folder)) {
            Some(folder) if !self.archive.cuts.contains_key(&position) || self.archive.damage.is_empty() => {
                Err(TransferError::new("it is unfinished: repeat the command that wrote it").at(&within(name, folder)))
            }
            _ => Ok(lists),
        }
    }

    /// Queues a file that no list names, if it may be an archive. `inside` is its path below a folder with a list.
    fn consider(
        &mut self,
        position: usize,
        path: &str,
        inside: Option<&str>,
        (name, depth): (&str, usize),
    ) -> Result<()> {
        let (files, file) = (
            &self.archive.files[position],
            path.rsplit('/').next().unwrap_or_default(),
        );
        if file == MARKER || inside.is_some_and(is_content) {
            return Ok(());
        }
        let (name, must_be_tar) = (within(name, path), has_tar_ending(file) && !has_attributes(file));
        // A folder with a list is an archive itself, so a stray file in it is no reason to refuse it.
        let is_stray = inside.is_some() && !must_be_tar;
        let sections = match files.open_all(path) {
            Err(_) if is_stray => Vec::new(),
            opened => opened.map_err(|error| error.at(&name))?,
        };
        if sections.is_empty() && must_be_tar {
            return Err(TransferError::new("it is a link to a file that the archive lacks").at(&name));
        } else if sections.is_empty() || (is_stray && sections.iter().any(is_unsupported)) {
            self.skipped.push(name);
        } else if !files.is_link_in_tar(path) {
            // The target of a link is searched under its own name.
            let inputs = sections.into_iter().map(|section| Input {
                name: name.clone(),
                section,
                depth: depth + 1,
                must_be_tar,
            });
            self.queue.extend(inputs.map(|input| (self.root, input)));
        }
        Ok(())
    }
}

impl Input {
    fn required(name: &str, section: Section, depth: usize) -> Self {
        Self {
            name: name.to_owned(),
            section,
            depth,
            must_be_tar: true,
        }
    }
}

fn is_unsupported(section: &Section) -> bool {
    let first = section.clone().next(BLOCK_BYTES);
    first.is_ok_and(|first| matches!(Format::of(&first), Format::Unsupported(_)))
}

fn has_tar_ending(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    TAR_ENDINGS.iter().any(|ending| path.ends_with(ending))
}

/// Whether the name is that of a file in which macOS keeps the attributes of another file.
fn has_attributes(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|file| file.starts_with("._"))
}

/// Whether a file below a folder with a list belongs to the format of that list.
fn is_content(path: &str) -> bool {
    let is_own_tar = has_tar_ending(path) && !path.starts_with("blobs/") && !path.ends_with("layer.tar");
    [INDEX, DOCKER_INDEX, MARKER, "repositories", "version"].contains(&path)
        || (first_digest_at(path).is_some() && !is_own_tar)
}

/// Returns the offset of the first part of `path` that is named after a digest.
fn first_digest_at(path: &str) -> Option<usize> {
    let mut starts = std::iter::once(0).chain(path.match_indices('/').map(|(at, _)| at + 1));
    let is_digest = |start: &usize| {
        path[*start..]
            .split('/')
            .next()
            .is_some_and(|part| digest_of_file(part).is_some())
    };
    starts.find(is_digest).or_else(|| path.find("blobs/sha512/"))
}

fn has_list_key(section: &Section) -> bool {
    let bytes = section.clone().next(INDEX_BYTES_MAX as u64).unwrap_or_default();
    LIST_KEYS
        .iter()
        .any(|key| String::from_utf8_lossy(&bytes).contains(key))
}

/// Returns the name of a path in the input `name`.
fn within(name: &str, path: &str) -> String {
    match (name, path.trim_end_matches('/')) {
        ("", path) | (path, "") => path.to_owned(),
        (name, path) => format!("{}/{path}", name.trim_end_matches('/')),
    }
}

/// Names the first few.
fn some<'a>(names: impl IntoIterator<Item = &'a String, IntoIter: ExactSizeIterator>) -> String {
    let names = names.into_iter();
    let more = names.len().checked_sub(NAMED_MAX).filter(|n_more| *n_more > 0);
    let named = Vec::from_iter(names.take(NAMED_MAX).map(|name| name.escape_debug().to_string())).join(", ");
    more.map_or(named.clone(), |n_more| format!("{named} and {n_more} more"))
}
