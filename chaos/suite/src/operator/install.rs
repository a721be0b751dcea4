//! One install of kuik: `kuik up` on a machine of its own, its volumes, and the commands of its operator.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{CertificateAuthority, Host, Process};
use proto::settings::QUOTA_BYTES_MIN;

use super::item::SOURCE_HOST;
use super::status::Status;
use super::step::{Setup, Volumes};
use crate::control::{UNEVEN_ZONES, set_uneven_zones};

pub(super) const PROXY_ADDRESS: &str = "127.0.0.1:7439";

/// A quota in which all images of a scenario fit.
const ROOMY_QUOTA_BYTES: u64 = 640 << 20;
/// Timeout of a command. A restore waits for a node to restart.
const COMMAND_DEADLINE: Duration = Duration::from_secs(180);

/// The settings of all installs. The periods are short, so that a scenario sees their ends.
const SETTINGS: &str = "[freshness]\ndefault = \"after: 2s\"\n[storage]\nunused_grace_seconds = 10\n";
const EXPIRY: &str = "unused_expiry_seconds = 40\n";
const OWNER_TIMEOUT: &str = "owner_timeout_seconds = 12\n";

/// The surroundings that all installs of a scenario share.
#[derive(Clone, Debug)]
pub(super) struct Surroundings {
    pub(super) programs: PathBuf,
    pub(super) source_url: String,
    pub(super) store_url: String,
    /// The directory that gets the logs of each start.
    pub(super) logs: PathBuf,
    /// Further environment variables of all programs.
    pub(super) variables: Vec<(&'static str, OsString)>,
}

/// An install, running or not.
pub(super) struct Install<'host> {
    pub(super) host: &'host Host,
    directory: PathBuf,
    surroundings: Surroundings,
    kuik: Option<Process>,
    n_starts: usize,
}

/// The result of a command.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) is_success: bool,
    /// Its output and its errors.
    pub(super) text: String,
}

/// The progress of a start.
pub(super) enum Start {
    UnderWay,
    Ready,
    /// `kuik up` has ended with this output.
    Ended(String),
}

impl<'host> Install<'host> {
    pub(super) fn new(host: &'host Host, scenario: &Path, surroundings: Surroundings) -> Result<Self> {
        let directory = scenario.join(&host.name);
        fs::create_dir_all(&directory).context("create the directory of an install")?;
        Ok(Self {
            host,
            directory,
            surroundings,
            kuik: None,
            n_starts: 0,
        })
    }

    /// Starts `kuik up`, and does not wait.
    pub(super) fn start(&mut self, setup: Setup) -> Result<()> {
        let settings = self.directory.join("settings.toml");
        fs::write(&settings, self.settings(setup)).context("write the settings")?;
        remove(&self.ready_file())?;
        let mut command = self.command(&["up", "--listen", PROXY_ADDRESS, "--nodes", &setup.n_nodes.to_string()]);
        command.arg("--config").arg(settings);
        command.arg("--ready-file").arg(self.ready_file());
        for host in [SOURCE_HOST, "docker.io"] {
            command.arg(format!("--upstream={host}={}", self.surroundings.source_url));
        }
        self.n_starts += 1;
        let log = self.logs_of_start().with_extension("log");
        self.kuik = Some(self.host.enter(|| Process::start(&mut command, &log))??);
        Ok(())
    }

    pub(super) fn progress(&mut self) -> Result<Start> {
        let is_ready = self.ready_file().exists();
        let kuik = self.kuik.as_mut().context("kuik up was started")?;
        Ok(match kuik.ended()? {
            Some(_) => Start::Ended(kuik.log_tail()),
            None if is_ready => Start::Ready,
            None => Start::UnderWay,
        })
    }

    /// Puts the four nodes of a running install into uneven zones, as a controller would.
    pub(super) fn set_uneven_zones(&self) -> Result<()> {
        let tls = CertificateAuthority::open(&self.data().join("tls"))?.controller()?;
        (0..UNEVEN_ZONES.len()).try_for_each(|ordinal| {
            let config = fs::read_to_string(self.data().join(format!("config/node-{ordinal}.toml")))?;
            let address = config.lines().find_map(|line| line.strip_prefix("grpc = "));
            let address = address.context("the node has no gRPC address")?.trim_matches('"');
            set_uneven_zones(self.host, address.parse()?, &tls)
        })
    }

    pub(super) fn is_running(&self) -> bool {
        self.kuik.is_some()
    }

    /// Stops `kuik up`, and moves the logs of its children out of the data.
    pub(super) fn stop(&mut self) -> Result<()> {
        let Some(mut kuik) = self.kuik.take() else {
            return Ok(());
        };
        kuik.stop().context("stop kuik up")?;
        let logs = self.data().join("log");
        if logs.exists() {
            fs::rename(logs, self.logs_of_start()).context("keep the logs")?;
        }
        Ok(())
    }

    /// Runs a command of `kuik`. One that hangs counts as failed.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<Answer> {
        let (mut command, output) = (self.command(arguments), self.directory.join("output"));
        let mut process = self.host.enter(|| Process::start(&mut command, &output))??;
        let is_success = process.wait_end(COMMAND_DEADLINE).is_ok_and(|status| status.success());
        let text = fs::read_to_string(output).context("read the output of a command")?;
        Ok(Answer { is_success, text })
    }

    /// Returns `None` if no node responds.
    pub(super) fn status(&self) -> Result<Option<Status>> {
        let answer = self.run(&["status", "--output", "json"])?;
        let Some(json) = answer.text.find("{\n").map(|start| &answer.text[start..]) else {
            return Ok(None);
        };
        let status = serde_json::Deserializer::from_str(json).into_iter().next();
        status.transpose().with_context(|| format!("parse the status: {json}"))
    }

    /// Copies all volumes of the stopped install.
    pub(super) fn take_snapshot(&self, snapshot: &Path) -> Result<()> {
        copy(&self.data(), snapshot)
    }

    /// Replaces volumes of the stopped install. Those that concern single nodes are for a cluster of three.
    pub(super) fn replace(&self, volumes: Volumes, snapshot: &Path) -> Result<()> {
        let volume = |root: &Path, node: u8| root.join(format!("node-{node}"));
        let restore = |node| copy(&volume(snapshot, node), &volume(&self.data(), node));
        let empty_others = |left| {
            let mut others = (0..3).filter(|node| *node != left);
            others.try_for_each(|node| remove(&volume(&self.data(), node)))
        };
        match volumes {
            Volumes::AllEmpty => remove(&self.data()),
            Volumes::OnlyRemoved => remove(&volume(&self.data(), 0)),
            Volumes::AllFromSnapshot => copy(snapshot, &self.data()),
            Volumes::OneEmpty(node) => remove(&volume(&self.data(), node)),
            Volumes::OneFromSnapshot(node) => restore(node),
            Volumes::OneLeft(node) => empty_others(node),
            Volumes::OneLeftFromSnapshot(node) => empty_others(node).and_then(|()| restore(node)),
        }
    }

    fn settings(&self, setup: Setup) -> String {
        let quota_bytes = if setup.is_tight {
            QUOTA_BYTES_MIN
        } else {
            ROOMY_QUOTA_BYTES
        };
        let expiry = if setup.has_expiry { EXPIRY } else { "" };
        let store = if setup.has_store {
            format!(
                "[object_store]\nurl = {:?}\n{OWNER_TIMEOUT}",
                self.surroundings.store_url
            )
        } else {
            String::new()
        };
        format!("{SETTINGS}quota_bytes = {quota_bytes}\n{expiry}{store}")
    }

    /// Returns a command that sees nothing of this process's environment, such as proxies or credentials.
    fn command(&self, arguments: &[&str]) -> Command {
        let programs = &self.surroundings.programs;
        let mut command = Command::new(programs.join("kuik"));
        command.args(arguments).arg("--data").arg(self.data());
        command.env_clear().envs(self.surroundings.variables.iter().cloned());
        command.env("KUIK_BIN_DIR", programs).env("KUIK_SHORT_TIMERS", "1");
        // No line break may split a command that the status recommends.
        command.env("COLUMNS", "1000");
        command.envs(std::env::var_os(daemon::defect::VARIABLE).map(|name| (daemon::defect::VARIABLE, name)));
        command.envs([("AWS_ACCESS_KEY_ID", "tester"), ("AWS_SECRET_ACCESS_KEY", "unchecked")]);
        command
    }

    fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    fn ready_file(&self) -> PathBuf {
        self.directory.join("ready.json")
    }

    fn logs_of_start(&self) -> PathBuf {
        let name = format!("{}-start-{}", self.host.name, self.n_starts);
        self.surroundings.logs.join(name)
    }
}

/// Replaces `to` by a copy of a directory.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    remove(to)?;
    let copied = Command::new("cp").arg("--archive").args([from, to]).status();
    ensure!(copied.context("start cp")?.success(), "copy {}", from.display());
    Ok(())
}

/// Removes a file or a directory, if it exists.
pub(super) fn remove(path: &Path) -> Result<()> {
    let removed = match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    };
    removed.with_context(|| format!("remove {}", path.display()))
}
