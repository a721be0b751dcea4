//! `kuik load`: adds the images of an archive to the cache.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use admin_commands::parse_name;
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::{ImagePattern, ImageReference};
use proto::units::size;
use reports::proxy_name::without_proxy;
use tokio::task::block_in_place;
use transfer::{Archive, Cache, Image, LoadOptions, Loaded, PlatformChoice, Progress};

use crate::args::ClusterArguments;
use crate::output::console::Console;
use crate::output::transfer::{Failures, describe, with_bar};
use crate::target::query::{self, RunningCluster};
use crate::target::tunnels;

/// The exit code of a dry run if anything is absent.
const EXIT_ABSENT: u8 = 3;
/// If the cluster fails this many images in a row, the rest would only repeat the wait.
const OUTAGES_MAX: usize = 3;

#[derive(Debug, Args)]
pub(crate) struct LoadArguments {
    /// A tar file with or without gzip, a directory, or - for standard input
    #[arg(value_name = "ARCHIVE")]
    archive: PathBuf,
    /// If the archive has one image, load it under this name, such as builds.internal/api:7
    #[arg(long, value_name = "IMAGE", value_parser = parse_name)]
    name: Option<ImageReference>,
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
        archive: open(&arguments.archive)?,
        policy: &arguments.policy,
        is_dry_run: arguments.dry_run,
        failures: Failures::default(),
    };
    loading.run(arguments.name.as_ref(), &arguments.platform).await
}

fn parse_repositories(text: &str) -> Result<ImagePattern, String> {
    if text.rsplit('/').next().is_some_and(|last| last.contains([':', '@'])) {
        return Err(
            "a repository is public with all its tags: write it like registry.corp/app or 'registry.corp/*'".to_owned(),
        );
    }
    text.parse().map_err(|error: oci::PatternError| error.to_string())
}

pub(super) fn open(path: &Path) -> Result<Archive, Failure> {
    let is_input = path == Path::new("-");
    if is_input && io::stdin().is_terminal() {
        return Err(Failure::bad_start(
            "pipe an archive into this command, or name its file",
        ));
    }
    let name = if is_input {
        "standard input".into()
    } else {
        path.to_string_lossy()
    };
    let console = Console::new();
    console.awaiting(&format!("reading {name}"));
    let archive = block_in_place(|| {
        if is_input {
            Archive::read(io::stdin().lock())
        } else {
            Archive::open(path)
        }
    });
    console.clear_spinner();
    archive.map_err(|error| Failure::failed(format!("cannot load {name}: {error}")))
}

impl Loading<'_> {
    pub(super) async fn run(
        mut self,
        name: Option<&ImageReference>,
        platforms: &[PlatformChoice],
    ) -> Result<Ended, Failure> {
        let console = Console::new();
        let images = self.read_manifests(&console, name, platforms).await?;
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
        name: Option<&ImageReference>,
        platforms: &[PlatformChoice],
    ) -> Result<Vec<Image>, Failure> {
        let (mut all, mut images) = (self.archive.listed(), Vec::new());
        if name.is_some() {
            if all
                .iter()
                .any(|other| other.digest.as_ref().ok() != all[0].digest.as_ref().ok())
            {
                return Err(Failure::bad_start(
                    "--name needs an archive with one image, and this one has several",
                ));
            }
            all = &all[..1];
        }
        if all.iter().any(|listed| listed.has_new_digest) {
            console.note("note: this format lacks the original manifests, so the digests are new; tags work as usual");
        }
        for (number, listed) in (1..).zip(all) {
            let Some(name) = name.or(listed.name.as_ref()) else {
                let why = "the archive has no full name for it: add --name IMAGE";
                self.failures.add(console, format_args!("image {number}"), why);
                continue;
            };
            // A name with both serves pods that use either.
            let digest = if name.tag.is_some() && name.digest.as_ref() == listed.digest.as_ref().ok() {
                None
            } else {
                name.digest.clone()
            };
            let name = without_proxy(ImageReference { digest, ..name.clone() }, &[]);
            match self.archive.image(listed, &name, platforms).await {
                Ok(image) => images.push(image),
                Err(error) => self.failures.add(console, name.canonical(), error),
            }
        }
        Ok(images)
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
