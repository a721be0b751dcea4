//! A real API server on this machine, for one test.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use testkit::{free_port, installed};

const TOKEN: &str = "admin-token";
/// Seven API servers that start at once on two slow cores need a minute.
const START_DEADLINE: Duration = Duration::from_secs(180);

/// etcd and kube-apiserver. They end when this is dropped or the test is killed: their shell waits for the end of a pipe.
pub(crate) struct ApiServer {
    _processes: Child,
    folder: tempfile::TempDir,
    port: u16,
}

impl ApiServer {
    pub(super) fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        std::fs::write(path("tokens.csv"), format!("{TOKEN},admin,1,system:masters")).unwrap();

        let key = rcgen::KeyPair::generate().unwrap();
        std::fs::write(path("sa.key"), key.serialize_pem()).unwrap();
        std::fs::write(path("sa.pub"), key.public_key_pem()).unwrap();
        let (clients, peers, port) = (free_port(), free_port(), free_port());
        let etcd = format!(
            "etcd --data-dir {} --unsafe-no-fsync --log-level error --listen-client-urls http://127.0.0.1:{clients} \
             --advertise-client-urls http://127.0.0.1:{clients} --listen-peer-urls http://127.0.0.1:{peers} \
             --initial-advertise-peer-urls http://127.0.0.1:{peers} --initial-cluster default=http://127.0.0.1:{peers}",
            path("etcd"),
        );
        let api = format!(
            "{} --etcd-servers=http://127.0.0.1:{clients} --cert-dir={} --secure-port={port} --bind-address=127.0.0.1 \
             --advertise-address=127.0.0.1 --token-auth-file={} --authorization-mode=RBAC \
             --service-account-issuer=https://kubernetes.default.svc --service-account-key-file={} \
             --service-account-signing-key-file={} --service-cluster-ip-range=10.96.0.0/16 \
             --disable-admission-plugins=ServiceAccount",
            installed("KUIK_APISERVER").display(),
            path("certs"),
            path("tokens.csv"),
            path("sa.pub"),
            path("sa.key"),
        );
        let script = format!("{etcd} & a=$!; {api} & b=$!; read -r end; kill -9 $a $b");
        let log = std::fs::File::create(path("log")).unwrap();
        let processes = Command::new("sh")
            .args(["-c", &script])
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        Self {
            _processes: processes,
            folder,
            port,
        }
    }

    /// Waits until the server is ready, and returns a client with all permissions.
    pub(super) async fn client(&self) -> Client {
        self.connect(None).await
    }

    /// Returns a client that the server identifies as another user.
    pub(super) async fn client_of(&self, user: &str) -> Client {
        self.connect(Some(user)).await
    }

    /// Returns a client that connects through this local port, and gives up silent connections after `silence_max`.
    pub(super) async fn client_through(&self, port: u16, silence_max: Duration) -> Client {
        let config = self.config(port).await.expect("the server has started");
        controller::connect_with(config, silence_max).unwrap()
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    async fn config(&self, port: u16) -> Result<Config, KubeconfigError> {
        let kubeconfig = format!(
            "{{apiVersion: v1, kind: Config, current-context: c, contexts: [{{name: c, context: {{cluster: c, user: c}}}}], \
             clusters: [{{name: c, cluster: {{server: 'https://127.0.0.1:{port}', certificate-authority: '{}'}}}}], \
             users: [{{name: c, user: {{token: {TOKEN}}}}}]}}",
            self.folder.path().join("certs/apiserver.crt").display(),
        );
        let config = Kubeconfig::from_yaml(&kubeconfig)?;
        Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await
    }

    async fn connect(&self, user: Option<&str>) -> Client {
        let deadline = tokio::time::Instant::now() + START_DEADLINE;
        loop {
            // The certificate exists only after the server has started.
            let config = self.config(self.port).await.ok().map(|mut config| {
                let user = user.map(|user| user.try_into().expect("a name"));
                config
                    .headers
                    .extend(user.map(|user| (http::HeaderName::from_static("impersonate-user"), user)));
                config
            });
            if let Some(client) = config.and_then(|config| Client::try_from(config).ok()) {
                let ready = http::Request::get("/readyz").body(Vec::new()).unwrap();
                if client.request_text(ready).await.is_ok() {
                    return client;
                }
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "the API server did not start: {}",
                self.log()
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}
