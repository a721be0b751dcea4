//! A source registry: Debian's docker-registry with the images of `tools/images`.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use testkit::free_port;

use crate::process::{Process, built_by};
use crate::{http, wait};

/// Timeout of the start, which takes much less than a second on an idle machine.
const START_DEADLINE: Duration = Duration::from_secs(20);

/// A docker-registry with its own tags and shared, immutable blobs. It can be stopped and restarted.
#[derive(Debug)]
pub struct SourceRegistry {
    directory: TempDir,
    port: u16,
    process: Option<Process>,
}

impl SourceRegistry {
    /// Starts a registry with the test images.
    ///
    /// # Errors
    /// If the images cannot be built, or the registry does not start.
    pub fn start() -> Result<Self> {
        let images = build_images()?;
        let directory = tempfile::tempdir().context("create a directory")?;
        share_storage(&images.join("registry"), &directory.path().join("storage"))?;
        Self::start_in(directory)
    }

    /// Starts an empty registry.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start_empty() -> Result<Self> {
        Self::start_in(tempfile::tempdir().context("create a directory")?)
    }

    fn start_in(directory: TempDir) -> Result<Self> {
        let mut registry = Self {
            directory,
            port: free_port(),
            process: None,
        };
        registry.resume()?;
        Ok(registry)
    }

    /// Returns the registry's storage directory.
    pub fn storage(&self) -> PathBuf {
        self.directory.path().join("storage")
    }

    /// Returns the process id, while the registry runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Returns the registry's address: `127.0.0.1:PORT`.
    pub fn authority(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the registry's base URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.authority())
    }

    /// Stops the registry, so that connections are refused.
    pub fn stop(&mut self) {
        self.process = None;
    }

    /// Restarts the registry on the same port, with the same tags.
    ///
    /// # Errors
    /// If it does not respond in time.
    pub fn resume(&mut self) -> Result<()> {
        let config = self.directory.path().join("registry.yml");
        std::fs::write(&config, configuration(&self.storage(), &self.authority()))
            .context("write the registry's configuration")?;
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(&config);
        let mut process = Process::start(&mut command, &self.directory.path().join("registry.log"))?;
        let url = format!("{}/v2/", self.url());
        wait::until(START_DEADLINE, "docker-registry to respond", || {
            process.check()?;
            Ok(http::get(&url).ok().filter(|response| response.status == 200))
        })?;
        self.process = Some(process);
        Ok(())
    }

    /// Moves the tag `to` (`library/app:latest`) to the image of `from`, as a push of a new version does.
    ///
    /// # Errors
    /// If `from` does not exist, or the push fails.
    pub fn tag(&self, from: &str, to: &str) -> Result<()> {
        let name = |image: &str| format!("docker://{}/{image}", self.authority());
        let output = Command::new("skopeo")
            .args([
                "copy",
                "--all",
                "--preserve-digests",
                "--src-tls-verify=false",
                "--dest-tls-verify=false",
            ])
            .args([name(from), name(to)])
            .output()
            .context("start skopeo")?;
        if !output.status.success() {
            bail!("skopeo copy {from} {to}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }
}

/// Returns a configuration for docker-registry or its successor, distribution.
pub fn configuration(storage: &Path, authority: &str) -> String {
    let storage = storage.display();
    format!(
        "version: 0.1\nlog: {{level: error, accesslog: {{disabled: true}}}}\n\
         storage: {{filesystem: {{rootdirectory: {storage}}}, cache: {{blobdescriptor: inmemory}}}}\n\
         http: {{addr: \"{authority}\"}}\n"
    )
}

/// Builds the images, unless they exist, and returns their directory.
fn build_images() -> Result<PathBuf> {
    built_by("tools/images", &[])
}

/// Copies the tags, which tests may move, and links the blobs, which never change.
fn share_storage(from: &Path, to: &Path) -> Result<()> {
    let inside = Path::new("docker/registry/v2");
    let (from, to) = (from.join(inside), to.join(inside));
    std::fs::create_dir_all(&to).context("create the storage directory")?;
    symlink(from.join("blobs"), to.join("blobs")).context("link the blobs")?;
    let status = Command::new("cp")
        .arg("-r")
        .args([from.join("repositories"), to])
        .status()
        .context("start cp")?;
    if !status.success() {
        bail!("cp: {status}");
    }
    Ok(())
}
