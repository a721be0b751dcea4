//! Tests of the errors for wrong arguments and settings: one line with the problem and the solution, and no new files.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

struct Fixture {
    dir: TempDir,
}

impl Fixture {
    /// Creates a directory with programs in `bin` that must not be started, because the errors come before that.
    fn new() -> Self {
        let fixture = Self {
            dir: tempfile::tempdir().unwrap(),
        };
        std::fs::create_dir(fixture.path("bin")).unwrap();
        for program in ["kuik-cache-node", "kuik-proxy"] {
            let path = fixture.path("bin").join(program);
            std::fs::write(&path, "#!/bin/sh\ntouch \"$(dirname \"$0\")/started\"\n").unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        }
        fixture
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    fn kuik(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kuik"));
        command.args(arguments).arg("--data").arg(self.path("data"));
        let ports = testkit::PortRange::reserve();
        command.env("KUIK_PORTS", ports.to_string());
        command.env("KUIK_BIN_DIR", self.path("bin")).output().unwrap()
    }

    /// Runs `kuik`, checks that it refuses the arguments, and returns its error.
    fn refused(&self, arguments: &[&str]) -> String {
        let output = self.kuik(arguments);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(!self.path("bin/started").exists(), "nothing may be started");
        let line = String::from_utf8(output.stderr).unwrap();
        assert_eq!(line.lines().count(), 1, "{line}");
        line
    }
}

#[test]
fn up_refuses_missing_programs() {
    let fixture = Fixture::new();
    std::fs::remove_file(fixture.path("bin/kuik-proxy")).unwrap();
    let line = fixture.refused(&["up"]);
    assert!(line.starts_with("error: binary kuik-proxy not found in "), "{line}");
    assert!(line.contains("KUIK_BIN_DIR"), "{line}");
}

#[test]
fn up_refuses_a_port_in_use() {
    let fixture = Fixture::new();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap().to_string();
    let line = fixture.refused(&["up", "--listen", &address]);
    assert!(line.contains(&format!("{address} is in use by ")), "{line}");
    assert!(line.contains("--listen"), "{line}");
    assert!(!fixture.path("data/cluster.toml").exists());
}

#[test]
fn up_refuses_an_unknown_configuration_key() {
    let fixture = Fixture::new();
    let config = fixture.path("kuik.toml");
    std::fs::write(&config, "[upstream.hosts.\"quay.io\"]\nurls = []\n").unwrap();
    let line = fixture.refused(&["up", "--config", config.to_str().unwrap()]);
    assert!(line.contains("kuik.toml line 2: unknown field `urls`"), "{line}");
}

#[test]
fn up_refuses_a_missing_configuration_file() {
    let line = Fixture::new().refused(&["up", "--config", "/nowhere/kuik.toml"]);
    assert!(
        line.contains("/nowhere/kuik.toml is unreadable: No such file"),
        "{line}"
    );
}

#[test]
fn up_refuses_a_non_loopback_address() {
    let line = Fixture::new().refused(&["up", "--listen", "0.0.0.0:7439"]);
    assert!(line.contains("loopback addresses only"), "{line}");
}

#[test]
fn up_refuses_the_data_of_another_cluster() {
    let fixture = Fixture::new();
    std::fs::create_dir_all(fixture.path("data/node-0")).unwrap();
    let line = fixture.refused(&["up", "--listen", "127.0.0.1:0"]);
    assert!(line.contains("data of another cluster"), "{line}");
}

#[test]
fn up_refuses_an_upstream_rule_without_a_url() {
    let output = Fixture::new().kuik(&["up", "--upstream", "quay.io"]);
    assert_eq!(output.status.code(), Some(2));
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains("write HOST=URL"), "{text}");
}

#[test]
fn queries_without_a_cluster_name_kuik_up() {
    let fixture = Fixture::new();
    for command in [&["status"][..], &["images"], &["explain", "docker.io/library/nginx"]] {
        let output = fixture.kuik(command);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let line = String::from_utf8(output.stderr).unwrap();
        assert!(line.contains("start one with kuik up"), "{line}");
    }
    assert!(is_empty(&fixture.path("data")), "queries write no files");
}

#[test]
fn queries_of_a_stopped_cluster_print_the_command_that_starts_it() {
    let fixture = Fixture::new();
    // Another process listens on the node's old address.
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap();
    std::thread::spawn(move || other.incoming().for_each(drop));
    let cluster = format!(
        "format = 1\n[proxy]\nlisten = [\"{address}\"]\nadmin = \"{address}\"\n[[nodes]]\nordinal = 0\n\
         listen = {{ client = \"{address}\", registry = \"{address}\", grpc = \"{address}\", admin = \"{address}\" }}\n"
    );
    std::fs::create_dir(fixture.path("data")).unwrap();
    std::fs::write(fixture.path("data/cluster.toml"), cluster).unwrap();
    let advice = format!("start it with kuik up --data {}", fixture.path("data").display());
    for command in [&["settle"][..], &["status"], &["images"], &["explain", "nginx"]] {
        let output = fixture.kuik(command);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let line = String::from_utf8(output.stderr).unwrap();
        assert!(line.contains(&advice) && line.lines().count() == 1, "{line}");
    }
}

#[test]
fn up_refuses_two_upstreams_for_one_host() {
    let rules = [
        "--upstream",
        "Docker.io=http://a.test",
        "--upstream",
        "docker.io=http://b.test",
    ];
    let line = Fixture::new().refused(&[&["up"][..], &rules].concat());
    assert!(
        line.contains("Docker.io=http://a.test and --upstream docker.io=http://b.test"),
        "{line}"
    );
}

#[test]
fn up_refuses_invalid_values() {
    let fixture = Fixture::new();
    let config = fixture.path("kuik.toml");
    for (text, expected) in [
        (
            "[storage]\nquota_bytes = 20\n",
            "kuik.toml line 2: storage.quota_bytes takes at least 201326592",
        ),
        (
            "[fill]\nin_flight_max = 0\n",
            "kuik.toml line 2: fill.in_flight_max takes a number of at least 1",
        ),
        (
            "[upstream.hosts.\"quay.io\"]\nca_files = \"/ca.pem\"\n",
            "takes a list: write ca_files = [\"…\"]",
        ),
    ] {
        std::fs::write(&config, text).unwrap();
        let line = fixture.refused(&["up", "--config", config.to_str().unwrap()]);
        assert!(line.contains(expected), "{line}");
    }
}

fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).map_or(true, |mut entries| entries.next().is_none())
}

#[test]
fn names_of_other_programs_get_a_hint() {
    for (wrong, right) in [
        ("drill", "chaos"),
        ("ls", "images"),
        ("list", "images"),
        ("pull", "warm"),
        ("ui", "page"),
    ] {
        let output = Fixture::new().kuik(&[wrong]);
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{text}");
        assert!(text.contains(&format!("tip: use kuik {right}. ")), "{text}");
        assert_eq!(text.matches("tip:").count(), 1, "{text}");
    }
}

#[test]
fn help_says_where_to_begin_and_has_examples_for_the_program_that_was_called() {
    let fixture = Fixture::new();
    let plugin = fixture.path("kubectl-kuik");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_kuik"), &plugin).unwrap();
    for (program, typed) in [
        (Path::new(env!("CARGO_BIN_EXE_kuik")), "kuik"),
        (&plugin, "kubectl kuik"),
    ] {
        let help =
            |words: &[&str]| String::from_utf8(Command::new(program).args(words).output().unwrap().stdout).unwrap();
        let text = help(&["--help"]);
        let (_, begin) = text.split_once("Where to begin:").unwrap();
        assert!(begin.contains(&format!("\n  {typed} status ")), "{text}");
        let text = help(&["help", "blobs", "move"]);
        assert!(
            text.contains(&format!("Examples:\n  {typed} blobs move --to")),
            "{text}"
        );
    }
}
