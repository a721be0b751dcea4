//! Tests of `kuik up --demo` with the real programs: three nodes and a proxy. An image is pulled through them, also
//! without its source and with a node killed, and no process stays when `kuik up` itself is killed.
//!
//! The programs must be built (`make test` does it); `kuik` finds them in its own directory.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use oci::Digest;
use serde_json::Value;
use tempfile::TempDir;
use testkit::PortRange;

/// Changed settings alone take half a minute to apply.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const IMAGE: &str = "demo.kuik.local/demo/hello";

/// Stays reserved between two runs with the same data.
static PORTS: LazyLock<PortRange> = LazyLock::new(PortRange::reserve);

struct Running {
    dir: TempDir,
    kuik: Process,
    ready: Value,
}

/// A `kuik up` that is killed at the end of the test, and its children with it.
struct Process(Child);

impl Running {
    fn start() -> Self {
        Self::start_in(tempfile::tempdir().unwrap())
    }

    fn start_in(dir: TempDir) -> Self {
        Self::start_with(dir, &[])
    }

    fn start_with(dir: TempDir, arguments: &[&str]) -> Self {
        let kuik = Command::new(env!("CARGO_BIN_EXE_kuik"))
            .env("KUIK_PORTS", PORTS.to_string())
            .args(["up", "--demo", "--listen", "127.0.0.1:0", "--copies", "3"])
            .args(arguments)
            .arg("--data")
            .arg(dir.path().join("data"))
            .arg("--ready-file")
            .arg(dir.path().join("ready.json"))
            .stdout(std::fs::File::create(dir.path().join("out")).unwrap())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        let ready = Value::Null;
        let kuik = Process(kuik);
        let mut running = Self { dir, kuik, ready };
        running.ready = wait_for("the cluster to come up", || {
            let ended = running.kuik.0.try_wait().unwrap();
            assert_eq!(ended, None, "kuik up ended");
            running.ready_file()
        });
        running
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn ready_file(&self) -> Option<Value> {
        let text = std::fs::read(self.path("ready.json")).ok()?;
        serde_json::from_slice(&text).ok()
    }

    fn node_pid(&self, ordinal: usize) -> u64 {
        self.ready_file().unwrap()["nodes"][ordinal]["pid"].as_u64().unwrap()
    }

    /// All processes of the cluster, the demo's source included.
    fn pids(&self) -> Vec<u64> {
        let nodes = (0..3).map(|ordinal| self.node_pid(ordinal));
        let proxy = self.ready["proxy"]["pid"].as_u64().unwrap();
        nodes.chain([proxy, self.source_pid()]).collect()
    }

    /// The process id of the source registry, from the `kill` command in the banner.
    fn source_pid(&self) -> u64 {
        let banner = std::fs::read_to_string(self.path("out")).unwrap();
        let command = banner.lines().find_map(|line| line.trim().strip_prefix("kill "));
        command.unwrap().parse().unwrap()
    }

    /// Runs a `kuik` command on this cluster and returns its JSON output.
    fn ask(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.text(&[arguments, &["--output", "json"]].concat())).unwrap()
    }

    /// Runs a `kuik` command on this cluster and returns its output.
    fn text(&self, arguments: &[&str]) -> String {
        let output = Command::new(env!("CARGO_BIN_EXE_kuik"))
            .args(arguments)
            .arg("--data")
            .arg(self.path("data"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Pulls the image for amd64 through the proxy as a runtime does, checking every digest.
    fn pull(&self) -> Vec<Digest> {
        let proxy = self.ready["proxy"]["url"].as_str().unwrap();
        let base = format!("{proxy}/v2/{IMAGE}");
        let index: Value = serde_json::from_slice(&get(&format!("{base}/manifests/1"))).unwrap();
        let child: Digest = index["manifests"][0]["digest"].as_str().unwrap().parse().unwrap();
        let manifest = get_verified(&base, "manifests", &child);
        let manifest: Value = serde_json::from_slice(&manifest).unwrap();
        let layers = manifest["layers"].as_array().unwrap();
        let blobs = layers.iter().chain([&manifest["config"]]);
        let blobs: Vec<Digest> = blobs
            .map(|blob| blob["digest"].as_str().unwrap().parse().unwrap())
            .collect();
        for blob in &blobs {
            get_verified(&base, "blobs", blob);
        }
        blobs.into_iter().chain([child]).collect()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _reaped = self.0.wait();
    }
}

fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let attempts = TIMEOUT.as_millis() / POLL_INTERVAL.as_millis();
    for _attempt in 0..attempts {
        if let Some(met) = condition() {
            return met;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    panic!("timed out after {TIMEOUT:?} waiting for {what}");
}

fn get_verified(base: &str, kind: &str, digest: &Digest) -> Vec<u8> {
    let bytes = get(&format!("{base}/{kind}/{digest}"));
    assert_eq!(Digest::sha256(&bytes), *digest);
    bytes
}

fn get(url: &str) -> Vec<u8> {
    let (head, body) = exchange(url);
    let text = || String::from_utf8_lossy(&body).into_owned();
    assert!(head.starts_with("http/1.1 200"), "{url}: {head}\n{}", text());
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    assert_eq!(length.unwrap().parse(), Ok(body.len()));
    body
}

/// Sends a GET and returns the head of the response, in lower case, and its body.
fn exchange(url: &str) -> (String, Vec<u8>) {
    let (address, path) = url.trim_start_matches("http://").split_once('/').unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!("GET /{path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
    let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();
    (head, answer.split_off(end + 4))
}

fn kill(pid: u64, signal: &str) {
    let killed = Command::new("kill").args([signal, &pid.to_string()]).status().unwrap();
    assert!(killed.success());
}

/// Whether the process runs. A zombie that nobody has reaped yet does not.
fn is_running(pid: u64) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
    status.is_ok_and(|status| !status.contains("State:\tZ"))
}

#[test]
fn image_is_served_without_its_source_and_one_node() {
    let running = Running::start();
    let first = running.pull();
    wait_for("every copy to be made", || {
        let explained = running.ask(&["explain", &format!("{IMAGE}:1"), "--platform", "linux/amd64"]);
        let status = running.ask(&["status"]);
        let made = status["copies"]["complete"] == true && status["copies"]["expected"].as_u64() > Some(0);
        (made && explained["cached"] == true).then_some(())
    });
    kill(running.source_pid(), "-KILL");
    assert_eq!(running.pull(), first, "without the source");
    let pid = running.node_pid(0);
    kill(pid, "-KILL");
    assert_eq!(running.pull(), first, "without node-0");
    wait_for("node-0 to restart", || (running.node_pid(0) != pid).then_some(()));
    wait_for("node-0 to be back", || {
        (running.ask(&["status"])["nodes"][0]["state"] == "ok").then_some(())
    });
    let images = running.ask(&["images"]);
    assert_eq!(images["images"][0]["repository"], IMAGE);
}

#[test]
#[ignore = "long: 15 s"]
fn wrong_url_gets_advice_and_its_correction_applies_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kuik.toml");
    let set_url = |url: &str| {
        let rule = format!("[upstream.hosts.\"late.test\"]\nurl = \"{url}\"\n");
        std::fs::write(&file, rule).unwrap();
    };
    // This server closes every connection.
    let wrong = TcpListener::bind("127.0.0.1:0").unwrap();
    set_url(&format!("http://{}", wrong.local_addr().unwrap()));
    std::thread::spawn(move || wrong.incoming().for_each(drop));
    let running = Running::start_with(dir, &["--config", file.to_str().unwrap()]);
    let proxy = running.ready["proxy"]["url"].as_str().unwrap();
    let manifest = format!("{proxy}/v2/late.test/demo/hello/manifests/1");
    assert!(!exchange(&manifest).0.starts_with("http/1.1 200"));
    for command in [&["status"][..], &["explain", "late.test/demo/hello:1"]] {
        wait_for("advice on where to change the URL", || {
            running
                .text(command)
                .contains("[upstream.hosts.\"HOST\"]")
                .then_some(())
        });
    }
    let banner = std::fs::read_to_string(running.path("out")).unwrap();
    let (_, source) = banner.split_once("a small registry at ").unwrap();
    set_url(source.split_once(".\n").unwrap().0);
    wait_for("the new settings to be used", || {
        exchange(&manifest).0.starts_with("http/1.1 200").then_some(())
    });
}

#[test]
fn cluster_runs_on_if_the_ready_file_cannot_be_written() {
    let running = Running::start();
    let first = running.pull();
    // A directory at the path of the temporary file, which `kuik up` writes before it replaces the ready file.
    let obstacle = running.path(&format!("ready.json.{}.tmp", running.kuik.0.id()));
    std::fs::create_dir(&obstacle).unwrap();
    let pid = running.node_pid(0);
    kill(pid, "-KILL");
    wait_for("node-0 to end", || (!is_running(pid)).then_some(()));
    wait_for("node-0 to be back", || {
        (running.ask(&["status"])["nodes"][0]["state"] == "ok").then_some(())
    });
    assert_eq!(running.pull(), first);
    std::fs::remove_dir(&obstacle).unwrap();
    wait_for("the ready file to name the new process", || {
        (running.node_pid(0) != pid).then_some(())
    });
}

#[test]
fn all_processes_end_when_kuik_up_is_killed() {
    let mut running = Running::start();
    let pids = running.pids();
    assert!(pids.iter().all(|pid| is_running(*pid)));
    running.kuik.0.kill().unwrap();
    running.kuik.0.wait().unwrap();
    wait_for("every process to end", || {
        (!pids.iter().any(|pid| is_running(*pid))).then_some(())
    });
}

#[test]
fn sigterm_stops_all_processes_and_the_next_start_restores_the_cluster() {
    let mut running = Running::start();
    let pids = running.pids();
    let cluster = running.ready["cluster_id"].clone();
    kill(running.kuik.0.id().into(), "-TERM");
    assert!(running.kuik.0.wait().unwrap().success());
    assert!(!pids.iter().any(|pid| is_running(*pid)));
    assert!(!running.path("ready.json").exists());
    let again = Running::start_in(running.dir);
    assert_eq!(again.ready["cluster_id"], cluster);
}

#[test]
#[ignore = "long: 35 s"]
fn pulls_work_if_one_node_cannot_start() {
    let mut running = Running::start();
    let first = running.pull();
    kill(running.kuik.0.id().into(), "-TERM");
    assert!(running.kuik.0.wait().unwrap().success());
    let node = running.path("data").join("node-2");
    std::fs::rename(&node, running.path("elsewhere")).unwrap();
    std::fs::write(&node, "not a directory").unwrap();
    let degraded = Running::start_in(running.dir);
    assert_eq!(degraded.pull(), first);
    assert_eq!(degraded.ready["nodes"][2]["id"], Value::Null);
    let status = degraded.ask(&["status"]);
    assert_ne!(status["nodes"][2]["state"], "ok", "{status}");
}
