//! Starts the [floor](crate::floor) with as many proxies as kuik has.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use e2e::{Process, wait};

use super::{Contender, Contenders, Front, PROXIES, Role};
use crate::server::{Address, START_DEADLINE};

impl Contenders {
    pub(super) fn start_floor(&mut self, files: &Path) -> Result<()> {
        let (node, node_pid) = self.start_half("node", &files.to_string_lossy())?;
        let start = |_| {
            let (address, pid) = self.start_half("proxy", &node.authority())?;
            Ok(Front::new(&address.url(), pid))
        };
        let proxies = (0..PROXIES).map(start).collect::<Result<_>>()?;
        self.all.push(Contender {
            behind: vec![node_pid],
            ..Contender::with_fronts("floor", Role::Floor, proxies)?
        });
        Ok(())
    }

    fn start_half(&mut self, half: &str, behind: &str) -> Result<(Address, u32)> {
        let address = Address::free(false);
        let mut command = Command::new(std::env::current_exe().context("find this program")?);
        command.args(["serve-floor", half, &address.authority(), behind]);
        let log = self.directory.path().join(format!("floor-{}.log", address.port));
        let mut process = Process::start(&mut command, &log)?;
        wait::until(START_DEADLINE, "the floor to listen", || {
            process.check()?;
            Ok(TcpStream::connect(address.authority()).ok())
        })?;
        let pid = process.pid();
        self.processes.push(process);
        Ok((address, pid))
    }
}
