//! The program `kuik-controller`: its ports, and configurations that it refuses to start with.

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
        // The program may have ended by itself.
        self.child.kill().ok();
        self.child.wait().unwrap();
    }
}

/// Starts the program without an API server.
fn start(settings: &str) -> Running {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("controller.toml");
    std::fs::write(&config, format!("namespace = \"kuik\"\nfullname = \"f\"\n{settings}\n")).unwrap();
    let kubeconfig = directory.path().join("kubeconfig");
    let text = format!(
        "{{apiVersion: v1, kind: Config, current-context: c, contexts: [{{name: c, context: {{cluster: c, user: c}}}}], \
         clusters: [{{name: c, cluster: {{server: 'http://127.0.0.1:{}'}}}}], users: [{{name: c, user: {{}}}}]}}",
        free_port()
    );
    std::fs::write(&kubeconfig, text).unwrap();
    let child = Command::new(env!("CARGO_BIN_EXE_kuik-controller"))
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
        assert!(started.elapsed() < SOON, "timed out");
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
fn admin_port_serves_health_endpoints() {
    let admin = free_port();
    let _running = start(&format!("admin = \"127.0.0.1:{admin}\""));
    until(|| get(admin, "/livez").filter(|answer| answer.ends_with("alive\n")));
    until(|| get(admin, "/readyz").filter(|answer| answer.contains("kubernetes: lease: ")));
}

#[test]
fn invalid_configuration_is_reported_in_one_line() {
    for (settings, told) in [
        ("port = 1", "line 3: unknown field `port`"),
        (
            "expiry_delay_days = \"30d\"",
            "line 3: expiry_delay_days takes a number of days: write 30",
        ),
        ("proxy_port = 0", "configuration key proxy_port: must be at least 1"),
    ] {
        let mut running = start(settings);
        let status = until(|| running.child.try_wait().unwrap());
        let mut said = String::new();
        running.child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        assert_eq!(status.code(), Some(2), "{said}");
        assert!(
            said.starts_with("error: ") && said.lines().count() == 1 && said.contains(told),
            "{said}"
        );
    }
}

#[test]
fn value_without_effect_is_only_logged() {
    let admin = free_port();
    let mut running = start(&format!("admin = \"127.0.0.1:{admin}\"\narchitectures = [\"arm46\"]"));
    until(|| get(admin, "/livez"));
    running.child.kill().unwrap();
    let mut said = String::new();
    running.child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(
        said.contains("WARN") && said.contains("arm46") && said.contains("controller.toml"),
        "{said}"
    );
}
