//! A running proxy reloads its configuration file and the files in it.

use std::path::Path;
use std::time::Duration;

use daemon::readiness::Readiness;
use daemon::shutdown::Shutdown;
use daemon::tls::{Protocol, Tls};
use proxy::Config;
use testkit::{Auth, FakeRegistry, Replacing, Volume, eventually, image};

use crate::pulls::client;
use crate::pulls::world::certificates;

const MANIFEST: &str = "/v2/private.test/team/app/manifests/1";
/// Timeout for a reload, which takes half a minute at most. It is measured on the clock of the test, which runs fast.
const SOON: Duration = Duration::from_secs(600);

/// Advances the clock without waiting. Afterwards, pending operations have the clock of the machine again.
async fn hurry() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(1)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn new_ca_and_password_are_used_without_a_restart() {
    for replacing in [Replacing::InPlace, Replacing::AsKubernetes] {
        let directory = tempfile::tempdir().unwrap();
        let tls = certificates(directory.path());
        let auth = Auth::Basic {
            user: "alice".to_owned(),
            password: "new".to_owned(),
        };
        let server = Tls::load(tls.clone()).unwrap().server_config(Protocol::Http1);
        let source = FakeRegistry::builder().tls(server).auth(auth).start().await.unwrap();
        source.push(&image("team/app").tag("1").layer("hello").build());
        let files = |ca: &Path, password: &str| {
            let settings = format!(
                "listen = [\"127.0.0.1:0\"]\n[upstream]\ncredentials_file = \"credentials.json\"\n\
                 [upstream.hosts.\"private.test\"]\nurl = {:?}\nclient_certificate = {:?}\nclient_key = {:?}\n\
                 ca_files = [{ca:?}]\n",
                source.url(),
                tls.cert,
                tls.key
            );
            let entry = format!(r#"{{"username": "alice", "password": "{password}"}}"#);
            [
                ("proxy.toml", settings),
                (
                    "credentials.json",
                    format!(r#"{{"auths": {{"private.test": {entry}}}}}"#),
                ),
            ]
        };
        let mut volume = Volume::create(&directory.path().join("config"), replacing).unwrap();
        let others = directory.path().join("others");
        std::fs::create_dir(&others).unwrap();
        volume.replace(&files(&certificates(&others).ca, "old")).unwrap();
        let config = Config::load(&volume.path("proxy.toml")).unwrap();
        let sockets = proxy::bind_all(&config.listen, config.reuse_port).unwrap();
        let shutdown = Shutdown::new();
        let proxy = proxy::start(config, sockets, &shutdown, &Readiness::new(&shutdown)).unwrap();
        let address = proxy.addresses()[0];
        let refused = client::get(address, MANIFEST).await;
        assert!(refused.says("its certificate is"), "{refused:?}");

        for (password, expected) in [("old", "refuses access"), ("new", "schemaVersion")] {
            volume.replace(&files(&tls.ca, password)).unwrap();
            eventually(SOON, &format!("{expected} after a change {replacing:?}"), || async {
                hurry().await;
                client::get(address, MANIFEST).await.says(expected).then_some(())
            })
            .await;
        }
    }
}
