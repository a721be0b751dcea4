//! Runs etcd and kube-apiserver as processes of this test, on free ports, in a temporary directory.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kube::Client;
use rcgen::KeyPair;
use tempfile::TempDir;
use testkit::{eventually, free_port, installed};

const TOKEN: &str = "test";

pub struct ControlPlane {
    pub client: Client,
    ports: Ports,
    etcd: Child,
    apiserver: Child,
    dir: TempDir,
}

#[derive(Clone, Copy)]
struct Ports {
    etcd: u16,
    peers: u16,
    apiserver: u16,
}

impl ControlPlane {
    /// Starts a control plane and waits until it answers.
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [etcd, peers, apiserver] = [(); 3].map(|()| free_port());
        let ports = Ports { etcd, peers, apiserver };
        let etcd = start_etcd(dir.path(), ports);
        let apiserver = start_apiserver(dir.path(), ports);
        let address = format!("https://127.0.0.1:{}", ports.apiserver);
        let mut config = kube::Config::new(address.parse().unwrap());
        config.accept_invalid_certs = true;
        config.auth_info.token = Some(TOKEN.to_owned().into());
        let control_plane = Self {
            client: Client::try_from(config).unwrap(),
            ports,
            etcd,
            apiserver,
            dir,
        };
        control_plane.ready().await;
        control_plane
    }

    /// Kills the API server.
    pub fn kill_apiserver(&mut self) {
        self.apiserver.kill().unwrap();
        self.apiserver.wait().unwrap();
    }

    /// Starts the API server again.
    pub async fn restart_apiserver(&mut self) {
        self.apiserver = start_apiserver(self.dir.path(), self.ports);
        self.ready().await;
    }

    async fn ready(&self) {
        eventually(Duration::from_secs(60), "an API server", async || {
            let ready = http::Request::get("/readyz").body(Vec::new()).unwrap();
            self.client.request_text(ready).await.ok()
        })
        .await;
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        for child in [&mut self.apiserver, &mut self.etcd] {
            let _ended = child.kill();
            let _ended = child.wait();
        }
    }
}

fn start_etcd(dir: &Path, ports: Ports) -> Child {
    let mut command = Command::new("etcd");
    let (clients, peers) = (
        format!("http://127.0.0.1:{}", ports.etcd),
        format!("http://127.0.0.1:{}", ports.peers),
    );
    command.arg("--data-dir").arg(dir.join("etcd")).arg("--unsafe-no-fsync");
    command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    command.args(["--initial-cluster", &format!("default={peers}")]);
    spawn(command)
}

fn start_apiserver(dir: &Path, ports: Ports) -> Child {
    let file = |name: &str| dir.join(name);
    let (key, public_key, tokens) = (file("accounts.key"), file("accounts.pub"), file("tokens.csv"));
    let pair = KeyPair::generate().unwrap();
    std::fs::write(&key, pair.serialize_pem()).unwrap();
    std::fs::write(&public_key, pair.public_key_pem()).unwrap();
    std::fs::write(&tokens, format!("{TOKEN},admin,admin,system:masters\n")).unwrap();
    let mut command = Command::new(installed("KUIK_APISERVER"));
    command.arg(format!("--etcd-servers=http://127.0.0.1:{}", ports.etcd));
    command
        .arg(format!("--secure-port={}", ports.apiserver))
        .arg("--bind-address=127.0.0.1");
    command.arg(format!("--cert-dir={}", dir.join("certificates").display()));
    command.arg(format!("--token-auth-file={}", tokens.display()));
    command.arg(format!("--service-account-key-file={}", public_key.display()));
    command.arg(format!("--service-account-signing-key-file={}", key.display()));
    command.args([
        "--service-account-issuer=https://test",
        "--service-cluster-ip-range=10.96.0.0/16",
    ]);
    command.args([
        "--disable-admission-plugins=ServiceAccount",
        "--feature-gates=ImageVolume=true",
    ]);
    spawn(command)
}

fn spawn(mut command: Command) -> Child {
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}
