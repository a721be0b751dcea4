//! Hosts on a bridge, each in its own network namespace.
//!
//! All of it exists only inside the namespaces of this process (see [`crate::isolation`]), so runs cannot collide and
//! nothing has to be removed.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::Process;
use crate::wait;

const BRIDGE: &str = "bridge";
const PREFIX_BITS: u8 = 24;
const START_DEADLINE: Duration = Duration::from_secs(10);

/// A machine of the network. A process that is started inside [`Host::enter`] stays in its namespace.
#[derive(Debug)]
pub struct Host {
    pub name: String,
    pub address: Ipv4Addr,
    /// Its namespace, and the process that keeps it until the host is connected. `None` for this machine itself.
    namespace: Option<(File, Process)>,
}

impl Host {
    /// Creates the bridge that connects all hosts, in the namespace of this process.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn create_bridge() -> Result<()> {
        run("ip link set lo up")?;
        run(&format!("ip link add {BRIDGE} type bridge"))?;
        run(&format!("ip link set {BRIDGE} up"))
    }

    /// Returns this machine, for tests that need no root.
    pub fn loopback() -> Self {
        Self {
            name: "localhost".to_owned(),
            address: Ipv4Addr::LOCALHOST,
            namespace: None,
        }
    }

    /// Creates a host and connects it to the bridge. `directory` is for the log of its first process.
    ///
    /// # Errors
    /// If the namespace or its link cannot be created.
    pub fn create(name: &str, address: Ipv4Addr, directory: &Path) -> Result<Self> {
        let mut holder = Command::new("unshare");
        holder.args(["--net", "sleep", "infinity"]);
        let mut holder = Process::start(&mut holder, &directory.join(format!("{name}.host.log")))?;
        let pid = holder.pid();
        let own = std::fs::metadata("/proc/self/ns/net").context("read this namespace")?;
        let namespace = wait::until(START_DEADLINE, "a network namespace", || {
            holder.check()?;
            let namespace = File::open(format!("/proc/{pid}/ns/net")).context("open a namespace")?;
            let is_new = namespace.metadata().context("read a namespace")?.ino() != own.ino();
            Ok(is_new.then_some(namespace))
        })?;
        let host = Self {
            name: name.to_owned(),
            address,
            namespace: Some((namespace, holder)),
        };
        host.connect(pid)?;
        Ok(host)
    }

    fn connect(&self, pid: u32) -> Result<()> {
        let name = &self.name;
        run(&format!("ip link add to-{name} type veth peer name eth0 netns {pid}"))?;
        run(&format!("ip link set to-{name} master {BRIDGE} up"))?;
        self.enter(|| {
            run("ip link set lo up")?;
            run(&format!("ip address add {}/{PREFIX_BITS} dev eth0", self.address))?;
            run("ip link set eth0 up")
        })?
    }

    /// Limits the rate of the host's link in both directions.
    ///
    /// # Errors
    /// If `tc` fails.
    pub fn limit_rate(&self, megabits_per_second: u32) -> Result<()> {
        let limit = |device: &str| {
            run(&format!(
                "tc qdisc replace dev {device} root tbf rate {megabits_per_second}mbit burst 128kb latency 50ms"
            ))
        };
        limit(&format!("to-{}", self.name))?;
        self.enter(|| {
            // Linux sends larger packets on a connection that has seen a round trip of microseconds, as only an emulated link of this
            // rate has. Such a connection would get up to eight times the share of a later one, so all get packets of one size.
            run("sysctl --quiet --ignore net.ipv4.tcp_tso_rtt_log=31")?;
            run("ip link set eth0 gso_max_size 16384")?;
            limit("eth0")
        })?
    }

    /// Returns the bytes that the host has sent over its link.
    ///
    /// # Errors
    /// If it has no link.
    pub fn sent_bytes(&self) -> Result<u64> {
        let devices = self.enter(|| std::fs::read_to_string("/proc/thread-self/net/dev"))??;
        let (_, counters) = devices.split_once("eth0:").context("the host has no link")?;
        // The first eight counters are about received packets.
        Ok(counters
            .split_whitespace()
            .nth(8)
            .context("a link has counters")?
            .parse()?)
    }

    /// Calls `action` on a thread in the host's namespace. Its sockets and child processes stay there.
    ///
    /// # Errors
    /// If the thread cannot enter the namespace.
    ///
    /// # Panics
    /// If `action` does.
    pub fn enter<T: Send>(&self, action: impl FnOnce() -> T + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| self.move_this_thread().map(|()| action()));
            inside.join().expect("an action panics only where a test would")
        })
    }

    /// Moves the calling thread into the host's namespace for good.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn move_this_thread(&self) -> Result<()> {
        let Some((namespace, _)) = &self.namespace else {
            return Ok(());
        };
        let moved = move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
        moved.with_context(|| format!("enter the network namespace of {}", self.name))
    }
}

/// Runs a command whose words contain no spaces.
fn run(command: &str) -> Result<()> {
    let (program, arguments) = command.split_once(' ').unwrap_or((command, ""));
    let output = Command::new(program).args(arguments.split(' ')).output();
    let output = output.with_context(|| format!("start {program}"))?;
    if !output.status.success() {
        bail!("{command}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
