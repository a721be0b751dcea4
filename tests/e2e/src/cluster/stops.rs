//! Stops and replaces the processes of a running cluster, as Kubernetes may do.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;

use super::{Cluster, READY_DEADLINE};
use crate::process::{Process, is_alive, program, signal};
use crate::{http, wait};

impl Cluster {
    /// Adds lines to the configuration of every node, and restarts them one after the other. For clusters that restart
    /// nodes. A restart of the cluster removes the lines.
    ///
    /// # Errors
    /// If a node does not restart in time.
    pub fn configure_nodes(&mut self, toml: &str) -> Result<()> {
        for node in 0..self.nodes().len() {
            let file = self.data().join(format!("config/node-{node}.toml"));
            let config = std::fs::read_to_string(&file).context("read a node's configuration")?;
            std::fs::write(&file, format!("{toml}{config}")).context("write a node's configuration")?;
            self.end(node)?;
            self.wait_restarted(node)?;
        }
        Ok(())
    }

    /// Stops a node with SIGTERM, calls `action` while it is down, and waits until it is ready again. For clusters that
    /// restart nodes.
    ///
    /// # Errors
    /// Those of `action`, or if the node does not stop or is not ready in time.
    pub fn while_stopped(&mut self, node: usize, action: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        // `kuik up` would restart it immediately.
        signal(self.kuik.pid(), Signal::STOP)?;
        let result = self.end(node).and_then(|()| action(self));
        signal(self.kuik.pid(), Signal::CONT)?;
        result?;
        self.wait_restarted(node)
    }

    /// Starts a proxy that shares its port with its successor, as in Kubernetes. The cluster's own proxy must have been killed.
    ///
    /// # Errors
    /// If the proxy is not ready in time.
    pub fn start_proxy(&self) -> Result<Process> {
        let config =
            std::fs::read_to_string(self.data().join("config/proxy.toml")).context("read the proxy's configuration")?;
        let port = testkit::free_port();
        let (admin, file) = (
            format!("127.0.0.1:{port}"),
            self.data().join(format!("config/proxy-{port}.toml")),
        );
        let config = config
            .replace(self.proxy().admin.trim_start_matches("http://"), &admin)
            .replace("reuse_port = false", "reuse_port = true");
        std::fs::write(&file, config).context("write a proxy's configuration")?;
        let mut command = Command::new(program("kuik-proxy")?);
        let mut proxy = Process::start(command.arg("--config").arg(&file), &file.with_extension("log"))?;
        wait::until(READY_DEADLINE, "the proxy to be ready", || {
            proxy.check()?;
            Ok(http::get_bytes(&format!("http://{admin}/readyz")).ok())
        })?;
        Ok(proxy)
    }

    /// Stops all nodes with SIGTERM at the same time, and deletes the data of each before it restarts, as if their pods had
    /// no volumes. Waits until they are ready again. For clusters that restart nodes.
    ///
    /// # Errors
    /// If they do not stop or are not ready within `deadline`.
    pub fn replace_all_at_once(&mut self, deadline: Duration) -> Result<()> {
        // `kuik up` would restart a node before its data is deleted, so it only runs when that is done.
        signal(self.kuik.pid(), Signal::STOP)?;
        let replaced = self.replace_as_they_stop(deadline);
        signal(self.kuik.pid(), Signal::CONT)?;
        replaced?;
        (0..self.nodes().len()).try_for_each(|node| self.wait_ready_within(node, deadline))
    }

    fn replace_as_they_stop(&mut self, deadline: Duration) -> Result<()> {
        let mut running: Vec<usize> = (0..self.nodes().len()).collect();
        for node in &running {
            signal(self.pid(*node)?, Signal::TERM)?;
        }
        while !running.is_empty() {
            let stopped = wait::until(deadline, "a node to stop", || {
                let pids = running.iter().map(|node| Ok((*node, self.pid(*node)?)));
                let pids: Vec<_> = pids.collect::<Result<_>>()?;
                let stopped = pids.into_iter().filter(|(_, pid)| !is_alive(*pid));
                let stopped: Vec<_> = stopped.map(|(node, _)| node).collect();
                Ok((!stopped.is_empty()).then_some(stopped))
            })?;
            for node in &stopped {
                std::fs::remove_dir_all(&self.nodes()[*node].data).context("remove a node's data")?;
            }
            signal(self.kuik.pid(), Signal::CONT)?;
            self.wait_new_processes(&stopped)?;
            signal(self.kuik.pid(), Signal::STOP)?;
            running.retain(|node| !stopped.contains(node));
        }
        Ok(())
    }
}
