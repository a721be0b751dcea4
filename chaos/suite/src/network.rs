//! Packet filters that cut hosts off. They exist only inside the hosts' namespaces, so nothing has to be removed.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use e2e::Host;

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
    restore_table(host, "filter", rules)
}

/// Changes one table of a host's iptables in one step.
pub(crate) fn restore_table(host: &Host, table: &str, rules: &str) -> Result<()> {
    let mut command = Command::new("iptables-restore");
    command
        .args(["-w", "--noflush"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = host.enter(|| command.spawn())?.context("start iptables-restore")?;
    let mut input = child.stdin.take().context("iptables-restore has no input")?;
    write!(input, "*{table}\n{rules}\nCOMMIT\n").context("write rules")?;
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
