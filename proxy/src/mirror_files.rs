//! `kuik-proxy mirror`: keeps kuik's entries in the container runtime's files while the proxy beside it is healthy.
//!
//! It runs as root in a container of its own, without capabilities, listeners or certificates. During an upgrade, two
//! of these processes share the files. Each holds a shared lock on a directory while it wants the entries, and removes
//! them only if it then gets the exclusive lock. So the old process leaves the entries to a new one that has
//! written them, and an uninstall needs no hook.
//!
//! | module | job |
//! |---|---|
//! | [`containerd`], [`crio`] | decide the edits for the files as they are; pure |
//! | [`block`] | adds kuik's marked lines to a text and removes them; pure |
//! | [`disk`] | reads the directories, and edits files atomically |

mod block;
mod containerd;
mod crio;
mod disk;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use oci::SourceHost;
use proto::mirror::FilesReport;
use tokio::time::{MissedTickBehavior, interval};

use crate::{check, mirror_mode};
use block::Plan;

/// Interval between checks of the proxy, and of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The entries are removed after this many failed checks in a row. That gives a restarting proxy time to come back.
const FAILED_CHECKS_MAX: u32 = 3;

/// The arguments of `kuik-proxy mirror`.
#[derive(Clone, Debug, clap::Args)]
pub struct MirrorSettings {
    /// Check socket of the proxy, whose configuration has the section `mirror`
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// Port of the proxy
    #[arg(long, default_value_t = 7439)]
    port: u16,
    /// Directory at which the node's directories are mounted
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
    /// containerd's config_path: one directory, or several with colons between them
    #[arg(long, value_name = "PATH", default_value = "")]
    config_path: String,
    /// Registry whose existing directory of containerd gets the proxy as its first mirror; may be repeated
    #[arg(long, value_name = "HOST")]
    prepend: Vec<String>,
    /// Registry that CRI-O pulls through the proxy; may be repeated
    #[arg(long, value_name = "HOST")]
    crio_registry: Vec<SourceHost>,
}

/// Keeps the entries until `tasks` stop, and then removes them.
pub fn start(settings: MirrorSettings, tasks: &TaskSet) {
    let stop = tasks.stop_token();
    tasks.spawn_critical("mirror files", async move {
        let mut writer = Writer::new(settings);
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            tokio::task::block_in_place(|| writer.check());
        }
        if let Err(error) = tokio::task::block_in_place(|| writer.withdraw()) {
            tracing::warn!(%error, "entries not removed from the runtime's files");
        }
    });
}

struct Writer {
    settings: MirrorSettings,
    /// The directories on which it holds a shared lock.
    locks: Vec<File>,
    n_failed_checks: u32,
    reported: Option<FilesReport>,
}

impl Writer {
    fn new(settings: MirrorSettings) -> Self {
        Self {
            settings,
            locks: Vec::new(),
            n_failed_checks: 0,
            reported: None,
        }
    }

    /// Checks the proxy, and adds or removes the entries.
    fn check(&mut self) {
        let report = match check::query(&mirror_mode::socket_beside(&self.settings.socket)) {
            Ok(()) => {
                self.n_failed_checks = 0;
                self.write()
            }
            Err(_) if self.n_failed_checks + 1 < FAILED_CHECKS_MAX => return self.n_failed_checks += 1,
            Err(error) => self.withdraw().map(|()| not_written(one_line(&error))),
        };
        self.publish(report.unwrap_or_else(|error| not_written(error.to_string())));
    }

    fn write(&mut self) -> io::Result<FilesReport> {
        let settings = &self.settings;
        let directories = settings
            .containerd_directories()
            .into_iter()
            .map(|path| disk::read_hosts(&path));
        let mut plan = containerd::plan(&directories.collect::<io::Result<Vec<_>>>()?, settings);
        if let Some(path) = settings.crio_directory() {
            plan.extend(crio::plan(&disk::read_drop_ins(&path)?, settings));
        }
        let result = disk::apply_all(&plan.edits);
        // A directory may have been created again, so the locks are renewed.
        let directories = settings.directories().filter_map(|path| File::open(path).ok());
        self.locks = directories
            .filter(|directory| directory.try_lock_shared().is_ok())
            .collect();
        result.map(|()| plan.report)
    }

    /// Removes the entries from each directory on which no other process holds a lock. Each process releases its own
    /// locks first, so if two stop at the same time, one of them gets the exclusive lock.
    fn withdraw(&mut self) -> io::Result<()> {
        self.locks.clear();
        let withdraw_from = |path: PathBuf| {
            let Some(_lock) = File::open(&path).ok().filter(|directory| directory.try_lock().is_ok()) else {
                return Ok(());
            };
            disk::remove_unfinished(&path);
            let plan: Plan = if self.settings.crio_directory() == Some(path.clone()) {
                crio::plan_removal(&disk::read_drop_ins(&path)?)
            } else {
                containerd::plan_removal(&disk::read_hosts(&path)?)
            };
            disk::apply_all(&plan.edits)
        };
        let results: Vec<io::Result<()>> = self.settings.directories().map(withdraw_from).collect();
        results.into_iter().collect()
    }

    /// Writes the report to a file if it has changed. The proxy serves that file on its admin port.
    fn publish(&mut self, report: FilesReport) {
        if self.reported.as_ref() == Some(&report) {
            return;
        }
        match &report.problem {
            Some(problem) => tracing::warn!(problem, "the runtime pulls directly"),
            None => tracing::info!(skipped = ?report.skipped, "the runtime's files name the proxy"),
        }
        let text = serde_json::to_string(&report).expect("a report has only text");
        match disk::replace(&mirror_mode::files_report_beside(&self.settings.socket), &text) {
            Ok(()) => self.reported = Some(report),
            Err(error) => tracing::debug!(%error, "report not written"),
        }
    }
}

fn not_written(problem: String) -> FilesReport {
    FilesReport {
        problem: Some(problem),
        ..FilesReport::default()
    }
}

impl MirrorSettings {
    /// Returns the directories of `config_path`. containerd 2.2 and later may treat a whole list, colons included, as
    /// the name of one directory. So for a list, the directory of that name is returned as well, in the last place.
    fn containerd_directories(&self) -> Vec<PathBuf> {
        let listed = self.config_path.split(':').filter(|path| !path.is_empty());
        let literal = self.is_list().then_some(self.config_path.as_str());
        listed.chain(literal).map(|path| self.mounted(path)).collect()
    }

    fn is_list(&self) -> bool {
        self.config_path.contains(':')
    }

    fn crio_directory(&self) -> Option<PathBuf> {
        (!self.crio_registry.is_empty()).then(|| self.mounted(crio::DIRECTORY))
    }

    fn directories(&self) -> impl Iterator<Item = PathBuf> + use<> {
        self.containerd_directories().into_iter().chain(self.crio_directory())
    }

    fn mounted(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Returns the path that a mounted file has on the node.
    fn on_node(&self, path: &Path) -> String {
        format!("/{}", path.strip_prefix(&self.root).unwrap_or(path).display())
    }
}
