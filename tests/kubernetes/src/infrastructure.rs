//! Stops and starts the nodes, control plane and source registries of a cluster of `tools/cluster`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::access::Access;
use crate::recording::Recording;
use crate::shell;

/// Timeout of a command of `tools/cluster`. `up` takes seven seconds.
const DEADLINE: Duration = Duration::from_secs(180);

/// Timeout for publishing an image, which may have several gigabytes.
const PUBLISH_DEADLINE: Duration = Duration::from_secs(600);

/// A source registry of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// `source.kuik.test`: pulls need no credentials.
    Public,
    /// `private.kuik.test`: only the user `puller` with [`crate::PASSWORD`].
    Private,
}

/// The nodes, control plane and source registries of a cluster.
#[derive(Debug)]
pub struct Infrastructure {
    access: Access,
}

impl Infrastructure {
    pub(crate) fn new(access: Access) -> Self {
        Self { access }
    }

    /// Creates the cluster, or starts its stopped parts. `arguments` configure a new cluster.
    pub(crate) fn up(&self, arguments: &[&str]) -> Result<()> {
        self.run(&[&["up"], arguments].concat())
    }

    /// Stops the cluster and deletes it.
    pub(crate) fn down(&self) -> Result<()> {
        self.run(&["down"])
    }

    /// Kills all processes of a node at once, as a power failure does.
    ///
    /// # Errors
    /// If the node does not exist.
    pub fn cut_node(&self, node: &str) -> Result<()> {
        self.run(&["node", "cut", node])
    }

    /// Starts a node after [`Infrastructure::cut_node`] and waits until it is ready.
    ///
    /// # Errors
    /// If it is not ready in time.
    pub fn start_node(&self, node: &str) -> Result<()> {
        self.run(&["node", "start", node])
    }

    /// Disconnects a node from the network.
    ///
    /// # Errors
    /// If the node does not exist.
    pub fn partition_node(&self, node: &str) -> Result<()> {
        self.run(&["node", "partition", node])
    }

    /// Connects a node to the network again.
    ///
    /// # Errors
    /// If the node does not exist.
    pub fn heal_node(&self, node: &str) -> Result<()> {
        self.run(&["node", "heal", node])
    }

    /// Adds a node, waits until it is ready, and returns its name.
    ///
    /// # Errors
    /// If it is not ready in time.
    pub fn add_node(&self) -> Result<String> {
        self.add_node_with_taint("")
    }

    /// As [`Infrastructure::add_node`]. The node registers with `taint`, such as `KEY:NoSchedule`, unless that is empty.
    ///
    /// # Errors
    /// If it is not ready in time.
    pub fn add_node_with_taint(&self, taint: &str) -> Result<String> {
        Ok(self.output(&["node", "add", taint])?.trim().to_owned())
    }

    /// Removes the last node with its pods and images. The next new node gets its name.
    ///
    /// # Errors
    /// If the API server is down.
    pub fn remove_node(&self) -> Result<()> {
        self.run(&["node", "remove"])
    }

    /// Limits the bandwidth from all other hosts to a node, in megabits per second.
    ///
    /// # Errors
    /// If the kernel does not support traffic shaping.
    pub fn limit_node(&self, node: &str, megabits: u32) -> Result<()> {
        self.run(&["node", "limit", node, &megabits.to_string()])
    }

    /// Returns the bytes that a host has sent through a network device.
    ///
    /// # Errors
    /// If the host has no such device.
    pub fn bytes_sent(&self, host: &str, device: &str) -> Result<u64> {
        let devices = self.exec(host, &["ip", "-json", "-statistics", "link", "show", device])?;
        let devices: serde_json::Value = serde_json::from_str(&devices)?;
        devices[0]["stats64"]["tx"]["bytes"]
            .as_u64()
            .context("no count of bytes")
    }

    /// Kills all processes of every node and the control plane at once.
    ///
    /// # Errors
    /// If a process survives.
    pub fn blackout(&self) -> Result<()> {
        self.run(&["blackout"])
    }

    /// Starts all nodes and the control plane again.
    ///
    /// # Errors
    /// If a node is not ready in time.
    pub fn end_blackout(&self) -> Result<()> {
        self.up(&[])
    }

    /// Stops only the API server.
    ///
    /// # Errors
    /// If it does not exit.
    pub fn stop_apiserver(&self) -> Result<()> {
        self.run(&["apiserver", "stop"])
    }

    /// Starts the API server and waits until it is ready.
    ///
    /// # Errors
    /// If it is not ready in time.
    pub fn start_apiserver(&self) -> Result<()> {
        self.run(&["apiserver", "start"])
    }

    /// Stops all source registries; the registry of kuik's own image stays up.
    ///
    /// # Errors
    /// If one does not exit.
    pub fn stop_sources(&self) -> Result<()> {
        self.run(&["source", "stop"])
    }

    /// Stops one registry; `system` is the one of kuik's own image.
    ///
    /// # Errors
    /// If it does not exit.
    pub fn stop_source(&self, name: &str) -> Result<()> {
        self.run(&["source", "stop", name])
    }

    /// Makes [`Source::Public`] answer every request with 429, until [`Infrastructure::start_sources`].
    ///
    /// # Errors
    /// If it does not respond.
    pub fn throttle_source(&self) -> Result<()> {
        self.run(&["source", "throttle", "source"])
    }

    /// Starts all source registries.
    ///
    /// # Errors
    /// If one does not respond.
    pub fn start_sources(&self) -> Result<()> {
        self.run(&["source", "start"])
    }

    /// Limits the bandwidth of all source registries together, in megabits per second; `None` removes the limit.
    ///
    /// # Errors
    /// If the kernel does not support traffic shaping.
    pub fn limit_sources(&self, megabits: Option<u32>) -> Result<()> {
        let rate = megabits.map_or("none".to_owned(), |megabits| megabits.to_string());
        self.run(&["source", "limit", &rate])
    }

    /// Pushes an image with new, random content to a source registry and returns its full name.
    ///
    /// # Errors
    /// If the push fails.
    pub fn publish(&self, source: Source, name: &str) -> Result<String> {
        self.publish_sized(source, name, 1)
    }

    /// As [`Infrastructure::publish`], with a layer of `megabytes`.
    ///
    /// # Errors
    /// If the push fails.
    pub fn publish_sized(&self, source: Source, name: &str, megabytes: u32) -> Result<String> {
        let image = format!("{}/{name}", source.host());
        self.run(&["publish", &image, &megabytes.to_string()])?;
        Ok(image)
    }

    /// As [`Infrastructure::publish_sized`] for [`Source::Public`], with another program: `pause` only sleeps,
    /// `registry` is a registry on port 5000, and `none` is no program at all.
    ///
    /// # Errors
    /// If the push fails.
    pub fn publish_with(&self, program: &str, name: &str, megabytes: u32) -> Result<String> {
        let image = format!("{}/{name}", Source::Public.host());
        self.run(&["publish", &image, &megabytes.to_string(), program])?;
        Ok(image)
    }

    /// Returns the requests that [`Source::Public`] has answered, such as `GET /v2/app/manifests/1`.
    ///
    /// # Errors
    /// If the cluster is down.
    pub fn source_requests(&self) -> Result<Vec<String>> {
        Ok(self.output(&["requests"])?.lines().map(str::to_owned).collect())
    }

    /// Pushes an OCI layout to a registry of the cluster.
    pub(crate) fn push(&self, layout: &Path, image: &str) -> Result<()> {
        self.run(&["push", &layout.to_string_lossy(), image])
    }

    /// Returns the names of the images on a node.
    ///
    /// # Errors
    /// If the node is down.
    pub fn images(&self, node: &str) -> Result<Vec<String>> {
        let output = self.output(&["ctr", node, "images", "ls", "--quiet"])?;
        Ok(output.lines().map(str::to_owned).collect())
    }

    /// Returns the images of the containers that run on a node.
    ///
    /// # Errors
    /// If the node is down.
    pub fn running_images(&self, node: &str) -> Result<Vec<String>> {
        let tasks = self.output(&["ctr", node, "tasks", "ls", "--quiet"])?;
        let containers = self.output(&["ctr", node, "containers", "ls"])?;
        let running = containers
            .lines()
            .filter(|line| tasks.lines().any(|task| name_of(line) == Some(task)));
        Ok(running
            .filter_map(|line| line.split_whitespace().nth(1))
            .map(str::to_owned)
            .collect())
    }

    /// Removes an image from a node under all its names, so that the next pod there has to pull it.
    ///
    /// # Errors
    /// If the node is down.
    pub fn remove_image(&self, node: &str, image: &str) -> Result<()> {
        let digests = self.output(&["ctr", node, "images", "ls"])?;
        let digest = digests.lines().find(|line| names(line, image)).and_then(digest_of);
        let Some(digest) = digest.map(str::to_owned) else {
            return Ok(());
        };
        let same: Vec<&str> = digests
            .lines()
            .filter(|line| digest_of(line) == Some(&digest))
            .filter_map(name_of)
            .collect();
        self.run(&[&["ctr", node, "images", "rm", "--sync"], same.as_slice()].concat())
    }

    /// Returns whether the container runtime of a node is downloading a layer.
    ///
    /// # Errors
    /// If the node is down.
    pub fn is_downloading(&self, node: &str) -> Result<bool> {
        Ok(self.output(&["ctr", node, "content", "active"])?.contains("layer-"))
    }

    /// Terminates a container by its id, as if its program had crashed. The kubelet restarts it.
    ///
    /// # Errors
    /// If the container does not exist.
    pub fn end_container(&self, node: &str, id: &str) -> Result<()> {
        self.run(&["ctr", node, "tasks", "kill", "--signal", "SIGTERM", id])
    }

    /// As [`Infrastructure::end_container`], but its program has no time to clean up.
    ///
    /// # Errors
    /// If the container does not exist.
    pub fn kill_container(&self, node: &str, id: &str) -> Result<()> {
        self.run(&["ctr", node, "tasks", "kill", "--signal", "SIGKILL", id])
    }

    /// Pauses the program of a container. Its connections stay open.
    ///
    /// # Errors
    /// If the container does not exist.
    pub fn pause_container(&self, node: &str, id: &str) -> Result<()> {
        self.run(&["ctr", node, "tasks", "kill", "--signal", "SIGSTOP", id])
    }

    /// Pulls an image on a node with `ctr`, which needs neither the kubelet nor the API server.
    ///
    /// # Errors
    /// If the pull fails, with `ctr`'s message.
    pub fn pull(&self, node: &str, image: &str) -> Result<()> {
        self.run(&["ctr", node, "images", "pull", "--plain-http", image])
    }

    /// Fetches a complete image through a node's proxy every second, over a new connection each time. Records a line
    /// for each pull: its milliseconds, and `ok` or the error. `image` is the name in the pod, with a tag.
    ///
    /// # Errors
    /// If the image has no tag, or the script cannot be started.
    pub fn keep_pulling(&self, node: &str, image: &str) -> Result<Recording> {
        let (name, tag) = image.rsplit_once(':').context("an image has a tag")?;
        let url = format!("http://localhost:7439/v2/{name}/manifests/{tag}");
        Recording::start(self.access.script(&["pulls", node, &url]))
    }

    /// Requests a URL from a node so many times a second, until the recording is finished. Each response is followed by a tab,
    /// its duration, such as `0.002s`, and a line break.
    ///
    /// # Errors
    /// If the script cannot be started.
    pub fn keep_requesting(&self, node: &str, url: &str, per_second: u32) -> Result<Recording> {
        let script = r#"curl -s -N --max-time 5 --rate "$2/s" -w '\t%{time_total}s\n' "$1?[1-1000000]" & cat >/dev/null; kill $!"#;
        let rate = per_second.to_string();
        Recording::start(
            self.access
                .script(&["exec", node, "sh", "-c", script, "sh", url, &rate]),
        )
    }

    /// Runs a program in the network of the control plane, until the recording ends. A relative path names a program that
    /// was built with this test.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn keep_running(&self, program: &str, arguments: &[&str]) -> Result<Recording> {
        let mut command = self.access.script(&["in-network"]);
        command.arg(testkit::built_programs()?.join(program)).args(arguments);
        Recording::start(command)
    }

    /// Empties released volumes and makes them available again.
    ///
    /// # Errors
    /// If the API server is unavailable.
    pub fn free_volumes(&self) -> Result<()> {
        self.run(&["volumes"])
    }

    /// Runs a command on a node, and returns what it printed.
    ///
    /// # Errors
    /// If it fails.
    pub fn exec(&self, node: &str, command: &[&str]) -> Result<String> {
        self.output(&[&["exec", node], command].concat())
    }

    fn run(&self, arguments: &[&str]) -> Result<()> {
        self.output(arguments).map(drop)
    }

    fn output(&self, arguments: &[&str]) -> Result<String> {
        let deadline = match arguments {
            ["publish", ..] => PUBLISH_DEADLINE,
            _ => DEADLINE,
        };
        shell::output(self.access.script(arguments), None, deadline)
    }
}

impl Source {
    /// Returns the host in the names of its images.
    pub fn host(self) -> &'static str {
        match self {
            Self::Public => "source.kuik.test",
            Self::Private => "private.kuik.test",
        }
    }
}

/// Whether a line of `ctr images ls` is about this image, under its original or its rewritten name.
fn names(line: &str, image: &str) -> bool {
    name_of(line).is_some_and(|name| name == image || name.ends_with(&format!("/{image}")))
}

fn name_of(line: &str) -> Option<&str> {
    line.split_whitespace().next()
}

/// Returns the digest in the third column. The name in the first one may be a digest too: that of the configuration.
fn digest_of(line: &str) -> Option<&str> {
    line.split_whitespace()
        .nth(2)
        .filter(|word| word.starts_with("sha256:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_of_an_image_have_the_same_digest() {
        let rewritten =
            "localhost:7439/source.kuik.test/a:1 application/vnd.oci.image.manifest.v1+json sha256:11 1.0 MiB";
        let by_id = "sha256:22 application/vnd.oci.image.manifest.v1+json sha256:11 1.0 MiB";
        assert!(names(rewritten, "source.kuik.test/a:1") && !names(rewritten, "a:2"));
        assert_eq!(
            (digest_of(rewritten), digest_of(by_id)),
            (Some("sha256:11"), Some("sha256:11"))
        );
        assert_eq!(digest_of("REF TYPE DIGEST SIZE"), None);
    }
}
