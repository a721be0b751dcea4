//! The gRPC API of a cache node for the controller and the webhook, with public and private source registries.

mod admission;
mod desired;
mod hosts;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use crate::support::{Node, SOON, admit, becomes};
use base64::Engine;
use http::Method;
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use proto::v1::{Admission, GrantOutcome, ImagePhase};
use testkit::{Auth, FakeRegistry, Fault, Image, On, Pull, image};
use tonic::transport::Channel;

const USER: &str = "robot";
const PASSWORD: &str = "c4n4ry-pässword";

fn hello(tag: &str, seed: u64) -> Image {
    image("team/hello")
        .tag(tag)
        .platform("linux/amd64")
        .random_layer(300_000, seed)
        .platform("linux/arm64")
        .random_layer(200_000, seed + 1)
        .attested()
        .build()
}

fn reference(image: &Image) -> String {
    format!("source.example/{}:{}", image.repository(), image.tag())
}

async fn private_source(auth: Auth, image: &Image) -> FakeRegistry {
    let source = FakeRegistry::builder().auth(auth).start().await.unwrap();
    source.push(image);
    source
}

fn basic() -> Auth {
    Auth::Basic {
        user: USER.into(),
        password: PASSWORD.into(),
    }
}

fn tokens() -> Auth {
    Auth::Token {
        account: Some((USER.into(), PASSWORD.into())),
        lifetime: Duration::from_secs(300),
    }
}

/// Starts a node with an encryption key, and connects to its gRPC API.
async fn start_node(source: &FakeRegistry, settings: &str) -> (Node, ControlClient<Channel>, tempfile::TempDir) {
    let keys = tempfile::tempdir().unwrap();
    write_key(keys.path(), "k1", 1);
    let settings = format!("{settings}\n[access]\nkeys_dir = \"{}\"", keys.path().display());
    let node = Node::start(source, &settings).await;
    let control = ControlClient::connect(node.grpc.clone()).await.unwrap();
    (node, control, keys)
}

fn write_key(dir: &Path, id: &str, byte: u8) {
    let key = base64::engine::general_purpose::STANDARD.encode([byte; 32]);
    std::fs::write(dir.join(id), key).unwrap();
    std::fs::write(dir.join("active"), id).unwrap();
}

async fn desire(control: &mut ControlClient<Channel>, references: &[String], platforms: &[&str]) {
    let put = references.iter().map(|reference| pb::DesiredImage {
        reference: reference.clone(),
        retain: false,
    });
    let request = pb::ChangeDesiredRequest {
        put: put.collect(),
        replace: true,
        last: true,
        platforms: platforms.iter().map(|platform| (*platform).to_owned()).collect(),
        ..pb::ChangeDesiredRequest::default()
    };
    control.change_desired(request).await.unwrap();
}

async fn grant(
    control: &mut ControlClient<Channel>,
    namespace: &str,
    reference: &str,
    passwords: &[&str],
) -> (GrantOutcome, String) {
    let credential = |(number, password): (usize, &&str)| pb::Credential {
        username: USER.into(),
        password: (*password).into(),
        origin: format!("{namespace}/secret-{number}"),
    };
    let request = pb::GrantRequest {
        namespace: namespace.into(),
        reference: reference.into(),
        credentials: passwords.iter().enumerate().map(credential).collect(),
    };
    let reply = control.grant(request).await.unwrap().into_inner();
    (reply.outcome.try_into().unwrap(), reply.origin)
}

/// A watch of the status of images.
struct ImageWatch {
    stream: tonic::Streaming<pb::ImageChanges>,
    states: BTreeMap<String, pb::ImageState>,
    resume: Vec<u8>,
}

impl ImageWatch {
    async fn start(control: &mut ControlClient<Channel>, resume: &[u8]) -> Self {
        let request = pb::WatchImagesRequest {
            resume: resume.to_vec().into(),
        };
        Self {
            stream: control.watch_images(request).await.unwrap().into_inner(),
            states: BTreeMap::new(),
            resume: Vec::new(),
        }
    }

    async fn message(&mut self) -> pb::ImageChanges {
        let message = tokio::time::timeout(SOON, self.stream.message()).await;
        let changes = message.expect("a message in time").unwrap().expect("an open stream");
        self.resume = changes.resume.to_vec();
        for state in &changes.changed {
            self.states.insert(state.reference.clone(), state.clone());
        }
        for removed in &changes.removed {
            self.states.remove(removed);
        }
        changes
    }

    async fn until(&mut self, reference: &str, is_expected: impl Fn(&pb::ImageState) -> bool) -> pb::ImageState {
        let state = tokio::time::timeout(SOON * 2, async {
            loop {
                if let Some(state) = self.states.get(reference).filter(|state| is_expected(state)) {
                    return state.clone();
                }
                self.message().await;
            }
        });
        match state.await {
            Ok(state) => state,
            Err(_) => panic!(
                "{reference} did not reach the expected status; last: {:?}",
                self.states.get(reference)
            ),
        }
    }

    async fn until_ready(&mut self, reference: &str) -> pb::ImageState {
        self.until(reference, |state| state.phase() == ImagePhase::Ready).await
    }
}
