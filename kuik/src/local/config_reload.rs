//! Applies changes of the file of `kuik up --config` to the running cluster.
//!
//! Cache nodes and proxy reload the settings for source registries from their own configuration files, which are
//! generated from this file. Other changes need a restart, and a file with an error is ignored: a note on the console
//! says so once.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use upstream::RawUpstreamConfig;

use crate::local::config_files::Configurations;
use crate::local::data_dir::{DataDir, write_whole};
use crate::local::settings::{Settings, SettingsError, UpstreamRule};
use crate::output::console::Console;

/// How often the file is checked. The children apply their own files within 30 s.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks after which an empty file is reported.
const EMPTY_CHECKS: u32 = 10;

/// The file, and everything that is generated from its settings.
pub(crate) struct FollowedFile {
    pub(crate) file: PathBuf,
    /// The rules of `--upstream`, which override the file.
    pub(crate) rules: Vec<UpstreamRule>,
    pub(crate) demo: Option<UpstreamRule>,
    /// The settings that the cluster was started with.
    pub(crate) at_start: Settings,
    /// The settings that were last applied.
    pub(crate) current: Settings,
    pub(crate) configurations: Configurations,
    pub(crate) data: DataDir,
    pub(crate) writing: Writing,
}

/// Whether the children's files are up to date with `configurations`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Writing {
    #[default]
    Done,
    Pending,
    /// Writing failed, and a note was printed. Every check retries it.
    Failed,
}

/// Detects changes of a file. A change counts once the content is the same at two checks, so that a file is not read
/// while it is being written.
#[derive(Default)]
struct Changes {
    /// The content at the last check.
    last: Option<Content>,
    /// The content that was last reported as changed.
    reported: Option<Content>,
    /// Number of checks in a row at which the file was empty.
    n_empty: u32,
}

/// The content of a file, or why it cannot be read.
type Content = Result<Vec<u8>, io::ErrorKind>;

impl Changes {
    /// Whether the file has been empty for so long that this is probably intended. Returns true once.
    fn is_emptied(&mut self, now: &Content) -> bool {
        let is_empty = now.as_ref().is_ok_and(Vec::is_empty);
        self.n_empty = if is_empty { self.n_empty.saturating_add(1) } else { 0 };
        self.n_empty == EMPTY_CHECKS
    }

    fn has_changed(&mut self, now: Content) -> bool {
        let is_stable = self.last.as_ref() == Some(&now);
        let is_new = is_stable && self.reported.as_ref() != Some(&now);
        if is_new {
            self.reported = Some(now.clone());
        }
        self.last = Some(now);
        is_new
    }
}

impl FollowedFile {
    /// Follows the file until `tasks` stop.
    pub(crate) fn start(mut self, tasks: &TaskSet, console: &Console) {
        let (mut changes, console) = (Changes::default(), console.clone());
        daemon::reload::every(CHECK_INTERVAL, "settings", tasks, move || {
            self.check(&mut changes).iter().for_each(|note| console.note(note));
        });
    }

    /// Applies the file's settings if it has changed. Returns notes for the console.
    fn check(&mut self, changes: &mut Changes) -> Vec<String> {
        let content = daemon::small_file::read(&self.file).map_err(|error| error.kind());
        let mut notes = Vec::new();
        if changes.is_emptied(&content) {
            notes.push(format!("{} is empty; the old settings stay", self.file.display()));
        }
        // A shell truncates a file before the new content is written, which may take long.
        let is_truncated = content.as_ref().is_ok_and(Vec::is_empty);
        if !is_truncated && changes.has_changed(content.clone()) {
            let settings = Settings::load(Some(&self.file), &self.rules);
            if daemon::small_file::read(&self.file).map_err(|error| error.kind()) == content {
                notes.extend(self.apply(settings));
            } else {
                // The file is being written right now.
                changes.reported = None;
            }
        }
        notes.extend(self.write_pending());
        notes
    }

    fn apply(&mut self, settings: Result<Settings, SettingsError>) -> Vec<String> {
        let refused = self.data.refused_file();
        let mut settings = match settings {
            Ok(settings) => settings,
            Err(error) => {
                let note = format!("{}; the old settings stay", one_line(&error));
                // For `kuik status`, which shows it as a warning. The console shows it in any case.
                let _for_status = write_whole(&refused, &note);
                return vec![note];
            }
        };
        let was_refused = std::fs::remove_file(&refused).is_ok();
        self.demo.iter().for_each(|rule| settings.add_rule(rule));
        let file = self.file.display();
        let known = &self.current.warnings;
        let warnings = settings.warnings.iter().filter(|warning| !known.contains(warning));
        let mut notes: Vec<String> = warnings.map(|warning| format!("warning: {warning}")).collect();
        let upstream = self.with_timeouts_at_start(&settings);
        if upstream != self.with_timeouts_at_start(&self.current) {
            self.configurations.set_upstream(&upstream);
            self.writing = Writing::Pending;
        } else if was_refused {
            notes.push(format!("{file} matches the settings in use again"));
        }
        let sections = changed_until_restart(&self.at_start, &settings);
        if !sections.is_empty() {
            let sections = sections.join(", ");
            notes.push(format!("{file}: restart kuik up to apply the changes in {sections}"));
        }
        self.current = settings;
        notes
    }

    /// Returns the settings for source registries with the timeouts that the cluster was started with. All processes
    /// need the same timeouts, also after one of them restarts.
    fn with_timeouts_at_start(&self, settings: &Settings) -> RawUpstreamConfig {
        let started = &self.at_start.upstream;
        RawUpstreamConfig {
            connect_timeout_ms: started.connect_timeout_ms,
            header_timeout_ms: started.header_timeout_ms,
            no_progress_timeout_ms: started.no_progress_timeout_ms,
            ..settings.upstream.clone()
        }
    }

    /// Writes the children's files if they are out of date. Returns a note for the console.
    fn write_pending(&mut self) -> Option<String> {
        if self.writing == Writing::Done {
            return None;
        }
        let file = self.file.display();
        match self.configurations.write(&self.data) {
            Ok(()) => {
                self.writing = Writing::Done;
                let exceptions = if self.current.warnings.is_empty() {
                    ""
                } else {
                    ", except for the warnings above"
                };
                Some(format!(
                    "{file}: new settings for source registries apply within 30 s{exceptions}"
                ))
            }
            Err(error) => {
                let is_known = std::mem::replace(&mut self.writing, Writing::Failed) == Writing::Failed;
                let error = one_line(&error);
                (!is_known).then(|| format!("{file}: change not applied, retrying: {error}"))
            }
        }
    }
}

/// Returns the changed parts of the settings that only apply after a restart.
fn changed_until_restart(started: &Settings, now: &Settings) -> Vec<&'static str> {
    let timeouts = |settings: &Settings| {
        let upstream = &settings.upstream;
        [
            upstream.connect_timeout_ms,
            upstream.header_timeout_ms,
            upstream.no_progress_timeout_ms,
        ]
    };
    let parts = [
        ("the timeouts of [upstream]", timeouts(started) != timeouts(now)),
        ("[freshness]", started.freshness != now.freshness),
        ("[share]", started.share != now.share),
        ("[fill]", started.fill != now.fill),
        ("[storage]", started.storage != now.storage),
        ("[object_store]", started.object_store != now.object_store),
    ];
    let changed = parts.into_iter().filter(|(_, differs)| *differs);
    changed.map(|(part, _)| part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::child_config::NodeOptions;
    use crate::local::cluster::tests::cluster_of;

    /// A cluster that was started with `text` in its configuration file, and a rule on the command line.
    fn followed(dir: &tempfile::TempDir, text: &str) -> FollowedFile {
        let file = dir.path().join("kuik.toml");
        std::fs::write(&file, text).unwrap();
        let rules = vec!["cli.test=http://cli.example".parse().unwrap()];
        let settings = Settings::load(Some(&file), &rules).unwrap();
        let data = DataDir::find(Some(dir.path().join("data"))).unwrap();
        let _lock = data.open().unwrap();
        let options = NodeOptions {
            replicas: 1,
            n_staying: 2,
            settings: &settings,
        };
        FollowedFile {
            configurations: Configurations::new(&cluster_of(2), &data, &options).unwrap(),
            file,
            rules,
            demo: None,
            at_start: settings.clone(),
            current: settings,
            data,
            writing: Writing::Done,
        }
    }

    /// Writes `text` into the file and returns the notes that follow.
    fn change(followed: &mut FollowedFile, changes: &mut Changes, text: &str) -> Vec<String> {
        std::fs::write(&followed.file, text).unwrap();
        assert!(followed.check(changes).is_empty(), "it may still be written");
        let notes = followed.check(changes);
        assert!(followed.check(changes).is_empty(), "notes are printed once");
        notes
    }

    const HOST: &str = "[upstream.hosts.\"new.test\"]\nurl = \"http://new.example\"";

    #[test]
    fn failed_write_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let (mut followed, mut changes) = (followed(&dir, ""), Changes::default());
        let proxy = followed.data.config_file("proxy");
        std::fs::create_dir_all(proxy.join("in the way")).unwrap();
        let notes = change(&mut followed, &mut changes, HOST);
        assert!(notes[0].contains("change not applied, retrying"), "{notes:?}");
        std::fs::remove_dir_all(&proxy).unwrap();
        let notes = followed.check(&mut changes);
        assert!(notes[0].ends_with("apply within 30 s"), "{notes:?}");
        assert!(std::fs::read_to_string(&proxy).unwrap().contains("http://new.example"));
    }

    #[test]
    fn truncated_file_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (mut followed, mut changes) = (followed(&dir, HOST), Changes::default());
        std::fs::write(&followed.file, "").unwrap();
        (1..EMPTY_CHECKS).for_each(|_| assert!(followed.check(&mut changes).is_empty()));
        let notes = followed.check(&mut changes);
        assert!(notes[0].ends_with("is empty; the old settings stay"), "{notes:?}");
        assert!(followed.check(&mut changes).is_empty());
        assert!(!followed.data.config_file("proxy").exists());
    }

    #[test]
    fn timeouts_do_not_change_until_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (mut followed, mut changes) = (followed(&dir, ""), Changes::default());
        let text = format!("[upstream]\nheader_timeout_ms = 5432\n{HOST}");
        let notes = change(&mut followed, &mut changes, &text);
        assert!(
            notes.iter().any(|note| note.ends_with("the timeouts of [upstream]")),
            "{notes:?}"
        );
        let written = std::fs::read_to_string(followed.data.config_file("node-0")).unwrap();
        assert!(
            written.contains("http://new.example") && !written.contains("5432"),
            "{written}"
        );
    }

    #[test]
    fn new_settings_for_source_registries_are_written_for_every_child() {
        let dir = tempfile::tempdir().unwrap();
        let (mut followed, mut changes) = (followed(&dir, ""), Changes::default());
        let notes = change(&mut followed, &mut changes, HOST);
        assert!(notes[0].ends_with("apply within 30 s"), "{notes:?}");
        for child in ["node-0", "node-1", "proxy"] {
            let written = std::fs::read_to_string(followed.data.config_file(child)).unwrap();
            for url in ["http://new.example", "http://cli.example"] {
                assert!(written.contains(url), "{child}: {written}");
            }
        }
    }

    #[test]
    fn file_with_an_error_is_reported_with_its_line_and_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let good = "[upstream.hosts.\"a.test\"]\ninsecure = true\n";
        let (mut followed, mut changes) = (followed(&dir, good), Changes::default());
        let notes = change(&mut followed, &mut changes, &good.replace("true", "\"yes\""));
        assert!(
            notes[0].contains("kuik.toml line 2: ") && notes[0].ends_with("; the old settings stay"),
            "{notes:?}"
        );
        let refused = followed.data.refused_file();
        assert_eq!(std::fs::read_to_string(&refused).unwrap(), notes[0]);
        let notes = change(&mut followed, &mut changes, good);
        assert!(notes[0].ends_with("matches the settings in use again"), "{notes:?}");
        assert!(!refused.exists());
        assert!(!followed.data.config_file("proxy").exists());
    }

    #[test]
    fn changes_that_need_a_restart_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let (mut followed, mut changes) = (followed(&dir, ""), Changes::default());
        let notes = change(&mut followed, &mut changes, "[freshness]\ndefault = \"never\"\n");
        assert!(
            notes[0].ends_with("restart kuik up to apply the changes in [freshness]"),
            "{notes:?}"
        );
    }
}
