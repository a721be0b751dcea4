//! Injects faults into the nodes of a running cluster, and into their disks.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;

use super::{Cluster, READY_DEADLINE};
use crate::process::{Process, signal};
use crate::small_disk::SmallDisk;
use crate::wait;

impl Cluster {
    /// Kills all nodes, deletes their data, and waits until they are ready again; the proxy keeps running. For clusters
    /// that restart nodes, in their first run: in a later one empty nodes do not form a new cluster.
    ///
    /// # Errors
    /// If they are not ready in time.
    pub fn lose_all_disks(&mut self) -> Result<()> {
        let nodes: Vec<usize> = (0..self.nodes().len()).collect();
        self.lose_disks(&nodes)
    }

    /// Kills nodes, deletes their data, and waits until they are ready again. For clusters that restart nodes.
    ///
    /// # Errors
    /// If they are not ready in time.
    pub fn lose_disks(&mut self, nodes: &[usize]) -> Result<()> {
        self.lose_disks_for(nodes, READY_DEADLINE)
    }

    /// Does the same as [`Cluster::lose_disks`], but allows the nodes `deadline` to be ready again.
    ///
    /// # Errors
    /// If they are not ready in time.
    pub fn lose_disks_for(&mut self, nodes: &[usize], deadline: Duration) -> Result<()> {
        self.while_down(nodes, deadline, |cluster| {
            let mut data = nodes.iter().map(|node| &cluster.nodes()[*node].data);
            data.try_for_each(|data| std::fs::remove_dir_all(data).context("remove a node's data"))
        })
    }

    /// Kills nodes, calls `action` while they are down, and waits until they are ready. For clusters that restart nodes.
    ///
    /// # Errors
    /// Those of `action`, or if the nodes are not ready in time.
    pub fn without(&mut self, nodes: &[usize], action: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        self.while_down(nodes, READY_DEADLINE, action)
    }

    fn while_down(
        &mut self,
        nodes: &[usize],
        deadline: Duration,
        action: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        self.interrupt(nodes, action)?;
        self.wait_all_restarted(nodes, deadline)
    }

    /// Kills nodes, calls `action` while they are down, and does not wait until they have restarted. For clusters that
    /// restart nodes.
    ///
    /// # Errors
    /// Those of `action`.
    pub fn interrupt(&self, nodes: &[usize], action: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        // `kuik up` would restart them immediately.
        signal(self.kuik.pid(), Signal::STOP)?;
        let killed = nodes.iter().try_for_each(|node| self.kill(*node));
        let result = killed.and_then(|()| action(self));
        signal(self.kuik.pid(), Signal::CONT)?;
        result
    }

    /// Pauses a node with SIGSTOP. Its connections stay open.
    ///
    /// # Errors
    /// If it does not run.
    pub fn pause(&self, node: usize) -> Result<()> {
        signal(self.pid(node)?, Signal::STOP)
    }

    /// Resumes a paused node.
    ///
    /// # Errors
    /// If it does not run.
    pub fn resume(&self, node: usize) -> Result<()> {
        signal(self.pid(node)?, Signal::CONT)
    }

    /// Makes all file reads of a node hang, as with a broken disk, until the returned process is dropped. Needs
    /// `strace`.
    ///
    /// # Errors
    /// If the node cannot be traced.
    pub fn hang_reads(&self, node: usize) -> Result<Process> {
        let pid = self.pid(node)?.to_string();
        let mut strace = Command::new("strace");
        strace.args(["--follow-forks", "--output=/dev/null", "--attach", &pid]);
        strace.args(["--trace=pread64", "--inject=pread64:delay_enter=3600s"]);
        let mut tracer = Process::start(&mut strace, &self.directory.path().join("strace.log"))?;
        wait::until(READY_DEADLINE, "a node's reads to hang", || {
            tracer.check()?;
            // strace attaches to one thread after the other.
            let threads = std::fs::read_dir(format!("/proc/{pid}/task")).context("list a node's threads")?;
            let mut statuses = threads
                .flatten()
                .flat_map(|thread| std::fs::read_to_string(thread.path().join("status")));
            Ok(statuses.all(|status| !status.contains("TracerPid:\t0")).then_some(()))
        })?;
        Ok(tracer)
    }

    /// Returns a node's own volume.
    ///
    /// # Errors
    /// If it has none.
    pub fn disk(&self, node: usize) -> Result<&SmallDisk> {
        let data = &self.ready.nodes[node].data;
        let disk = self.small_disks.iter().find(|disk| disk.is_at(data));
        disk.context("the node has a volume of its own")
    }

    /// Simulates a power failure of all nodes. For clusters whose volumes support it.
    ///
    /// # Errors
    /// If a volume does not support it, or a node does not run.
    pub fn cut_power(&self) -> Result<()> {
        self.small_disks.iter().try_for_each(SmallDisk::cut_power)?;
        (0..self.nodes().len()).try_for_each(|node| self.kill_without_waiting(node))
    }
}
