//! `kuik load`: adds the images of an archive to the cache.

mod names;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::{ImagePattern, ImageReference};
use proto::units::size;
use tokio::task::block_in_place;
use transfer::{Archive, Cache, Image, LoadOptions, Loaded, PlatformChoice, Progress};

use crate::args::ClusterArguments;
use crate::output::console::{self, Console};
use crate::output::transfer::{Failures, describe, with_bar};
use crate::target::query::{self, RunningCluster};
use crate::target::tunnels;
use names::Naming;

/// The exit code of a dry run if anything is absent.
const EXIT_ABSENT: u8 = 3;
/// If the cluster fails this many images in a row, the rest would only repeat the wait.
const OUTAGES_MAX: usize = 3;

#[derive(Debug, Args)]
pub(crate) struct LoadArguments {
    /// Tar files, which may be compressed with gzip, zstd, xz or bzip2; directories; or - for standard input. Archives
    /// inside them are loaded too
    #[arg(value_name = "ARCHIVE", required = true)]
    archives: Vec<PathBuf>,
    /// Load the archive's only image under this name. OLD=NEW renames one of several images, where OLD is a name, the
    /// start of a name such as localhost, or the start of a digest (repeatable)
    #[arg(long, value_name = "IMAGE", value_parser = Naming::parse)]
    name: Vec<Naming>,
    /// Load only this platform of a multi-platform image, such as linux/amd64 (repeatable) [default: all in the archive]
    #[arg(long, value_name = "PLATFORM", value_delimiter = ',')]
    platform: Vec<PlatformChoice>,
    /// Only list what the cache lacks, and exit with 3 if it lacks anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    policy: Policy,
    #[command(flatten)]
    cluster: ClusterArguments,
}

/// The options that `rescue` shares.
#[derive(Debug, Args)]
pub(super) struct Policy {
    /// Let all namespaces use these repositories, such as 'docker.io/*', unless they are private already (repeatable)
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = parse_repositories)]
    public: Vec<ImagePattern>,
    /// If the cache already has another image under a tag, move the tag to the image of the archive
    #[arg(long)]
    replace: bool,
    /// Load and pin only the images that the cache cannot serve; a tag that already has another image is left alone
    #[arg(long)]
    missing: bool,
    /// Do not pin the images. Like pulled images, they then expire when they are unused and their registries have them
    #[arg(long)]
    no_pin: bool,
}

/// One run over an archive.
pub(super) struct Loading<'a> {
    pub(super) cache: &'a Cache,
    pub(super) archive: Archive,
    pub(super) policy: &'a Policy,
    pub(super) is_dry_run: bool,
    pub(super) failures: Failures,
}

pub(crate) async fn run(arguments: LoadArguments) -> Result<Ended, Failure> {
    let running = RunningCluster::find(&arguments.cluster)
        .await
        .map_err(Failure::failed)?;
    let loading = Loading {
        cache: &tunnels::cache(&running, &arguments.cluster).await?,
        archive: open(&Vec::from_iter(arguments.archives.iter().map(PathBuf::as_path)))?,
        policy: &arguments.policy,
        is_dry_run: arguments.dry_run,
        failures: Failures::default(),
    };
    loading.run(&arguments.name, &arguments.platform).await
}

fn parse_repositories(text: &str) -> Result<ImagePattern, String> {
    if text.rsplit('/').next().is_some_and(|last| last.contains([':', '@'])) {
        return Err(
            "a repository is public with all its tags: write it like registry.corp/app or 'registry.corp/*'".to_owned(),
        );
    }
    text.parse().map_err(|error: oci::PatternError| error.to_string())
}

pub(super) fn open(paths: &[&Path]) -> Result<Archive, Failure> {
    let is_input = paths.contains(&Path::new("-"));
    if is_input && paths.len() > 1 {
        return Err(Failure::bad_start(
            "load standard input (-) and files with separate commands",
        ));
    }
    if is_input && io::stdin().is_terminal() {
        return Err(Failure::bad_start(
            "pipe an archive into this command, or name its file",
        ));
    }
    let name = match paths {
        _ if is_input => "standard input".into(),
        [path] => path.to_string_lossy(),
        _ => "the archives".into(),
    };
    let console = Console::new();
    console.awaiting(&format!("reading {name}"));
    let archive = block_in_place(|| {
        if is_input {
            Archive::read(io::stdin().lock())
        } else {
            Archive::open_all(paths)
        }
    });
    console.clear_spinner();
    archive.map_err(|error| Failure::failed(format!("cannot load {name}: {error}")))
}

impl Loading<'_> {
    pub(super) async fn run(mut self, namings: &[Naming], platforms: &[PlatformChoice]) -> Result<Ended, Failure> {
        let console = Console::new();
        let images = self.read_manifests(&console, namings, platforms).await?;
        if self.policy.replace {
            self.warn_of_lost_versions(&console, &images).await?;
        }
        let progress = Progress::of(&images);
        let was_absent = with_bar(
            &console,
            "loading",
            &progress,
            self.load_all(&console, &images, &progress),
        )
        .await?;
        if !self.is_dry_run {
            eprintln!("sent {}", size(progress.copied_and_left().0));
        }
        self.failures.check("loaded")?;
        if self.is_dry_run && was_absent {
            return Err(Failure::ExitCode(EXIT_ABSENT));
        }
        Ok(query::done())
    }

    async fn read_manifests(
        &mut self,
        console: &Console,
        namings: &[Naming],
        platforms: &[PlatformChoice],
    ) -> Result<Vec<Image>, Failure> {
        let (all, mut images) = (self.archive.listed(), Vec::new());
        let named = names::assign(all, namings).map_err(Failure::bad_start)?;
        for warning in self.archive.warnings() {
            console.note(&format!("warning: {warning}"));
        }
        if all.iter().any(|listed| listed.has_new_digest) {
            console.note("note: this format lacks the original manifests, so the digests are new; tags work as usual");
        }
        for (listed, name) in named {
            match name {
                Ok(name) => match self.archive.image(listed, &name, platforms).await {
                    Ok(image) => images.push(image),
                    Err(error) => self.failures.add(console, name.canonical(), error),
                },
                Err((label, why)) => self.failures.add(console, label, why),
            }
        }
        if !self.archive.damage().is_empty() {
            self.failures.add(
                console,
                "the damaged part of the input",
                self.archive.damage().join("; "),
            );
        }
        Ok(images)
    }

    /// Names the earlier versions that moving the tags would delete for good. It asks only at a terminal, so that scripts
    /// keep working.
    async fn warn_of_lost_versions(&self, console: &Console, images: &[Image]) -> Result<(), Failure> {
        let mut loses_any = false;
        for image in images {
            let lost = match self
                .cache
                .versions_lost_by(&self.archive, image, self.options(&image.name))
                .await
            {
                // Every further image would wait as long.
                Err(error) if error.is_temporary() => return Err(Failure::failed(error)),
                // The load of the image reports a refusal.
                lost => lost.unwrap_or_default(),
            };
            for digest in lost {
                loses_any = true;
                console.note(&format!(
                    "warning: moving {} deletes an earlier version that its registry does not have; to keep it, first run \
                     kuik pin {}@{digest}",
                    image.name, image.name.repository
                ));
            }
        }
        if loses_any && !self.is_dry_run && io::stdin().is_terminal() && console::is_watched() {
            console.clear_spinner();
            console::confirm("Load anyway?")?;
        }
        Ok(())
    }

    /// Returns whether anything was absent. The images take turns, so that each plan knows the space that is left.
    async fn load_all(&mut self, console: &Console, images: &[Image], progress: &Progress) -> Result<bool, Failure> {
        let (mut was_absent, mut n_outages, mut warned) = (false, 0, BTreeSet::new());
        for image in images {
            if n_outages == OUTAGES_MAX {
                return Err(Failure::failed(
                    "stopped, since the cluster keeps failing: repeat the command to continue",
                ));
            }
            match self
                .cache
                .load(&self.archive, image, self.options(&image.name), progress)
                .await
            {
                Ok(loaded) => {
                    (was_absent, n_outages) = (was_absent || loaded.was_absent, 0);
                    console.result(&self.line(image, &loaded)).map_err(Failure::failed)?;
                    let new = loaded
                        .warnings
                        .into_iter()
                        .filter(|warning| warned.insert(warning.clone()));
                    new.for_each(|warning| console.note(&format!("warning: {warning}")));
                }
                Err(error) => {
                    n_outages += usize::from(error.is_temporary());
                    self.failures.add(console, &image.name, error);
                }
            }
        }
        Ok(was_absent)
    }

    fn options(&self, name: &ImageReference) -> LoadOptions {
        let tag = name
            .tag
            .clone()
            .unwrap_or_else(|| "latest".parse().expect("a valid tag"));
        LoadOptions {
            public: self
                .policy
                .public
                .iter()
                .any(|pattern| pattern.matches(&name.repository, &tag)),
            replace: self.policy.replace,
            only_missing: self.policy.missing,
            pin: !self.policy.no_pin,
            dry_run: self.is_dry_run,
        }
    }

    fn line(&self, image: &Image, loaded: &Loaded) -> String {
        let result = match (&loaded.kept_digest, loaded.was_absent, self.is_dry_run) {
            (Some(other), ..) => return format!("{} is left alone: it serves {other}", image.name),
            (None, true, true) => "is absent",
            (None, true, false) => "is loaded",
            (None, false, _) => "is cached already",
        };
        format!("{} {result}: {}", image.name, describe(image))
    }
}
