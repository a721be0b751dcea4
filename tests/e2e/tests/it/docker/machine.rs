//! A machine without a network, on which a test runs dockerd, and has its own Docker Hub.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::{Process, isolation, wait};
use serde_json::Value;

/// Timeout of a command. Without an early error from their mirror, clients wait for three minutes.
const TIMEOUT: &str = "45s";
const START_DEADLINE: Duration = Duration::from_secs(60);

/// All its files are in memory, and its processes end with the test.
pub(super) struct Machine {
    directory: &'static Path,
    path: String,
    servers: Vec<Process>,
}

impl Machine {
    /// Runs the calling test again in new namespaces, and calls `test` there. `docker` is the variable for Docker's files.
    pub(super) fn run_test(docker: &str, test: impl FnOnce(&mut Self)) {
        if !isolation::is_inside() {
            return assert!(isolation::run_inside(&[]).unwrap().success());
        }
        let usr = testkit::installed(docker).join("usr").display().to_string();
        let mut machine = Self {
            directory: isolation::mount_directory().unwrap(),
            path: format!("{}/bin:{usr}/bin:{usr}/sbin:/usr/bin:/usr/sbin", isolation::DIRECTORY),
            servers: Vec::new(),
        };
        // Docker writes to /etc, /opt and /run.
        machine.sh(&format!(
            "ip link set lo up
             mkdir etc work .docker
             mount -t overlay -o lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/work overlay /etc
             mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /opt
             echo '127.0.0.1 localhost docker.io registry-1.docker.io' >hosts; mount --bind hosts /etc/hosts
             ln -s {usr}/libexec/docker/cli-plugins .docker/
             openssl req -x509 -newkey rsa:2048 -nodes -keyout hub.key -out hub.crt -subj /CN=hub \
               -addext subjectAltName=DNS:registry-1.docker.io"
        ));
        test(&mut machine);
    }

    /// Makes the registry at this URL the Docker Hub of the machine's clients.
    pub(super) fn start_hub(&mut self, url: &str) {
        let listener = "OPENSSL-LISTEN:443,fork,cert=hub.crt,key=hub.key,verify=0";
        self.start(
            "socat",
            &format!("{listener} {}", url.replace("http://", "TCP:")),
            "ss -ltn | grep ':443 '",
        );
    }

    pub(super) fn start_docker(&mut self, settings: &Value) {
        self.write("daemon.json", &settings.to_string());
        let flags = "--config-file daemon.json --data-root $PWD/data --bridge none --iptables=false --ip-forward=false";
        self.start("dockerd", flags, "docker version");
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.join(name), text).unwrap();
    }

    /// Runs commands that must succeed, and returns their output.
    pub(super) fn sh(&self, script: &str) -> String {
        self.try_sh(script).unwrap()
    }

    pub(super) fn try_sh(&self, script: &str) -> Result<String> {
        let output = self.command("timeout").args([TIMEOUT, "sh", "-ec", script]).output()?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    pub(super) fn start(&mut self, program: &str, arguments: &str, check: &str) {
        let log = self.directory.join(format!("{program}.log"));
        let script = format!("exec {program} {arguments}");
        let server = Process::start(self.command("sh").args(["-c", &script]), &log).unwrap();
        let started = wait::until(START_DEADLINE, program, || self.try_sh(check).map(Some));
        assert!(started.is_ok(), "{started:?}\n{}", server.log_tail());
        self.servers.push(server);
    }

    /// The environment names no other daemon, proxy or login.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.directory).env_clear().env("PATH", &self.path);
        command
            .env("HOME", self.directory)
            .env("SSL_CERT_FILE", self.directory.join("hub.crt"));
        command
    }
}
