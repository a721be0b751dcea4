//! SeaweedFS as an S3 server with one bucket.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;
use testkit::free_port;

use crate::process::Process;
use crate::{http, wait};

const START_DEADLINE: Duration = Duration::from_secs(60);
pub(super) const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "tester"),
    ("AWS_SECRET_ACCESS_KEY", "canary-5e0c19d7a4"),
];

/// A running server.
#[derive(Debug)]
pub(super) struct Weed {
    process: Process,
    port: u16,
    /// The bucket in the filer, which needs no signatures.
    bucket: String,
    /// Files that it leaves outside its directory.
    sockets: Vec<String>,
    _directory: TempDir,
}

impl Weed {
    pub(super) fn start(program: &Path) -> Result<Self> {
        let directory = tempfile::tempdir().context("create a directory")?;
        let (port, filer_port) = (free_port(), free_port());
        let mut command = Command::new(program);
        command.current_dir(directory.path()).envs(KEYS);
        // `weed mini` would also start an admin server, which listens on all addresses.
        command.args([
            "server",
            "-dir=.",
            "-filer",
            "-s3",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
        ]);
        command.args(["-master.telemetry=false", "-master.peers=none", "-s3.port.iceberg=0"]);
        command.args(["-master.volumeSizeLimitMB=2048", "-volume.max=32"]);
        command.args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        let mut sockets = Vec::new();
        for (service, port) in [
            ("s3", port),
            ("filer", filer_port),
            ("master", free_port()),
            ("volume", free_port()),
        ] {
            let (grpc_port, socket) = reserve_socket(service, free_port)?;
            command.arg(format!("-{service}.port={port}"));
            command.arg(format!("-{service}.port.grpc={grpc_port}"));
            sockets.push(socket);
        }
        // Each further volume would be created only 15 seconds after the start.
        command.env("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1");
        let mut server = Self {
            process: Process::start(&mut command, &directory.path().join("weed.log"))?,
            port,
            bucket: format!("http://127.0.0.1:{filer_port}/buckets/images/"),
            sockets,
            _directory: directory,
        };
        wait::until(START_DEADLINE, "SeaweedFS to respond", || {
            server.process.check()?;
            let created = http::get(&format!("http://127.0.0.1:{port}/"));
            let created = created.and_then(|_| http::request("POST", &server.bucket, &[]));
            Ok(created.ok().filter(|response| response.status == 201))
        })?;
        Ok(server)
    }

    pub(super) fn url(&self) -> String {
        format!("s3://images?endpoint=http://127.0.0.1:{}", self.port)
    }

    pub(super) fn has_unfinished_uploads(&self) -> Result<bool> {
        let listing = http::request(
            "GET",
            &format!("{}.uploads/", self.bucket),
            &[("Accept", "application/json")],
        )?;
        Ok(String::from_utf8_lossy(&listing.bytes()?).contains("FullPath"))
    }
}

impl Drop for Weed {
    fn drop(&mut self) {
        // An orderly stop takes many seconds, and nothing is to be kept.
        self.process.kill().ok();
        for socket in &self.sockets {
            std::fs::remove_file(socket).ok();
        }
    }
}

/// Returns a gRPC port for a `service`, and the path of the Unix socket that SeaweedFS opens beside that port.
///
/// The parts of a server call each other through these sockets. Only the port tells the sockets of two servers apart,
/// and a test in its own network namespace may get the same ports. So an empty file reserves the path until the socket
/// replaces it.
fn reserve_socket(service: &str, mut next_port: impl FnMut() -> u16) -> Result<(u16, String)> {
    loop {
        let port = next_port();
        let socket = format!("/tmp/seaweedfs-{service}-grpc-{port}.sock");
        match File::create_new(&socket) {
            Ok(_) => return Ok((port, socket)),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error).with_context(|| format!("create {socket}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_are_offered_the_same_ports_get_different_sockets() {
        let service = format!("test-{}", fastrand::u64(..));
        let reserved = [(); 2].map(|()| {
            let mut ports = 1..;
            reserve_socket(&service, || ports.next().unwrap()).unwrap()
        });
        for (_, socket) in &reserved {
            std::fs::remove_file(socket).unwrap();
        }
        assert_eq!(reserved.map(|(port, _)| port), [1, 2]);
    }
}
