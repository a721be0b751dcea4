//! The program `kuik-webhook`: its ports, and configurations it refuses.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use testkit::free_port;

const SOON: Duration = Duration::from_secs(20);

struct Running {
    child: Child,
    _directory: tempfile::TempDir,
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended already.
        self.child.kill().ok();
        self.child.wait().unwrap();
    }
}

/// Starts the program without an API server.
fn start(listen: u16, admin: u16, settings: &str) -> Running {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("webhook.toml");
    let text = format!(
        "listen = \"127.0.0.1:{listen}\"\nadmin = \"127.0.0.1:{admin}\"\nnamespace = \"kuik\"\n\
         policy_file = \"/none\"\nserving = {{ cert = \"/none\", key = \"/none\" }}\n\
         nodes = [ {{ ordinal = 0, grpc = \"http://127.0.0.1:{node}\" }} ]\n\
         proxy = {{ namespace = \"kuik-proxy\", daemonset = \"kuik-proxy\" }}\n{settings}\n",
        node = free_port(),
    );
    std::fs::write(&config, text).unwrap();
    let kubeconfig = directory.path().join("kubeconfig");
    let text = format!(
        "{{apiVersion: v1, kind: Config, current-context: c, contexts: [{{name: c, context: {{cluster: c, user: c}}}}], \
         clusters: [{{name: c, cluster: {{server: 'http://127.0.0.1:{}'}}}}], users: [{{name: c, user: {{}}}}]}}",
        free_port()
    );
    std::fs::write(&kubeconfig, text).unwrap();
    let child = Command::new(env!("CARGO_BIN_EXE_kuik-webhook"))
        .arg("--config")
        .arg(config)
        .env("KUBECONFIG", kubeconfig)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    Running {
        child,
        _directory: directory,
    }
}

fn until<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(done) = attempt() {
            return done;
        }
        assert!(started.elapsed() < SOON, "too late");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn get(port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

#[test]
fn ports_are_configurable_and_readiness_names_missing_parts() {
    let (listen, admin) = (free_port(), free_port());
    let _running = start(listen, admin, "");
    until(|| get(admin, "/livez").filter(|answer| answer.ends_with("alive\n")));
    until(|| TcpStream::connect(("127.0.0.1", listen)).ok());
    // Each part reports its state once it has started.
    for part in ["policy: ", "certificate: ", "tier: "] {
        until(|| get(admin, "/readyz").filter(|answer| answer.contains(part)));
    }
}

#[test]
fn invalid_configuration_is_reported_in_one_line() {
    for (settings, reason) in [
        ("port = 1", "line 8: unknown field `port`"),
        ("replicas = 0", "line 8: replicas takes a number of at least 1"),
        ("proxy_port = 0", "configuration key proxy_port: must be at least 1"),
    ] {
        let mut running = start(free_port(), free_port(), settings);
        let status = until(|| running.child.try_wait().unwrap());
        let mut stderr = String::new();
        running
            .child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut stderr)
            .unwrap();
        assert_eq!(status.code(), Some(2), "{stderr}");
        assert!(
            stderr.starts_with("error: ") && stderr.lines().count() == 1 && stderr.contains(reason),
            "{stderr}"
        );
    }
}
