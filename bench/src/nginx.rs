//! Starts nginx.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use e2e::Process;

use crate::server::{self, Address};

pub(crate) const KEEP_ALIVE: &str = "keepalive_requests 1000000000;";

/// Starts nginx with these sections in its section `http`.
pub(crate) fn start(address: Address, sections: &str, directory: &Path) -> Result<Process> {
    let file = |extension: &str| directory.join(format!("nginx-{}.{extension}", address.port));
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .iter()
        .map(|kind| format!("{kind}_temp_path {:?};\n", file(kind)))
        .collect();
    let config = format!(
        "user root;\ndaemon off;\npid {:?};\nerror_log stderr;\nworker_processes auto;\n\
         events {{ worker_connections 1024; }}\n\
         http {{\naccess_log off;\nsendfile on;\ntcp_nopush on;\n{KEEP_ALIVE}\n{temporary}{sections}\n}}\n",
        file("pid")
    );
    std::fs::write(file("conf"), config).context("write a configuration")?;
    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c"]).arg(file("conf"));
    server::start(&mut command, address, &file("log"))
}
