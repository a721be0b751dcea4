//! The program `kuik-proxy`: how it starts, which configurations it refuses, and when it ends.

mod handover;
mod program;
mod secrets;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use program::{check, free_address, start, start_within, until};
use testkit::Program;

fn get(address: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

fn refused(config: &str) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    let mut child = start(directory.path(), config);
    let status = until(|| child.try_wait().unwrap());
    let lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let error = lines
        .map(Result::unwrap)
        .find(|line| line.contains("error"))
        .unwrap_or_default();
    (status.code(), error)
}

#[test]
fn proxy_serves_within_a_second() {
    // One attempt is enough: others may have had to wait for a CPU.
    until(|| {
        let (directory, listen) = (tempfile::tempdir().unwrap(), free_address());
        let started = Instant::now();
        let mut child = start(directory.path(), &format!("listen = [\"{listen}\"]\n"));
        until(|| get(listen, "/v2/"));
        let took = started.elapsed();
        child.kill().unwrap();
        child.wait().unwrap();
        (took < Duration::from_secs(1)).then_some(())
    });
}

#[test]
fn proxy_serves_and_ends_with_its_parent() {
    let directory = tempfile::tempdir().unwrap();
    let (listen, admin) = (free_address(), free_address());
    let mut child = start(
        directory.path(),
        &format!("listen = [\"{listen}\"]\nadmin = \"{admin}\"\n"),
    );
    let answer = until(|| get(listen, "/v2/"));
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let ready = until(|| get(admin, "/readyz").filter(|answer| answer.starts_with("HTTP/1.1 200")));
    assert!(ready.ends_with("ready\n"), "{ready}");
    let metrics = get(admin, "/metrics").unwrap();
    assert!(metrics.contains("kube_image_keeper_proxy_requests_total"), "{metrics}");
    // The metrics have v1's names. No registry answers here.
    get(listen, "/v2/127.0.0.1/a/manifests/v1");
    let metrics = get(admin, "/metrics").unwrap();
    for line in [
        "kube_image_keeper_proxy_http_requests_total{registry=\"127.0.0.1\",statusCode=\"403\",cacheHit=\"false\"} 1",
        "kube_image_keeper_proxy_build_info{version=",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }

    drop(child.stdin.take());
    let status = until(|| child.try_wait().unwrap());
    assert!(status.success(), "{status}");
    assert!(
        TcpStream::connect(listen).is_err(),
        "runtimes try their next host at once"
    );
}

/// Accepts connections one after the other, closes them, and returns the first line of each.
fn first_lines(listener: TcpListener) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut line = String::new();
            // A connection without a line is no request.
            let read = BufReader::new(stream.unwrap()).read_line(&mut line);
            if read.is_err() || sender.send(line).is_err() {
                return;
            }
        }
    });
    lines
}

// In v1, with an HTTP proxy for outgoing traffic, its proxies connected to the cache through it too, unless
// configured otherwise.
#[test]
fn cache_nodes_are_not_reached_through_an_http_proxy() {
    let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
    let (node, http_proxy) = (listen(), listen());
    let (listen, out) = (free_address(), http_proxy.local_addr().unwrap());
    let config = format!(
        "listen = [\"{listen}\"]\n[[nodes]]\nordinal = 0\nregistry = \"http://{}\"\n",
        node.local_addr().unwrap()
    );
    let environment = ["http_proxy", "https_proxy", "all_proxy"].map(|name| (name, format!("http://{out}")));
    let directory = tempfile::tempdir().unwrap();
    let mut child = start_within(directory.path(), &config, &environment);
    let (node, http_proxy) = (first_lines(node), first_lines(http_proxy));
    let target = "/v2/quay.example/a/b/manifests/v1";
    until(|| get(listen, target));
    let line = until(|| node.try_recv().ok().filter(|line| line.contains("manifests")));
    assert!(line.contains(" /v2/"), "{line}");
    for line in http_proxy.try_iter().chain([until(|| http_proxy.try_recv().ok())]) {
        assert!(line.starts_with("CONNECT quay.example:443 "), "only the source: {line}");
    }
    drop(child.stdin.take());
    until(|| child.try_wait().unwrap());
}

#[test]
fn invalid_configuration_is_reported_in_one_line() {
    let (code, error) = refused("listen = [\"127.0.0.1:0\"]\nlisen = 1\n");
    assert_eq!(code, Some(2));
    assert!(error.contains("lisen") && error.contains("line 2"), "{error}");
    let (code, error) =
        refused("listen = [\"127.0.0.1:0\"]\n[tls]\nca = \"/no/ca\"\ncert = \"/no/cert\"\nkey = \"/no/key\"\n");
    assert_eq!(code, Some(2));
    assert!(error.contains("/no/"), "{error}");
}

#[test]
fn conflicting_settings_are_logged_at_startup_and_do_not_stop_the_proxy() {
    let (directory, listen) = (tempfile::tempdir().unwrap(), free_address());
    let path = directory.path().join("proxy.toml");
    let config = format!(
        "listen = [\"{listen}\"]\n[upstream]\nconnect_timeout_ms = 20000\nheader_timeout_ms = 10000\n\
         [upstream.hosts.\"private.test\"]\ninsecure = true\nca_files = [\"ca.pem\"]\n"
    );
    std::fs::write(&path, config).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kuik-proxy"));
    command.arg("--config").arg(&path).arg("--exit-with-stdin");
    let proxy = Program::start(&mut command, directory.path()).unwrap();
    until(|| get(listen, "/v2/"));
    let log = proxy.end();
    for names in [
        ["connect_timeout_ms", "header_timeout_ms"],
        ["insecure", "ca_files has no effect"],
    ] {
        let is_warning = |line: &str| line.contains("WARN") && names.iter().all(|name| line.contains(name));
        assert!(log.lines().any(is_warning), "{names:?}: {log}");
    }
}

#[test]
fn port_in_use_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let (code, error) = refused(&format!("listen = [\"{address}\"]\n"));
    assert_eq!(code, Some(1));
    assert!(
        error.contains(&address.to_string()) && error.contains("already in use"),
        "{error}"
    );
}

#[test]
fn check_is_quick_and_tells_whether_the_proxy_is_ready() {
    let directory = tempfile::tempdir().unwrap();
    let listen = free_address();
    // The cache node does not exist: the answer must not depend on the cache nodes.
    let config = format!(
        "listen = [\"{listen}\"]\ncheck_socket = {:?}\n[[nodes]]\nordinal = 0\nregistry = \"http://{}\"\n",
        directory.path().join("proxy.sock"),
        free_address(),
    );
    let mut child = start(directory.path(), &config);
    until(|| (check(directory.path()).0 == Some(0)).then_some(()));
    until(|| {
        let started = Instant::now();
        assert_eq!(check(directory.path()), (Some(0), String::new()));
        (started.elapsed() < Duration::from_millis(20)).then_some(())
    });

    drop(child.stdin.take());
    until(|| child.try_wait().unwrap());
    let (code, error) = check(directory.path());
    assert_eq!(code, Some(1));
    assert!(
        error.contains("no proxy answers") && error.lines().count() == 1,
        "{error}"
    );
}
