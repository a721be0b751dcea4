//! The guide for an office, as it is written. Its machines are loopback addresses, and `systemctl` does nothing: the tests start the
//! commands of the units.

use std::process::Command;

use e2e::wait;

use super::*;
use crate::faults::world::RECOVERY_MAX;

const UNIT: &str = include_str!("../../../../../packaging/systemd/kuik.service");

/// Returns the guide's first code block in a language after a text.
fn block(after: &str, language: &str) -> String {
    let guide = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/office.md")).unwrap();
    let (_, rest) = guide
        .split_once(after)
        .unwrap()
        .1
        .split_once(&format!("```{language}\n"))
        .unwrap();
    rest.split_once("```").unwrap().0.replace(".example", ".test")
}

struct Office<'a> {
    machine: &'a mut Machine,
    source: FakeRegistry,
    runtime: Runtime,
}

impl<'a> Office<'a> {
    fn open(machine: &'a mut Machine) -> Self {
        let runtime = Runtime::new().unwrap();
        let (source, programs) = (
            runtime.block_on(FakeRegistry::start()),
            e2e::current_programs().unwrap(),
        );
        source.push(&official("alpine"));
        let crane = Command::new("which").arg("crane").output().unwrap().stdout;
        machine.sh(&format!(
            "mount -t tmpfs tmpfs /var/lib; mkdir -p bin /etc/kuik /etc/containers/registries.conf.d; groupadd --force kuik
             ln -s {programs:?}/kuik {programs:?}/kuik-cache-node {} bin/; ln -s /bin/true bin/systemctl
             for n in 0 1 2; do echo 127.0.0.1$n cache-$n.test; echo 127.0.0.1$n cache.test; done >>hosts; echo multi on >/etc/host.conf
             openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=cache -addext subjectAltName=DNS:cache.test
             cat tls.crt >>hub.crt
             printf 'FROM alpine\\nCOPY Dockerfile /\\n' | install -D /dev/stdin context/Dockerfile
             {}
             cp /etc/kuik/accounts/ci token",
            String::from_utf8(crane).unwrap().trim(),
            block("## One machine", "sh")
        ));
        machine.write(
            "/etc/containers/registries.conf.d/kuik.conf",
            &block("### podman", "toml"),
        );
        Self {
            machine,
            source,
            runtime,
        }
    }

    fn share(&self, more: &str) -> String {
        format!(
            "{}{more}\n[upstream.hosts.'docker.io']\nurl = '{}'\n",
            block("## One machine", "toml"),
            self.source.url()
        )
    }

    fn start_service(&mut self) {
        let arguments = UNIT.lines().find_map(|line| line.strip_prefix("ExecStart=kuik "));
        self.machine.start(
            "kuik",
            &format!("{} --ready-file ready", arguments.unwrap()),
            "test -e ready",
        );
    }

    fn wait_for(&self, script: &str) {
        wait::until(RECOVERY_MAX, script, || self.machine.try_sh(script).map(Some)).unwrap();
    }

    /// Each client begins with an empty store, and reaches no registry but the cache.
    fn pull_with_all_clients(&self) {
        self.machine
            .sh(&format!("docker system prune -af; {}", block("## Clients", "sh")));
        let podman = "podman() { command podman --root $(mktemp -d -p $PWD) --storage-driver vfs --events-backend none \"$@\"; }";
        self.machine.sh(&format!("{podman}\n{}", block("### podman", "sh")));
        let ctr = "export CONTAINERD_ADDRESS=/run/docker/containerd/containerd.sock CONTAINERD_SNAPSHOTTER=native";
        self.machine.sh(&format!(
            "{ctr}\n{}ctr images rm --sync docker.io/library/alpine:latest",
            block("### containerd", "sh")
        ));
        self.machine
            .sh("crane pull cache.test:5003/docker.io/library/alpine crane.tar");
    }

    fn stop_source(&mut self) {
        self.runtime.block_on(self.source.stop());
    }
}

#[test]
#[ignore = "long: 30 s, needs Docker"]
fn one_machine_serves_clients_with_a_login() {
    with_new_clients(|machine| {
        let mut office = Office::open(machine);
        office.machine.write("/etc/kuik/kuik.toml", &office.share(""));
        office.start_service();
        office.machine.sh(&block("accounts_dir", "sh"));
        office
            .machine
            .sh("cd /var/lib/kuik; test ! -e node-1; grep 'quota_bytes = 20000000000' config/node-0.toml");
        office.machine.start_docker(&json!({"storage-driver": "vfs"}));
        office
            .machine
            .sh("! docker pull cache.test:5003/docker.io/library/alpine");
        office
            .machine
            .sh("! docker login cache.test:5003 --username other --password-stdin <token");

        office.pull_with_all_clients();
        office.wait_for("kuik explain alpine --exit-code --data /var/lib/kuik");
        office.stop_source();
        office.pull_with_all_clients();
    });
}

#[test]
#[ignore = "long: 50 s, needs Docker"]
fn three_machines_serve_without_the_source_and_one_of_them() {
    Machine::run_test(OLD, |machine| {
        let mut office = Office::open(machine);
        office
            .machine
            .sh(&(block("## Three machines", "sh") + &block("peers = [", "sh")));
        let settings = block("## Three machines", "toml") + &office.share("anonymous = true");
        for n in 0..3 {
            let own = settings
                .replacen("ordinal = 0", &format!("ordinal = {n}"), 1)
                .replace("[::]", &format!("127.0.0.1{n}"));
            office
                .machine
                .write(&format!("{n}.toml"), &own.replace("/cache-node", &format!("/{n}")));
            office.machine.start(
                "sh",
                &format!("-c 'echo $$ >{n}.pid; exec kuik-cache-node --config {n}.toml'"),
                "true",
            );
        }
        let status = block("Check the cluster", "sh").trim().to_owned();
        office.wait_for(&format!(
            "test $({status} | tee /dev/stderr | grep -cE ' (leader|follower)  ') = 3"
        ));
        let mut docker: serde_json::Value = serde_json::from_str(&block("### Docker", "json")).unwrap();
        docker["storage-driver"] = "vfs".into();
        office.machine.start_docker(&docker);
        let pull = |office: &Office<'_>| {
            office.pull_with_all_clients();
            office.machine.sh("docker system prune -af; docker pull alpine; docker system prune -af; DOCKER_BUILDKIT=1 docker build context");
        };
        pull(&office);
        office.wait_for(&status.replace("status", "explain alpine --exit-code"));
        office.wait_for(&format!("{status} --output json | grep '\"complete\": true'"));

        office.stop_source();
        office.machine.sh("kill -9 $(cat 0.pid)");
        pull(&office);
        office
            .machine
            .start("kuik", &status.replace("kuik status", "page"), "true");
        let lists_image = || {
            let images = String::from_utf8(e2e::http::get_bytes("http://127.0.0.1:7450/api/v1/images")?)?;
            Ok(images.contains("library/alpine").then_some(()))
        };
        wait::until(RECOVERY_MAX, "the page", lists_image).unwrap();
    });
}

#[test]
#[ignore = "long: 15 s, needs Docker"]
fn service_of_an_earlier_package_keeps_its_nodes_and_gets_no_quota() {
    Machine::run_test(OLD, |machine| {
        let mut office = Office::open(machine);
        office
            .machine
            .write("/etc/kuik/kuik.toml", &office.share("anonymous = true"));
        office.machine.sh(
            "kuik up --data /var/lib/kuik --config /etc/kuik/kuik.toml --ready-file ready >up.log 2>&1 &
             until test -e ready; do sleep 0.2; done; kuik warm alpine --data /var/lib/kuik; kill $!; wait",
        );
        office.stop_source();
        office.start_service();
        office.machine.sh("crane pull cache.test:5003/docker.io/library/alpine a.tar; cd /var/lib/kuik/config; test -e node-2.toml; ! grep quota *");
    });
}
