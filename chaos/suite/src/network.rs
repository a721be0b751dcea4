//! The network of a run: hosts on a bridge, each in its own network namespace, and packet filters that cut them off.
//!
//! All of it exists only inside the namespaces of this process, so runs cannot collide and nothing has to be removed.

use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use e2e::{Process, wait};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const BRIDGE: &str = "bridge";
const PREFIX_BITS: u8 = 24;
const START_DEADLINE: Duration = Duration::from_secs(10);

/// A machine of the network. A process that is started inside [`Host::enter`] stays in its namespace.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
    namespace: File,
    /// Keeps the namespace until the host is connected.
    _first_process: Process,
}

/// Packets that a host does not receive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blocked<'hosts> {
    pub(crate) at: &'hosts Host,
    /// All others if `None`.
    pub(crate) from: Option<&'hosts Host>,
    /// The part of the packets that is dropped, chosen at random.
    pub(crate) percent: u8,
}

/// A packet filter that is in effect until [`PacketFilter::lift`].
#[derive(Debug)]
pub(crate) struct PacketFilter<'hosts> {
    blocked: Vec<Blocked<'hosts>>,
    chain: String,
}

/// Creates the bridge that connects all hosts, in the namespace of this process.
pub(crate) fn create_bridge() -> Result<()> {
    run(&["ip", "link", "set", "lo", "up"])?;
    run(&["ip", "link", "add", BRIDGE, "type", "bridge"])?;
    run(&["ip", "link", "set", BRIDGE, "up"])
}

impl Host {
    /// Creates a host and connects it to the bridge. `directory` is for the log of its first process.
    pub(crate) fn create(name: &str, address: Ipv4Addr, directory: &Path) -> Result<Self> {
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
            namespace,
            _first_process: holder,
        };
        host.connect(pid)?;
        Ok(host)
    }

    fn connect(&self, pid: u32) -> Result<()> {
        let port = format!("to-{}", self.name);
        let (pid, address) = (pid.to_string(), format!("{}/{PREFIX_BITS}", self.address));
        run(&[
            "ip", "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &pid,
        ])?;
        run(&["ip", "link", "set", &port, "master", BRIDGE, "up"])?;
        self.enter(|| {
            run(&["ip", "link", "set", "lo", "up"])?;
            run(&["ip", "address", "add", &address, "dev", "eth0"])?;
            run(&["ip", "link", "set", "eth0", "up"])
        })?
    }

    /// Calls `action` on a thread in the host's namespace. Its sockets and child processes stay there.
    pub(crate) fn enter<T: Send>(&self, action: impl FnOnce() -> T + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| self.move_this_thread().map(|()| action()));
            inside.join().expect("an action panics only where a test would")
        })
    }

    /// Moves the calling thread into the host's namespace for good.
    pub(crate) fn move_this_thread(&self) -> Result<()> {
        let namespace = self.namespace.as_fd();
        let moved = move_into_link_name_space(namespace, Some(LinkNameSpaceType::Network));
        moved.with_context(|| format!("enter the network namespace of {}", self.name))
    }
}

impl<'hosts> Blocked<'hosts> {
    /// Blocks all packets between two hosts.
    pub(crate) fn between(a: &'hosts Host, b: &'hosts Host) -> [Self; 2] {
        [Self::one_way(a, b), Self::one_way(b, a)]
    }

    /// Blocks all packets to `at` from another host.
    pub(crate) fn one_way(from: &'hosts Host, at: &'hosts Host) -> Self {
        let (from, percent) = (Some(from), 100);
        Self { at, from, percent }
    }

    fn rule(&self, chain: &str) -> String {
        let from = self
            .from
            .map(|host| format!(" -s {}", host.address))
            .unwrap_or_default();
        let chance = match self.percent {
            100 => String::new(),
            percent => format!(" -m statistic --mode random --probability 0.{percent:02}"),
        };
        format!("-A {chain} -i eth0{from}{chance} -j DROP")
    }
}

impl<'hosts> PacketFilter<'hosts> {
    /// Starts to block. `number` must be unique among the barriers that are in effect.
    pub(crate) fn raise(number: usize, blocked: Vec<Blocked<'hosts>>) -> Result<Self> {
        let chain = format!("fault-{number}");
        let barrier = Self { blocked, chain };
        for host in barrier.hosts() {
            let rules = barrier.blocked.iter().filter(|blocked| std::ptr::eq(blocked.at, host));
            let rules: Vec<String> = rules.map(|blocked| blocked.rule(&barrier.chain)).collect();
            let (chain, rules) = (&barrier.chain, rules.join("\n"));
            restore(host, &format!(":{chain} - [0:0]\n{rules}\n-I INPUT -j {chain}"))?;
        }
        Ok(barrier)
    }

    /// Returns the number of packets that were dropped so far.
    pub(crate) fn n_dropped(&self) -> Result<u64> {
        let list = ["-w", "-vnxL", &self.chain];
        let mut sum = 0;
        for host in self.hosts() {
            let output = host.enter(|| Command::new("iptables").args(list).output())?;
            let output = output.context("start iptables")?;
            ensure!(output.status.success(), "iptables {list:?}: {}", output.status);
            sum += dropped_in(&String::from_utf8_lossy(&output.stdout));
        }
        Ok(sum)
    }

    /// Lets all packets pass again.
    pub(crate) fn lift(self) -> Result<()> {
        let chain = &self.chain;
        let rules = format!("-D INPUT -j {chain}\n-F {chain}\n-X {chain}");
        self.hosts().into_iter().try_for_each(|host| restore(host, &rules))
    }

    /// Returns the hosts with a filter, each once.
    fn hosts(&self) -> Vec<&'hosts Host> {
        let mut hosts: Vec<&Host> = Vec::new();
        for blocked in &self.blocked {
            if !hosts.iter().any(|host| std::ptr::eq(*host, blocked.at)) {
                hosts.push(blocked.at);
            }
        }
        hosts
    }
}

/// Changes a host's packet filter in one step.
fn restore(host: &Host, rules: &str) -> Result<()> {
    let mut command = Command::new("iptables-restore");
    command
        .args(["-w", "--noflush"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = host.enter(|| command.spawn())?.context("start iptables-restore")?;
    let mut input = child.stdin.take().context("iptables-restore has no input")?;
    write!(input, "*filter\n{rules}\nCOMMIT\n").context("write rules")?;
    drop(input);
    let output = child.wait_with_output().context("wait for iptables-restore")?;
    if !output.status.success() {
        bail!("iptables-restore: {}: {rules}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Adds up the packets of all rules in a list of `iptables -vnxL CHAIN`: two lines of titles, then one line per rule that
/// starts with its number of packets.
fn dropped_in(list: &str) -> u64 {
    let counts = list.lines().skip(2).filter_map(|line| line.split_whitespace().next());
    counts.filter_map(|count| count.parse::<u64>().ok()).sum()
}

fn run(command: &[&str]) -> Result<()> {
    let output = Command::new(command[0]).args(&command[1..]).output();
    let output = output.with_context(|| format!("start {}", command[0]))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_packets_of_all_rules_are_counted() {
        let list = "Chain fault-1 (1 references)\n    pkts      bytes target     prot opt in     out     source   \
                    destination\n      12      720 DROP  0 -- eth0 * 10.90.0.10 0.0.0.0/0\n       3      180 DROP  0 -- \
                    eth0 * 10.90.0.11 0.0.0.0/0\n";
        assert_eq!(dropped_in(list), 15);
    }
}
