//! A running cache node reloads its source registry settings, credentials and certificates.

use std::path::Path;
use std::time::Duration;

use crate::support::get;
use crate::support::ports::Ports;
use crate::support::private::CertificateAuthority;
use cache_node::{Config, start};
use daemon::readiness::Readiness;
use daemon::shutdown::{Cause, Shutdown};
use daemon::telemetry::Metrics;
use daemon::tls::{Protocol, Tls};
use proto::access::Role;
use testkit::{Auth, FakeRegistry, Replacing, Volume, eventually, image};

const MANIFEST: &str = "/v2/private.test/team/app/manifests/1";
/// Files are reloaded within half a minute. This is time on the test's clock, which runs fast.
const SOON: Duration = Duration::from_secs(600);
const END_MAX: Duration = Duration::from_secs(20);

/// Advances the clock of the test by a second, in steps so short that Raft takes them for delays of a busy machine. In
/// between, the clock runs normally, so that pending requests can finish.
async fn advance_clock() {
    for _ in 0..10 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(100)).await;
        tokio::time::resume();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn reloads_files(replacing: Replacing) {
    let directory = tempfile::tempdir().unwrap();
    let tls = CertificateAuthority::new().issue(&directory.path().join("tls"), Role::CacheNode);
    let auth = Auth::Basic {
        user: "alice".to_owned(),
        password: "new".to_owned(),
    };
    let server = Tls::load(tls.clone()).unwrap().server_config(Protocol::Http1);
    let source = FakeRegistry::builder().tls(server).auth(auth).start().await.unwrap();
    source.push(&image("team/app").tag("1").layer("hello").build());
    let ports = Ports::free();
    let settings = ports.settings(directory.path());
    let files = |ca: &Path, password: &str| {
        let settings = format!(
            "{settings}\n[upstream]\ncredentials_file = \"credentials.json\"\n[upstream.hosts.\"private.test\"]\n\
             url = {:?}\nclient_certificate = {:?}\nclient_key = {:?}\nca_files = [{ca:?}]\n",
            source.url(),
            tls.cert,
            tls.key
        );
        let entry = format!(r#"{{"username": "alice", "password": "{password}"}}"#);
        [
            ("node.toml", settings),
            (
                "credentials.json",
                format!(r#"{{"auths": {{"private.test": {entry}}}}}"#),
            ),
        ]
    };
    let mut volume = Volume::create(&directory.path().join("config"), replacing).unwrap();
    let other = CertificateAuthority::new().issue(&directory.path().join("other"), Role::CacheNode);
    volume.replace(&files(&other.ca, "old")).unwrap();
    let config = Config::load(&volume.path("node.toml")).unwrap();
    let shutdown = Shutdown::new();
    let readiness = Readiness::new(&shutdown);
    start(config, Metrics::install().unwrap(), &shutdown, &readiness)
        .await
        .unwrap();
    let ready = tokio::time::timeout(SOON, readiness.ready()).await;
    ready.expect("the node is ready");
    let error = get(&ports.client, MANIFEST).await;
    assert!(error.contains("its certificate is"), "{error}");

    for (password, expected) in [("old", "refuses access"), ("new", "schemaVersion")] {
        volume.replace(&files(&tls.ca, password)).unwrap();
        eventually(SOON, &format!("{expected} after a change {replacing:?}"), || async {
            advance_clock().await;
            get(&ports.client, MANIFEST).await.contains(expected).then_some(())
        })
        .await;
    }
    shutdown.begin(Cause::Requested("the test is over"));
    shutdown.run(END_MAX).await;
}

#[tokio::test]
async fn new_ca_and_password_apply_without_a_restart() {
    reloads_files(Replacing::InPlace).await;
}

#[tokio::test]
async fn files_that_kubernetes_replaces_apply_without_a_restart() {
    reloads_files(Replacing::AsKubernetes).await;
}
