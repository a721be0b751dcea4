//! Gives the archives of real programs to Docker or containerd and to kuik, and compares what they load.

use std::collections::BTreeMap;

use e2e::{Cluster, http};
use serde_json::{Value, json};

use super::machine::Machine;
use super::{OLD, official, with_new_clients};
use crate::archives::Laptop;
use crate::faults::world::name;

const CTR: &str = "ctr --address /run/docker/containerd/containerd.sock --namespace compared images";
const PODMAN: &str = "podman --root $PWD/podman --storage-driver vfs --events-backend none";

/// Who loads an archive besides kuik.
#[derive(Clone, Copy)]
enum Peer {
    /// Compared are the names, the digests of the configurations, and the layers.
    Docker,
    /// Compared are the names, and the digests of the manifests, which name the layers.
    Containerd,
}

#[test]
#[ignore = "needs Docker and crane"]
fn kuik_loads_what_docker_20_and_containerd_load() {
    Machine::run_test(OLD, compare);
}

#[test]
#[ignore = "long: 40 s, needs Docker and crane"]
fn kuik_loads_what_docker_26_and_containerd_load() {
    with_new_clients(compare);
}

fn compare(machine: &mut Machine) {
    let (laptop, images) = (Laptop::with(&[]), ["one", "two"].map(official));
    let cluster = Cluster::builder()
        .nodes(1)
        .settings("upstream.offline = ['*']")
        .start()
        .unwrap();
    machine.start_docker(&json!({"storage-driver": "vfs"}));
    let ([one, two], [one_name, two_name]) = (
        images.each_ref().map(|image| laptop.archive(image)),
        images.each_ref().map(name),
    );
    let both = format!("for archive in {one} {two}; do");
    let tag = |program: &str| {
        format!(
            "{program} tag {one_name} $r/app:1; {program} tag {one_name} $r/app:2; {program} tag {two_name} $r/base:1"
        )
    };
    let names = "$r/app:1 $r/app:2 $r/base:1";
    let docker = format!(
        "{both} docker load -i $archive; done; {}; docker save {names}",
        tag("docker")
    );
    let podman = format!("{both} {PODMAN} load -i $archive; done; {}; {PODMAN} save", tag(PODMAN));
    let ctr = format!(
        "{both} {CTR} import --no-unpack $archive; done; {}; {CTR} export new {names}",
        tag(CTR)
    );
    let skopeo = format!("skopeo --insecure-policy copy oci-archive:{one}");
    let on_path = std::env::var_os("PATH").unwrap();
    let crane = std::env::split_paths(&on_path)
        .map(|folder| folder.join("crane"))
        .find(|file| file.exists())
        .unwrap();
    let crane = format!(
        "{crane:?} mutate --platform linux/amd64 {}/library/one:latest",
        laptop.source.address()
    );
    let kuik = e2e::program("kuik").unwrap();
    for (number, (script, peer)) in (0..).zip([
        (format!("{docker} -o new"), Peer::Docker),
        (format!("{docker} -o plain; gzip <plain >new"), Peer::Docker),
        (format!("{docker} -o plain; xz <plain >new"), Peer::Docker),
        (format!("{docker} -o plain; bzip2 <plain >new"), Peer::Docker),
        (format!("{podman} -m -o new {names}"), Peer::Docker),
        (
            format!("{podman} --format oci-archive -o new $r/app:1"),
            Peer::Containerd,
        ),
        (format!("{crane} --label a=b --tag $r/app:1 --output new"), Peer::Docker),
        (ctr.clone(), Peer::Docker),
        (ctr, Peer::Containerd),
        (format!("{skopeo} docker-archive:new:$r/app:1"), Peer::Docker),
        (format!("{skopeo} oci-archive:new:$r/app:1"), Peer::Containerd),
    ]) {
        let registry = format!("case-{number}.test");
        let forget = format!("docker system prune -af; {CTR} ls -q | xargs -r {CTR} rm");
        machine.sh(&format!(
            "r={registry}; rm -f new; {script}; {forget}; {kuik:?} load --data {:?} new",
            cluster.data()
        ));

        let expected = peer.load(machine);

        assert!(!expected.is_empty(), "{script}");
        assert_eq!(loaded_by_kuik(&cluster, &registry, peer), expected, "{script}");
    }
}

impl Peer {
    /// Loads the file `new`, and describes each image by its name.
    fn load(self, machine: &Machine) -> BTreeMap<String, String> {
        let listed = machine.sh(&match self {
            Self::Docker => "docker load -i new >&2
                for name in $(docker images --format '{{.Repository}}:{{.Tag}}'); do
                  echo $name $(docker inspect --format '{{.Id}} {{json .RootFS.Layers}}' $name)
                done"
                .to_owned(),
            Self::Containerd => {
                format!("{CTR} import --no-unpack new >&2; {CTR} ls | awk '/^case-/ {{ print $1, $3 }}'")
            }
        });
        let rows = listed.lines().filter_map(|line| line.split_once(' '));
        rows.map(|(name, image)| (name.to_owned(), image.to_owned())).collect()
    }
}

fn loaded_by_kuik(cluster: &Cluster, registry: &str, peer: Peer) -> BTreeMap<String, String> {
    let listed = cluster.kuik(&["images", "--registry", registry]).unwrap();
    let describe = |row: &Value| {
        let [name, repository, digest] = ["name", "repository", "digest"].map(|key| row[key].as_str().unwrap());
        // This pull verifies every blob.
        e2e::image::digests(cluster.proxy_url(), name).unwrap();
        let get = |kind: &str, digest: &Value| {
            let url = format!(
                "{}/v2/{repository}/{kind}/{}",
                cluster.proxy_url(),
                digest.as_str().unwrap()
            );
            serde_json::from_slice::<Value>(&http::get_bytes(&url).unwrap()).unwrap()
        };
        let mut manifest = get("manifests", &row["digest"]);
        if manifest["manifests"].is_array() {
            manifest = get("manifests", &manifest["manifests"][0]["digest"]);
        }
        let config = &manifest["config"]["digest"];
        let image = match peer {
            Peer::Docker => format!(
                "{} {}",
                config.as_str().unwrap(),
                get("blobs", config)["rootfs"]["diff_ids"]
            ),
            Peer::Containerd => digest.to_owned(),
        };
        (name.to_owned(), image)
    };
    listed["images"].as_array().unwrap().iter().map(describe).collect()
}
