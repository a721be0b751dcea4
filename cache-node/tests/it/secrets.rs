//! A cache node never reveals secrets, whatever is wrong with a file, an address or a registry: neither in its log, at
//! any level, nor in a response on any port.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::support::ports::Ports;
use futures::future::join_all;
use proto::access::{AUTHORIZATION_PATH, FACTS_PATH};
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use testkit::secrets::{QuotingRegistry, assert_hides, damaged_credentials, hosts_with_damaged_keys};
use testkit::{Program, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(60);
const SECRET: &str = "Canary+84/secret";
/// [`SECRET`], encoded for a URL.
const IN_URL: &str = "Canary%2B84%2Fsecret";

/// Requests an image of each host through every API, and returns all responses.
async fn responses(node: &Ports, hosts: &[String]) -> String {
    let pulls = hosts.iter().map(|host| async move {
        let image = format!("{host}/team/app");
        let mut text = get(&node.client, &format!("/v2/team/app/manifests/1?ns={host}"))
            .await
            .unwrap();
        text += &grant(node, &image).await;
        for (address, path) in [
            (&node.registry, format!("{AUTHORIZATION_PATH}?repository={image}")),
            (&node.admin, format!("/explain?image={image}:1")),
        ] {
            text += &get(address, &path).await.unwrap();
        }
        text
    });
    let mut text = join_all(pulls).await.concat();
    for (address, path) in [
        (&node.registry, FACTS_PATH),
        (&node.admin, "/status"),
        (&node.admin, "/images"),
        (&node.admin, "/metrics"),
    ] {
        text += &get(address, path).await.unwrap_or_default();
    }
    text
}

/// Returns the responses of the control API for an image and a login.
async fn grant(node: &Ports, image: &str) -> String {
    let mut control = ControlClient::connect(format!("http://{}", node.grpc)).await.unwrap();
    let reference = format!("{image}:1");
    let credential = pb::Credential {
        username: "alice".into(),
        password: SECRET.into(),
        origin: "team/pull-secret".into(),
    };
    let grant = pb::GrantRequest {
        namespace: "team".into(),
        reference: reference.clone(),
        credentials: vec![credential],
    };
    let admit = pb::AdmitRequest {
        namespace: "team".into(),
        references: vec![reference],
    };
    let granted = control.grant(grant).await;
    let admitted = control.admit(admit).await;
    let listed = control.list_grants(pb::ListGrantsRequest::default()).await;
    format!("{granted:?}\n{admitted:?}\n{listed:?}\n")
}

/// Returns the complete response to a `GET`, or `None` if the port is closed.
async fn get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.ok()?;
    Some(String::from_utf8_lossy(&answer).into_owned())
}

/// Starts a node with these settings, and requests an image of each of `hosts`. Returns all responses and the complete
/// log.
async fn output(change: impl Fn(String) -> String, hosts: &[String], environment: &[(&str, &str)]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let ports = Ports::free();
    let file = directory.path().join("node.toml");
    std::fs::write(&file, change(ports.settings(directory.path()))).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kuik-cache-node"));
    command.arg("--config").arg(&file).arg("--exit-with-stdin");
    command.env("KUIK_LOG", "trace").envs(environment.iter().copied());
    let mut program = Program::start(&mut command, directory.path()).unwrap();
    let is_up = eventually(SOON, "the node is ready or has ended", || {
        let has_ended = program.ended().unwrap().is_some();
        let ready = get(&ports.admin, "/readyz");
        async move {
            if has_ended {
                Some(false)
            } else {
                // With some settings the node never becomes ready. Those tests request no image.
                ready
                    .await
                    .filter(|answer| hosts.is_empty() || answer.contains(" 200 "))
                    .map(|_| true)
            }
        }
    })
    .await;
    let responses = if is_up {
        responses(&ports, hosts).await
    } else {
        String::new()
    };
    responses + &program.end()
}

/// Writes a credentials file, and returns an `upstream` section that names it.
fn with_credentials(directory: &Path, content: &[u8]) -> String {
    let file = directory.join("config.json");
    std::fs::write(&file, content).unwrap();
    format!("[upstream]\ncredentials_file = {file:?}\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 15 s"]
async fn damaged_credentials_file_is_not_quoted() {
    let directory = tempfile::tempdir().unwrap();
    let registry = QuotingRegistry::start().unwrap();
    let name = "private.test".to_owned();
    let rule = format!(
        "[upstream.hosts.{name:?}]\nurl = \"http://{}/basic/403/decoded\"\n",
        registry.address()
    );
    for planted in damaged_credentials(&name) {
        let sections = with_credentials(directory.path(), &planted.bytes) + &rule;
        let output = output(|settings| settings + &sections, std::slice::from_ref(&name), &[]).await;
        assert!(
            output.contains("private.test refuses access"),
            "{}: {output}",
            planted.name
        );
        assert_hides(&output, &planted.secret, planted.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn damaged_key_is_not_quoted() {
    let directory = tempfile::tempdir().unwrap();
    let registry = QuotingRegistry::start().unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["a.test".to_owned()]).unwrap();
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let url = format!("https://{}", registry.address());
    let hosts = hosts_with_damaged_keys(&url, &certificate, &key, directory.path()).unwrap();
    let output = output(|settings| settings + &hosts.sections, &hosts.names, &[]).await;
    assert!(output.contains("client_key"), "{output}");
    assert_hides(&output, &hosts.secrets[0], "a node with damaged keys");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encryption_key_in_place_of_its_name_is_not_quoted() {
    let registry = QuotingRegistry::start().unwrap();
    let with_damaged_keys = |settings: String| {
        let (_, keys) = settings.split_once("keys_dir = \"").unwrap();
        let keys = Path::new(keys.split_once('"').unwrap().0);
        std::fs::write(keys.join("active"), SECRET).unwrap();
        std::fs::write(keys.join("k2"), format!("{SECRET}=")).unwrap();
        settings
            + &format!(
                "[upstream.hosts.\"any.test\"]\nurl = \"http://{}/basic/403/decoded\"\n",
                registry.address()
            )
    };
    let output = output(with_damaged_keys, &["any.test".to_owned()], &[]).await;
    for file in ["keys/active", "keys/k2"] {
        assert!(output.contains(file), "{file}: {output}");
    }
    assert_hides(&output, SECRET, "a node with invalid encryption keys");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_quoted_by_a_registry_are_not_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let registry = QuotingRegistry::start().unwrap();
    let hosts = registry.hosts();
    let sections = with_credentials(directory.path(), hosts.credentials.as_bytes()) + &hosts.sections;
    let output = output(|settings| settings + &sections, &hosts.names, &[]).await;
    assert!(output.contains("refuses access"), "{output}");
    for secret in &hosts.secrets {
        assert_hides(&output, secret, "a node");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn password_in_a_url_is_not_quoted() {
    let registry = QuotingRegistry::start().unwrap();
    let login = format!("alice:{IN_URL}@");
    let url = format!("http://{login}{}", registry.address());
    let in_peers = |settings: String| settings.replace("\"http://", &format!("\"http://{login}"));
    let in_addresses = |settings: String| settings.replace("\"127.", &format!("\"http://{login}127."));
    let with_https = |settings: String| settings.replace("\"http://", &format!("\"https://{login}"));
    let changes: [&dyn Fn(String) -> String; 7] = [
        &in_peers,
        &in_addresses,
        &with_https,
        &|settings| format!("{url:?} = 1\n{settings}"),
        &|settings| settings + &format!("[freshness]\ndefault = {url:?}"),
        &|settings| settings + &format!("[[freshness.rules]]\npattern = {url:?}\npolicy = {url:?}"),
        &|settings| settings + &format!("[fill]\nno_progress_seconds = {url:?}"),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let output = output(change, &[], &[]).await;
        assert_hides(&output, SECRET, &format!("a node with change {number}"));
    }
    let behind = ["behind.test".to_owned()];
    let output = output(|settings| settings, &behind, &[("HTTPS_PROXY", &url), ("NO_PROXY", "")]).await;
    assert!(output.contains("407"), "{output}");
    assert_hides(&output, SECRET, "a node behind an HTTP proxy");
}
