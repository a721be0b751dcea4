//! The processes of kuik: starts, kills and replaces them, and restarts those that end by themselves, as Kubernetes does.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use e2e::{Process, http, wait};

use crate::configuration::LEAVE_SECONDS;
use crate::site::{NodeMachine, PROXY_ADMIN_PORTS, Site};

/// Timeout for a node to be ready after its start, on a busy machine with programs of the dev profile.
pub(crate) const READY_DEADLINE: Duration = Duration::from_secs(90);

/// Timeout for a node that leaves the cluster or waits for others before it stops, and for its normal shutdown.
pub(crate) const LEAVE_DEADLINE: Duration = Duration::from_secs(LEAVE_SECONDS + 30);

/// Number of logs that are kept per node, since the directory is in memory: those of some hours.
const LOGS_MAX: usize = 1000;

/// The running processes of kuik.
pub(crate) struct Processes<'site> {
    site: &'site Site,
    /// The directories of the current programs and of the earlier version that restarts alternate with, if any.
    programs: Vec<PathBuf>,
    /// The index in `programs` of the version that starts next.
    version: usize,
    /// `None` while a node is down on purpose.
    nodes: Vec<Option<Process>>,
    n_starts: Vec<usize>,
    proxy: Process,
    n_proxies: usize,
    /// The ends of the logs of the processes that ended by themselves.
    pub(crate) exits: Vec<String>,
}

impl<'site> Processes<'site> {
    /// Starts all processes and waits until they are ready. With two directories of programs, the second one is used
    /// first, since data of a newer version may be incompatible with it.
    pub(crate) fn start(site: &'site Site, programs: Vec<PathBuf>) -> Result<Self> {
        let version = programs.len() - 1;
        let mut processes = Self {
            site,
            proxy: start_proxy(site, &programs[version], 0)?,
            programs,
            version,
            nodes: site.nodes.iter().map(|_| None).collect(),
            n_starts: vec![0; site.nodes.len()],
            n_proxies: 1,
            exits: Vec::new(),
        };
        (0..site.nodes.len()).try_for_each(|node| processes.start_node(node))?;
        processes.wait_ready()?;
        Ok(processes)
    }

    /// Returns the process of a node that runs.
    pub(crate) fn node(&self, node: usize) -> Result<&Process> {
        self.nodes[node].as_ref().with_context(|| format!("node {node} runs"))
    }

    /// Kills a node with SIGKILL and returns its process id.
    pub(crate) fn kill(&mut self, node: usize) -> Result<u32> {
        let mut process = self.nodes[node].take().with_context(|| format!("node {node} runs"))?;
        process.kill()?;
        Ok(process.pid())
    }

    /// Starts a node that is down.
    pub(crate) fn start_node(&mut self, node: usize) -> Result<()> {
        let machine = &self.site.nodes[node];
        let number = self.n_starts[node];
        self.n_starts[node] += 1;
        let log = |number: usize| self.site.directory.join(format!("node-{node}.{number}.log"));
        if let Some(old) = number.checked_sub(LOGS_MAX) {
            std::fs::remove_file(log(old)).context("remove an old log")?;
        }
        let mut command = Command::new(self.programs[self.version].join("kuik-cache-node"));
        command
            .arg("--config")
            .arg(&machine.config)
            .envs(self.site.variables.clone());
        let process = machine.host.enter(|| Process::start(&mut command, &log(number)))??;
        self.nodes[node] = Some(process);
        Ok(())
    }

    /// Stops a node as an upgrade does, starts it again, and waits until it is ready.
    pub(crate) fn restart_node(&mut self, node: usize) -> Result<()> {
        let mut process = self.nodes[node].take().with_context(|| format!("node {node} runs"))?;
        process.stop()?;
        self.start_node(node)?;
        self.wait_ready()
    }

    /// Stops nodes at the same time, and gives each as much time as it takes to leave the cluster.
    pub(crate) fn remove(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.node(*node)?.terminate()?;
        }
        for node in nodes {
            let mut process = self.nodes[*node].take().with_context(|| format!("node {node} runs"))?;
            process.wait_end(LEAVE_DEADLINE)?;
        }
        Ok(())
    }

    /// Selects the version of the programs for the next starts: the other one, if there are two.
    pub(crate) fn change_version(&mut self) {
        self.version = (self.version + 1) % self.programs.len();
    }

    /// Starts a new proxy, which takes over the port, and stops the old one.
    pub(crate) fn replace_proxy(&mut self) -> Result<()> {
        let next = start_proxy(self.site, &self.programs[self.version], self.n_proxies)?;
        self.n_proxies += 1;
        let mut old = std::mem::replace(&mut self.proxy, next);
        old.stop()?;
        Ok(())
    }

    /// Returns one of these nodes that has stopped, and is down from now on.
    pub(crate) fn take_stopped(&mut self, nodes: &[usize]) -> Result<Option<usize>> {
        for node in nodes {
            let process = self.nodes[*node].as_mut();
            if process.with_context(|| format!("node {node} runs"))?.ended()?.is_some() {
                self.nodes[*node] = None;
                return Ok(Some(*node));
            }
        }
        Ok(None)
    }

    /// Restarts processes that ended by themselves.
    pub(crate) fn restart_ended(&mut self) -> Result<()> {
        self.restart_ended_except(&[])
    }

    /// Restarts processes that ended by themselves, but not those of nodes that were told to stop.
    pub(crate) fn restart_ended_except(&mut self, stopping: &[usize]) -> Result<()> {
        for node in (0..self.nodes.len()).filter(|node| !stopping.contains(node)) {
            let Some(process) = &mut self.nodes[node] else { continue };
            if let Some(status) = process.ended()? {
                self.exits
                    .push(format!("node {node}: {status}\n{}", process.log_tail()));
                self.start_node(node)?;
            }
        }
        if let Some(status) = self.proxy.ended()? {
            self.exits.push(format!("proxy: {status}\n{}", self.proxy.log_tail()));
            self.proxy = start_proxy(self.site, &self.programs[self.version], self.n_proxies)?;
            self.n_proxies += 1;
        }
        Ok(())
    }

    /// Waits until all nodes are ready and know a leader.
    pub(crate) fn wait_ready(&mut self) -> Result<()> {
        wait::until(READY_DEADLINE, "all nodes to be ready", || {
            self.restart_ended()?;
            self.site.nodes.iter().try_for_each(NodeMachine::check_ready).map(Some)
        })
    }

    /// Kills all nodes, for checks of their data. If they were told to stop, each would wait for the others to return.
    pub(crate) fn kill_all(&mut self) -> Result<()> {
        let mut running = self.nodes.iter_mut().filter_map(Option::take);
        running.try_for_each(|mut process| process.kill())
    }

    /// Returns the directory of the version that runs.
    pub(crate) fn programs(&self) -> &std::path::Path {
        &self.programs[self.version]
    }
}

impl Drop for Processes<'_> {
    fn drop(&mut self) {
        // Only fails if the system refuses. Everything ends with the namespaces of this program.
        let _ = self.kill_all();
    }
}

fn start_proxy(site: &Site, programs: &std::path::Path, number: usize) -> Result<Process> {
    let turn = number % PROXY_ADMIN_PORTS.len();
    let mut command = Command::new(programs.join("kuik-proxy"));
    command
        .arg("--config")
        .arg(&site.proxy_configs[turn])
        .envs(site.variables.clone());
    let log = site.directory.join(format!("proxy.{number}.log"));
    let mut process = site.proxy.enter(|| Process::start(&mut command, &log))??;
    let url = format!("http://{}:{}/readyz", site.proxy.address, PROXY_ADMIN_PORTS[turn]);
    site.proxy.enter(|| {
        wait::until(READY_DEADLINE, "the proxy to listen", || {
            process.check()?;
            Ok(http::get(&url).ok().filter(|answer| answer.status == 200).map(|_| ()))
        })
    })??;
    Ok(process)
}
