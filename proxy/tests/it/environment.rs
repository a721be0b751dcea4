//! The environment of the program `kuik-proxy`: its limit of open files, and the variables that all programs share.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(20);

struct Running {
    child: Child,
    listen: SocketAddr,
    _directory: tempfile::TempDir,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// Starts a proxy after these shell commands.
fn start(before: &str) -> Running {
    start_with(before, "")
}

/// The same, with additional configuration.
fn start_with(before: &str, settings: &str) -> Running {
    let directory = tempfile::tempdir().unwrap();
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, testkit::free_port()));
    let file = directory.path().join("proxy.toml");
    std::fs::write(&file, format!("listen = [\"{listen}\"]\n{settings}")).unwrap();
    let child = Command::new("sh")
        .args(["-c", &format!("{before} && exec \"$@\""), "sh"])
        .arg(env!("CARGO_BIN_EXE_kuik-proxy"))
        .arg("--config")
        .arg(file)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let running = Running {
        child,
        listen,
        _directory: directory,
    };
    until(|| status(listen).filter(|status| *status == 200));
    running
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

fn status(address: SocketAddr) -> Option<u16> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
        .write_all(b"GET /v2/ HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .ok()?;
    let mut answer = String::new();
    // A refused connection ends before the server has read the request.
    let _reset = stream.read_to_string(&mut answer);
    answer.split(' ').nth(1)?.parse().ok()
}

impl Running {
    fn process_file(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.child.id()).into()
    }

    fn open_files_max(&self) -> String {
        let limits = std::fs::read_to_string(self.process_file("limits")).unwrap();
        let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
        line.split_whitespace().nth(3).unwrap().to_owned()
    }

    fn n_threads(&self) -> usize {
        std::fs::read_dir(self.process_file("task"))
            .unwrap()
            .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok())
            .filter(|name| name.trim() == "kuik")
            .count()
    }
}

#[test]
fn proxy_raises_its_limit_of_open_files() {
    let proxy = start("ulimit -Sn 100 && ulimit -Hn 2000");
    assert_eq!(proxy.open_files_max(), "2000");
}

#[test]
fn proxy_without_descriptors_refuses_connections_at_once() {
    let proxy = start("ulimit -n 256");
    let idle: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(proxy.listen).unwrap()).collect();
    until(|| status(proxy.listen).filter(|status| *status == 503));
    drop(idle);
    until(|| status(proxy.listen).filter(|status| *status == 200));
}

#[test]
fn worker_threads_sets_the_number_of_threads() {
    for number in [1, 3, 7] {
        let proxy = start(&format!("export KUIK_WORKER_THREADS={number}"));
        // Threads for blocking work have the same name, but end soon.
        until(|| (proxy.n_threads() == number).then_some(()));
    }
}

#[test]
fn node_name_is_sent_to_the_cache_nodes() {
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = node.local_addr().unwrap();
    let settings = format!("[[nodes]]\nordinal = 0\nregistry = \"http://{address}\"\n");
    let _proxy = start_with("export KUIK_NODE_NAME=worker-7", &settings);
    // The proxy queries the cache nodes for known hosts without any pull.
    let (stream, _proxy_address) = node.accept().unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    assert!(head.iter().any(|line| line.ends_with(": worker-7")), "{head:?}");
}

/// Returns the log lines of a proxy up to the one that says "listening".
fn lines_until_it_listens(before: &str) -> Vec<String> {
    let mut proxy = start(before);
    let mut lines = Vec::new();
    for line in BufReader::new(proxy.child.stderr.take().unwrap()).lines() {
        lines.push(line.unwrap());
        if lines.last().unwrap().contains("listening") {
            break;
        }
    }
    lines
}

#[test]
fn log_format_sets_the_format_of_log_lines() {
    let text = lines_until_it_listens("true");
    assert!(text.last().unwrap().contains(" INFO "), "{text:?}");
    for line in lines_until_it_listens("export KUIK_LOG_FORMAT=json") {
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert!(line["level"].is_string() && line["message"].is_string(), "{line}");
    }
}

#[test]
fn log_sets_the_log_level() {
    let mut proxy = start("export KUIK_LOG=error");
    proxy.child.kill().unwrap();
    let mut lines = String::new();
    let mut stderr = proxy.child.stderr.take().unwrap();
    stderr.read_to_string(&mut lines).unwrap();
    assert_eq!(lines, "");
}

#[test]
fn invalid_number_of_threads_is_logged_and_ignored() {
    let mut proxy = start("export KUIK_WORKER_THREADS=many");
    let mut lines = BufReader::new(proxy.child.stderr.take().unwrap()).lines();
    let warning = lines.find(|line| line.as_ref().unwrap().contains("KUIK_WORKER_THREADS"));
    let warning = warning.unwrap().unwrap();
    assert!(
        warning.contains("many") && warning.contains("write a number from 1 to 16"),
        "{warning}"
    );
}
