//! Mirror mode: the process that keeps the runtime's files, beside a real proxy.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use e2e::{Process, program, wait};
use proto::mirror::MirrorReport;

use super::*;

/// A node whose proxy is in mirror mode.
struct Node {
    worker: Worker,
    root: PathBuf,
}

impl Node {
    fn start(world: &World) -> Self {
        let mut settings = world.settings(0, None);
        let keys = format!("check_socket = {:?}\nmirror = {{}}\n", settings.file("sock"));
        settings.configuration.insert_str(0, &keys);
        let root = settings.file("root");
        for directory in ["etc/containerd", "etc/containers"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        let worker = Worker::start(settings).unwrap();
        Self { worker, root }
    }

    fn start_writer(&self, log: &str, argument: &str) -> Process {
        let settings = self.worker.settings();
        let mut command = Command::new(program("kuik-proxy").unwrap());
        command.args(["mirror", argument, "--port", &self.worker.port.to_string()]);
        command
            .arg("--root")
            .arg(&self.root)
            .arg("--socket")
            .arg(settings.file("sock"));
        Process::start(&mut command, &settings.file(log)).unwrap()
    }

    fn wait_for_file(&self, path: &str, exists: bool) {
        let what = format!("{path} to exist: {exists}");
        wait::until(SOON, &what, || {
            Ok((self.root.join(path).exists() == exists).then_some(()))
        })
        .unwrap();
    }

    fn report(&self) -> MirrorReport {
        serde_json::from_str(&self.worker.document("mirror").unwrap()).unwrap()
    }
}

#[test]
fn entries_exist_only_while_the_proxy_is_healthy() {
    const ENTRY: &str = "etc/containerd/certs.d/_default/hosts.toml";
    let world = World::start(1);
    let node = Node::start(&world);
    let mut writer = node.start_writer("writer", "--config-path=/etc/containerd/certs.d");
    node.wait_for_file(ENTRY, true);
    node.worker.process().pause().unwrap();
    node.wait_for_file(ENTRY, false);
    node.worker.process().resume().unwrap();
    node.wait_for_file(ENTRY, true);
    assert!(writer.stop().unwrap().success());
    assert_eq!(fs::read_dir(node.root.join("etc/containerd")).unwrap().count(), 0);
}

/// skopeo reads the drop-in with the same library as CRI-O.
#[test]
fn drop_in_for_crio_serves_a_public_image_in_an_outage() {
    const DROP_IN: &str = "etc/containers/registries.conf.d/50-kuik.conf";
    let mut world = World::start(1);
    let node = Node::start(&world);
    let _writer = node.start_writer("writer", "--crio-registry=registry.test");
    node.wait_for_file(DROP_IN, true);
    assert!(!node.report().used);
    let copy = |name: &str| {
        let mut skopeo = Command::new("skopeo");
        skopeo.arg("--registries-conf").arg(node.root.join(DROP_IN));
        skopeo.args([
            "copy",
            "--quiet",
            "--preserve-digests",
            "docker://registry.test/library/app:latest",
        ]);
        let output = skopeo
            .arg(format!("dir:{}", node.root.join(name).display()))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    copy("first");
    assert!(node.report().used);
    world.stop_source();
    copy("second");
}

#[test]
#[ignore = "long: 60 s, needs earlier releases"]
fn upgrade_of_the_cache_nodes_fails_no_rollout_and_entries_wait_for_the_last_one() {
    const ENTRY: &str = "etc/containerd/certs.d/_default/hosts.toml";
    /// Longer than a proxy needs to ask the cache nodes, and its writer to ask the proxy.
    const NOTICED: Duration = Duration::from_secs(8);
    let mut world = World::of(3, Auth::Anonymous, &e2e::released(e2e::SECOND_RELEASE).unwrap());
    let node = Node::start(&world);
    let _writer = node.start_writer("writer", "--config-path=/etc/containerd/certs.d");
    let workers = [1, 2, 3].map(|number| Worker::start(world.settings(number, Some(1))).unwrap());
    for ordinal in 0..3 {
        world.rollout().run(&workers).unwrap();
        std::thread::sleep(NOTICED);
        assert!(node.report().files.unwrap().problem.unwrap().contains("cache node"));
        assert!(!node.root.join(ENTRY).exists());
        world.cache.restart(ordinal, &current_programs().unwrap()).unwrap();
    }
    node.wait_for_file(ENTRY, true);
    world.rollout().run(&workers).unwrap();
    assert!(received(&workers, "peer") > 0);
}

#[test]
fn every_accepted_login_of_a_namespace_works_in_an_outage() {
    let logins = [("user", "wrong"), ("user", "right"), ("second", "other")].map(|(user, password)| Credential {
        username: user.to_owned(),
        password: password.to_owned(),
        origin: format!("team/{password}"),
    });
    let accounts = logins[1..]
        .iter()
        .map(|login| (login.username.clone(), login.password.clone()));
    let mut world = World::of(1, Auth::Accounts(accounts.collect()), &current_programs().unwrap());
    // The pod with the last login has ended before the grant is renewed.
    for offered in [&logins[..], &logins[..2]] {
        let request = GrantRequest {
            namespace: "team".to_owned(),
            reference: "registry.test/library/app:latest".to_owned(),
            credentials: offered.to_vec(),
        };
        let reply = world.cache.call(0, async |mut node| node.grant(request).await);
        assert_eq!(reply.unwrap().outcome(), GrantOutcome::Granted);
    }
    let workers = world.workers(1);
    let pull = |world: &World, login| {
        Rollout {
            login: Some(login),
            ..world.quick_rollout()
        }
        .run(&workers)
    };
    pull(&world, RIGHT_LOGIN).unwrap();
    world.cache.wait_idle().unwrap();
    world.stop_source();

    pull(&world, "Basic c2Vjb25kOm90aGVy").unwrap();
    pull(&world, WRONG_LOGIN).unwrap_err();
}
