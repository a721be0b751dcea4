//! `kuik save` and `kuik load`.

mod combinations;
mod forms;
mod loading;
mod saving;
mod whole;

use std::path::PathBuf;
use std::process::{Command, Output};

use e2e::{Cluster, ClusterBuilder, image::digests as pulled};
use tempfile::TempDir;
use testkit::{FakeRegistry, Image, image};
use tokio::runtime::Runtime;

use crate::faults::world::{HOST, digests, name};

/// A machine that reaches a registry, and has no cache.
pub(crate) struct Laptop {
    pub(crate) source: FakeRegistry,
    directory: TempDir,
    _runtime: Runtime,
}

impl Laptop {
    pub(crate) fn with(images: &[&Image]) -> Self {
        Self::start(None, images)
    }

    fn start(auth: Option<testkit::Auth>, images: &[&Image]) -> Self {
        let (runtime, directory) = (Runtime::new().unwrap(), tempfile::tempdir().unwrap());
        let builder = auth
            .into_iter()
            .fold(FakeRegistry::builder(), |builder, auth| builder.auth(auth));
        let source = runtime.block_on(builder.start()).unwrap();
        images.iter().for_each(|image| source.push(image));
        let settings = format!("upstream.hosts.{HOST:?}.url = {:?}", source.url());
        std::fs::write(directory.path().join("kuik.toml"), settings).unwrap();
        Self {
            source,
            directory,
            _runtime: runtime,
        }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    /// Runs a script in which `save` knows the registry. Returns its output and its messages.
    #[track_caller]
    fn sh(&self, code: i32, script: &str) -> String {
        let kuik = e2e::program("kuik").unwrap();
        let script = format!(
            "PATH=$PWD:$PATH; kuik() {{ {kuik:?} \"$@\"; }}; save() {{ kuik save --config kuik.toml \"$@\"; }}\n{script}"
        );
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(self.directory.path());
        text(
            code,
            shell.env("DOCKER_CONFIG", self.directory.path()).output().unwrap(),
        )
    }

    /// Publishes an image, and returns the path of an archive with it.
    pub(crate) fn archive(&self, image: &Image) -> String {
        self.source.push(image);
        let path = self.path(image.root().encoded()).display().to_string();
        self.sh(0, &format!("save -o {path} {}", name(image)));
        path
    }

    /// Returns a cluster that would reach this registry if it were not offline.
    fn air_gap(&self, settings: &str) -> ClusterBuilder {
        let cluster = Cluster::builder().upstream(HOST, &self.source.url());
        cluster.settings(&format!("upstream.offline = ['*']\n{settings}"))
    }
}

#[track_caller]
pub(crate) fn text(code: i32, output: Output) -> String {
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

/// Runs `kuik` for a cluster, and checks its exit code and a part of its output.
#[track_caller]
pub(crate) fn expect(cluster: &Cluster, command: &str, (code, part): (i32, &str)) {
    assert_has(
        &text(code, cluster.kuik_output(&Vec::from_iter(command.split(' '))).unwrap()),
        part,
    );
}

#[track_caller]
pub(crate) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[track_caller]
pub(crate) fn assert_serves(cluster: &Cluster, image: &Image) {
    assert_eq!(pulled(cluster.proxy_url(), &name(image)).unwrap(), digests(image));
}

pub(crate) fn app(tag: &str, seed: u64) -> Image {
    image("app").tag(tag).random_layer(200_000, seed).build()
}

fn multi_platform() -> Image {
    let amd64 = image("multi").tag("1").platform("linux/amd64").random_layer(5000, 1);
    amd64.platform("linux/arm64").random_layer(5000, 2).attested().build()
}

pub(crate) fn signature_of(signed: &Image) -> Image {
    let tag = signed.root().attachment_tags().next().unwrap();
    image(signed.repository().as_str()).tag(&tag).layer("signature").build()
}
