//! Docker, and other clients on a machine with `kuik up`.

mod archives;
mod machine;
mod office;

use e2e::{Cluster, SourceRegistry, built_by};
use serde_json::json;
use testkit::{FakeRegistry, Fault, Image, On, Stage, image};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::archives::{Laptop, signature_of};
use crate::faults::world::{HOST, World, name};
use crate::like_direct::table::{self, Route, Work};
use machine::Machine;

const OLD: &str = "KUIK_OLD_DOCKER";

#[test]
#[ignore = "needs Docker"]
fn docker_20_pulls_and_builds_with_and_without_the_source() {
    Machine::run_test(OLD, |machine| pull_and_build(machine, false));
}

#[test]
#[ignore = "long: 60 s, needs Docker"]
fn docker_26_works_with_the_classic_store() {
    with_new_clients(|machine| pull_and_build(machine, false));
}

#[test]
#[ignore = "long: 60 s, needs Docker"]
fn docker_26_works_with_the_containerd_store() {
    with_new_clients(|machine| pull_and_build(machine, true));
}

#[test]
#[ignore = "long: 30 s, needs Docker"]
fn docker_26_pulls_like_directly() {
    with_new_clients(|machine| {
        machine.start_docker(&json!({ "features": { "containerd-snapshotter": true } }));
        // The store is emptied after each pull, so the pulls take turns.
        let machine = std::sync::Mutex::new(machine);
        table::run_client(&Work::PULLS, &Route::BY_NAME, &|work, address, image| {
            let name = address.name(work, image);
            let script = format!("docker pull {name} | grep ^Digest:; docker rmi {name} >/dev/null");
            machine.lock().unwrap().try_sh(&script)
        });
    });
}

#[test]
#[ignore = "long: 40 s, needs Docker"]
fn mirror_entry_of_the_manual_lets_skopeo_and_podman_turn_to_the_registry() {
    Machine::run_test(OLD, |machine| {
        let mut world = start_cache();
        let manual = include_str!("../../../../docs/start/local.md");
        let entry = manual
            .split("```")
            .find_map(|block| block.strip_prefix("toml").filter(|text| text.contains("[[registry]]")));
        machine.write(
            "registries.conf",
            &entry.unwrap().replace("localhost:7439", &world.cluster.localhost()),
        );
        let pull = |name: &str| {
            format!(
                "export CONTAINERS_REGISTRIES_CONF=$PWD/registries.conf
                 skopeo --registries-conf registries.conf copy docker://{name} dir:$(mktemp -d -p .)
                 podman --root $(mktemp -d -p $PWD) --storage-driver vfs --events-backend none pull docker.io/library/{name}"
            )
        };
        world.source.push(&official("cached"));
        machine.sh(&pull("cached"));
        assert_turns_to_the_registry(machine, &mut world, pull);
    });
}

#[test]
#[ignore = "long: 30 s, needs Docker"]
fn cosign_verifies_again_without_the_source() {
    with_new_clients(|machine| {
        let mut source = SourceRegistry::start().unwrap();
        let cluster = Cluster::builder()
            .nodes(1)
            .upstream(HOST, &source.url())
            .start()
            .unwrap();
        let cosign = format!("COSIGN_PASSWORD= {}", testkit::installed("KUIK_COSIGN").display());
        let (name, at_source) = (format!("{HOST}/library/docker:1"), source.authority());
        machine.sh(&format!("{cosign} generate-key-pair"));
        machine.sh(&format!(
            "{cosign} sign --yes --key cosign.key --tlog-upload=false {at_source}/library/docker:1"
        ));
        let verify = format!(
            "{cosign} verify --key cosign.pub --insecure-ignore-tlog {}/{name}",
            cluster.localhost()
        );
        machine.sh(&format!("{cosign} save --dir saved {at_source}/library/docker:1"));
        let verified = machine.sh(&verify);
        let digest = e2e::image::digests(cluster.proxy_url(), &name).unwrap().top;
        cluster.wait_complete(&name).unwrap();
        cluster
            .wait_complete(&format!("{HOST}/library/docker:{}.sig", digest.replace(':', "-")))
            .unwrap();
        source.stop();
        assert!(verified.contains(&digest));
        assert_eq!(machine.sh(&verify), verified);

        let air_gap = Cluster::builder()
            .nodes(1)
            .settings("upstream.offline = ['*']")
            .start()
            .unwrap();
        let (kuik, from, to) = (e2e::program("kuik").unwrap(), cluster.data(), air_gap.data());
        machine.sh(&format!(
            "{kuik:?} save --cached -o a.tar --data {from:?}; {kuik:?} load a.tar --data {to:?}"
        ));
        let verify = verify.replace(&cluster.localhost(), &air_gap.localhost());
        assert_eq!(machine.sh(&verify), verified);

        let copy = format!("{HOST}/library/copy:1");
        machine.sh(&format!("{kuik:?} load saved --name {copy} --data {to:?}"));
        assert_eq!(machine.sh(&verify.replace(&name, &copy)), verified);
    });
}

#[test]
#[ignore = "needs Docker"]
fn docker_20_podman_and_containerd_exchange_archives_with_kuik() {
    Machine::run_test(OLD, exchange_archives);
}

#[test]
#[ignore = "long: 40 s, needs Docker"]
fn docker_26_exchanges_archives_with_kuik() {
    with_new_clients(exchange_archives);
}

/// Each runtime loads what kuik has saved, and saves it again. kuik loads that, and Docker pulls it.
fn exchange_archives(machine: &mut Machine) {
    let (world, app) = (start_cache(), official("app"));
    let laptop = Laptop::with(&[&signature_of(&app)]);
    machine.start_docker(&json!({"storage-driver": "vfs"}));
    let (archive, name, kuik) = (laptop.archive(&app), name(&app), e2e::program("kuik").unwrap());
    let podman = "podman --root $PWD/podman --storage-driver vfs --events-backend none";
    let ctr = "ctr --address /run/docker/containerd/containerd.sock images";
    for (number, script) in (0..).zip([
        format!("docker load -i {archive}; docker tag {name} $new; docker save -o new.tar $new"),
        format!("{podman} load -i {archive}; {podman} tag {name} $new; {podman} save -o new.tar $new"),
        format!("{podman} tag {name} $new; {podman} save --format oci-archive -o new.tar $new"),
        format!(
            "{ctr} import --snapshotter native {archive}; {ctr} ls | grep {}; {ctr} tag {name} $new; {ctr} export new.tar $new",
            app.root()
        ),
    ]) {
        let (new, data) = (format!("{HOST}/built:{number}"), world.cluster.data());
        machine.sh(&format!("new={new}; {script}; {kuik:?} load --data {data:?} new.tar; rm new.tar; docker system prune -af"));
        let run = format!("docker export $(docker create {}/{new} none) | tar -xO name", world.cluster.localhost());
        assert_eq!(machine.sh(&run), "app");
    }
}

fn with_new_clients(test: impl FnOnce(&mut Machine)) {
    built_by("tools/setup", &["clients"]).unwrap();
    Machine::run_test("KUIK_NEW_DOCKER", test);
}

fn start_cache() -> World {
    World::start(|cluster, url| cluster.nodes(1).argument("--demo").upstream("docker.io", url))
}

fn official(name: &str) -> Image {
    image(&format!("library/{name}"))
        .tag("latest")
        .files(&[("name", name.as_bytes())])
        .index()
        .build()
}

fn pull_and_build(machine: &mut Machine, has_containerd_store: bool) {
    let mut world = start_cache();
    let proxy = world.cluster.localhost();
    machine.start_docker(&json!({
        "registry-mirrors": [format!("http://{proxy}")],
        "features": {"containerd-snapshotter": has_containerd_store},
        "storage-driver": if has_containerd_store { "native" } else { "vfs" },
    }));
    machine.sh(&format!("docker pull {proxy}/demo.kuik.local/demo/hello:1"));
    machine.sh("mkdir context; printf 'FROM base\\nCOPY Dockerfile /\\n' >context/Dockerfile");
    let ways = [
        (
            "named",
            format!("docker pull {proxy}/docker.io/library/named"),
            format!("{proxy}/docker.io/library/named"),
        ),
        ("mirrored", "docker pull mirrored".to_owned(), "mirrored".to_owned()),
        (
            "base",
            "docker build --tag built context".to_owned(),
            "built".to_owned(),
        ),
    ];
    ways.iter().for_each(|(name, ..)| world.source.push(&official(name)));
    let use_all = |world: &World| {
        for (name, command, result) in &ways {
            machine.sh(command);
            assert_eq!(
                machine.sh(&format!("docker export $(docker create {result} none) | tar -xO name")),
                *name
            );
            world
                .cluster
                .wait_complete(&format!("docker.io/library/{name}:latest"))
                .unwrap();
        }
        assert_eq!(
            machine.sh("docker system prune --all --force >/dev/null; docker images --quiet"),
            ""
        );
    };
    use_all(&world);
    world.stop_source();
    use_all(&world);
    let error = machine
        .try_sh(&format!("docker pull {proxy}/docker.io/library/uncached"))
        .unwrap_err();
    assert!(error.to_string().contains("connection refused"), "{error}");
    world.restart_source();
    assert_turns_to_the_registry(machine, &mut world, |name| format!("docker pull {name}"));
}

/// The registry hangs or limits the rate for kuik, but serves the client.
fn assert_turns_to_the_registry(machine: &mut Machine, world: &mut World, pull: impl Fn(&str) -> String) {
    let runtime = Runtime::new().unwrap();
    let direct = runtime.block_on(FakeRegistry::start());
    machine.start_hub(&direct.url());
    let limit = Fault::StatusWith(429, vec![("retry-after", "60".to_owned())]);
    for (name, fault) in [("hanging", Fault::Hang(Stage::Headers)), ("limited", limit)] {
        // The proxy must not remember earlier failures.
        world.cluster.restart().unwrap();
        direct.push(&official(name));
        world.source.push(&official(name));
        let fault = world.source.fault(On::manifests().method(http::Method::GET), fault);
        let began = Instant::now();
        machine.sh(&pull(name));
        let took = began.elapsed();
        println!("{name}: {took:.1?}");
        assert!(took.as_secs() < 20, "{name}: the mirror has held up the pull");
        assert!(fault.hits() > 0, "the client has not asked its mirror");
        fault.lift();
    }
}
