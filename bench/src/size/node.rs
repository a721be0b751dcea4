//! A cache node whose source registry is down, and which never checks a cached tag.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use e2e::{Process, http};
use proto::report::NodeStatus;
use testkit::free_port;
use tokio::time::{Instant, sleep};

use super::records::{self, HOST};
use crate::metadata::kuik::{Ports, configuration};

/// Timeout of everything that is waited for. The walk after a start takes longest.
const DEADLINE: Duration = Duration::from_secs(3600);
const POLL_MIN: Duration = Duration::from_millis(5);
/// Later polls are this part of the time so far apart, which is the precision of the result.
const POLL_SHARE: u32 = 100;

/// The process is stopped when this is dropped.
pub(super) struct Node {
    pub(super) ports: Ports,
    pub(super) data: PathBuf,
    pub(super) process: Process,
}

impl Node {
    /// Starts a node with its data in `data`. It joins the cluster of `first`, or founds one.
    pub(super) fn start(data: PathBuf, first: Option<&Self>) -> Result<Self> {
        let ports = Ports::free();
        let all: Vec<Ports> = first.map(|first| first.ports).into_iter().chain([ports]).collect();
        let text = format!(
            "{}[freshness]\ndefault = \"never\"\n[upstream.hosts.\"{HOST}\"]\nurl = \"http://127.0.0.1:{}\"\n",
            configuration(&all, all.len() - 1, &data),
            free_port()
        );
        std::fs::write(data.with_extension("toml"), text).context("write a configuration")?;
        let process = spawn(&data)?;
        Ok(Self { ports, data, process })
    }

    /// Starts the node again after it has ended. Returns the time until it is ready and serves a tag.
    pub(super) async fn start_again(&mut self) -> Result<Duration> {
        self.process = spawn(&self.data)?;
        self.wait("a tag", |node| node.admin("readyz").is_ok() && node.serves(0))
            .await
    }

    /// Returns the time until `is_done`.
    pub(super) async fn wait(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<Duration> {
        let began_at = Instant::now();
        while !is_done(self) {
            self.process.check()?;
            if began_at.elapsed() > DEADLINE {
                bail!("waited {DEADLINE:?} for {what}\n{}", self.process.log_tail());
            }
            sleep(POLL_MIN.max(began_at.elapsed() / POLL_SHARE)).await;
        }
        Ok(began_at.elapsed())
    }

    pub(super) fn admin(&self, path: &str) -> Result<Vec<u8>> {
        http::get_bytes(&format!("http://127.0.0.1:{}/{path}", self.ports.admin))
    }

    pub(super) fn status(&self) -> Result<NodeStatus> {
        serde_json::from_slice(&self.admin("status")?).context("parse a node's status")
    }

    pub(super) fn manifest_url(&self, image: u32) -> String {
        format!("http://127.0.0.1:{}/{}", self.ports.registry, manifest_path(image))
    }

    fn serves(&self, image: u32) -> bool {
        http::get_bytes(&self.manifest_url(image)).is_ok()
    }

    /// Runs a command of the node's program.
    pub(super) fn run(&self, name: &str, arguments: &[String]) -> Result<()> {
        let output = command(&self.data, Some(name))?
            .args(arguments)
            .output()
            .context("start a command")?;
        ensure!(
            output.status.success(),
            "{name}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// Returns the log index of its newest complete snapshot, with which the name of the directory begins; 0 if it has none.
    pub(super) fn snapshot_index(&self) -> u64 {
        let entries = std::fs::read_dir(self.data.join("snap"))
            .into_iter()
            .flatten()
            .flatten();
        let complete = entries.filter(|entry| entry.path().extension().is_none());
        let indexes = complete.filter_map(|entry| entry.file_name().to_str()?.split_once('-')?.0.parse().ok());
        indexes.max().unwrap_or(0)
    }
}

pub(super) fn manifest_path(image: u32) -> String {
    let (repository, tag) = records::name(image);
    format!("v2/{repository}/manifests/{tag}")
}

fn spawn(data: &Path) -> Result<Process> {
    Process::start(&mut command(data, None)?, &data.with_extension("log"))
}

fn command(data: &Path, name: Option<&str>) -> Result<Command> {
    let mut command = Command::new(e2e::program("kuik-cache-node")?);
    command.args(name).arg("--config").arg(data.with_extension("toml"));
    Ok(command)
}
