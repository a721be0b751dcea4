//! A fresh Debian root with its own network, mounts and processes. It can reach nothing but its own loopback.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use e2e::{Process, wait, with_children};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{run, tool};

/// Unoptimised programs start slowly on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
const PATH: &str = "PATH=/usr/local/bin:/usr/sbin:/usr/bin";

/// A running root. All its processes end when it is dropped.
pub(super) struct Root {
    unshare: Process,
    /// The first process in the namespaces.
    init: u32,
    directory: TempDir,
}

/// A program that runs in a root.
pub(super) struct Service(Process);

impl Root {
    /// Starts a copy of one of the roots of `tools/build-roots`, which are built at the first call on a machine.
    pub(super) fn start(name: &str) -> Self {
        run(tool("setup").arg("roots"));
        let directory = tempfile::tempdir().unwrap();
        let (files, ready) = (directory.path().join("root"), directory.path().join("ready"));
        std::fs::create_dir(&files).unwrap();
        let archive = testkit::installed("KUIK_ROOTS").join(format!("{name}.tar"));
        let mut tar = Command::new("tar");
        run(tar.args(["--numeric-owner", "-xf"]).arg(archive).current_dir(&files));

        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--mount", "--pid", "--kill-child", "sh", "-ec"]);
        unshare.arg("ip link set lo up; mount -t proc proc root/proc; touch ready; exec sleep infinity");
        unshare.current_dir(directory.path());
        let mut unshare = Process::start(&mut unshare, &directory.path().join("unshare.log")).unwrap();
        let is_ready = || unshare.check().map(|()| ready.exists().then_some(()));
        wait::until(TIMEOUT, "the namespaces", is_ready).unwrap();
        Self {
            init: with_children(unshare.pid())[0],
            unshare,
            directory,
        }
    }

    /// Returns the path that a file of the root has outside it.
    pub(super) fn path(&self, inside: &str) -> PathBuf {
        self.directory.path().join("root").join(inside.trim_start_matches('/'))
    }

    /// Runs a script that must succeed, and returns its output.
    pub(super) fn run(&self, script: &str) -> String {
        run(&mut self.shell(script))
    }

    /// Starts a command line, and waits until an address of the root accepts connections.
    pub(super) fn serve(&self, command_line: &str, port: u16) -> Service {
        let log = self.directory.path().join(format!("{port}.log"));
        let mut process = Process::start(&mut self.shell(&format!("exec {command_line}")), &log).unwrap();
        let connect = format!("</dev/tcp/127.0.0.1/{port}");
        let is_open = || Ok((process.ended()?.is_some() || self.succeeds(&connect)).then_some(()));
        wait::until(TIMEOUT, command_line, is_open).unwrap();
        process.check().unwrap();
        Service(process)
    }

    /// Waits until a script succeeds.
    pub(super) fn wait_for(&self, script: &str) {
        wait::until(TIMEOUT, script, || Ok(self.succeeds(script).then_some(()))).unwrap();
    }

    /// Pulls all platforms of an image with this machine's skopeo, and returns the directory of its files.
    pub(super) fn pull(&self, image: &str) -> TempDir {
        let pulled = tempfile::tempdir().unwrap();
        let mut skopeo = self.on_network(Path::new("skopeo"));
        skopeo.args(["copy", "--all", "--insecure-policy", "--src-tls-verify=false"]);
        skopeo.arg(format!("docker://{image}"));
        run(skopeo.arg(format!("dir:{}", pulled.path().display())));
        pulled
    }

    /// Returns a command for a program of this machine, in the network of the root.
    pub(super) fn on_network(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string(), "--net"]).arg(program);
        command
    }

    fn succeeds(&self, script: &str) -> bool {
        self.shell(script).output().unwrap().status.success()
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string(), "--net", "--mount", "--pid"]);
        command.arg("chroot").arg(self.path("/"));
        command.args(["env", "-i", PATH, "HOME=/root", "LANG=C.UTF-8"]);
        command.args(["bash", "-e", "-o", "pipefail", "-c", script]);
        command
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        // unshare ignores SIGTERM. Nothing else can be done if the kill fails.
        let _ = self.unshare.kill();
    }
}

impl Service {
    /// Waits until the program has printed a text.
    pub(super) fn wait_for_output(&self, text: &str) {
        wait::until(TIMEOUT, text, || Ok(self.0.log_tail().contains(text).then_some(()))).unwrap();
    }

    /// Stops the program with SIGTERM, and checks that it exits without an error.
    pub(super) fn stop(mut self) {
        // nsenter passes no signal on to its child.
        let program = with_children(self.0.pid())[0];
        kill_process(Pid::from_raw(program.try_into().unwrap()).unwrap(), Signal::TERM).unwrap();
        let status = self.0.wait_end(TIMEOUT).unwrap();
        assert!(status.success(), "{status}\n{}", self.0.log_tail());
    }
}
