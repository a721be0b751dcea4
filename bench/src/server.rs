//! Starts a server at a free port.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use e2e::{Process, cpu_seconds, http, wait, with_children};
use testkit::free_port;

pub(crate) const START_DEADLINE: Duration = Duration::from_secs(20);

/// The address of a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Address {
    ip: Ipv4Addr,
    pub(crate) port: u16,
    has_tls: bool,
}

impl Address {
    pub(crate) fn free(has_tls: bool) -> Self {
        Self::free_at(Ipv4Addr::LOCALHOST, has_tls)
    }

    pub(crate) fn free_at(ip: Ipv4Addr, has_tls: bool) -> Self {
        let port = free_port();
        Self { ip, port, has_tls }
    }

    pub(crate) fn authority(self) -> String {
        format!("{}:{}", self.ip, self.port)
    }

    pub(crate) fn url(self) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.authority())
    }
}

/// Starts a server, and waits until it responds. Servers with TLS respond to a plain request with an error.
pub(crate) fn start(command: &mut Command, address: Address, log: &Path) -> Result<Process> {
    let mut process = Process::start(command, log)?;
    let url = format!("http://{}/", address.authority());
    wait::until(START_DEADLINE, "a server to respond", || {
        process.check()?;
        Ok(http::get(&url).ok())
    })?;
    Ok(process)
}

/// Returns the CPU time that these processes and their children have used so far.
pub(crate) fn cpu_seconds_of(pids: &[u32]) -> Result<f64> {
    pids.iter().flat_map(|pid| with_children(*pid)).map(cpu_seconds).sum()
}
