//! Runs a cache node in the test's process, with a source registry that fails on demand.

pub(crate) mod ports;
pub(crate) mod private;

use std::time::Duration;

use cache_node::{Config, start};
use daemon::readiness::Readiness;
use daemon::shutdown::{Cause, Shutdown};
use daemon::telemetry::Metrics;
use proto::v1 as pb;
use proto::v1::Admission;
use proto::v1::control_client::ControlClient;
use testkit::{FakeRegistry, Image, Pull, eventually, free_port};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic::transport::Channel;

pub(crate) const SOON: Duration = Duration::from_secs(20);
/// Timeout of a shutdown. Requests that still wait for a hanging source are then dropped.
const END_MAX: Duration = Duration::from_secs(4);

/// The only node of a cluster.
pub(crate) struct Node {
    pub url: String,
    pub grpc: String,
    pub data: tempfile::TempDir,
    registry: String,
    admin: String,
    shutdown: Shutdown,
}

impl Node {
    pub(crate) async fn start(source: &FakeRegistry, settings: &str) -> Self {
        let data = tempfile::tempdir().unwrap();
        let [client, registry, grpc, admin] = [(); 4].map(|()| format!("127.0.0.1:{}", free_port()));
        let text = format!(
            r#"
            ordinal = 0
            data_dir = "{data}"
            copies = 1
            allow_genesis = true
            listen = {{ client = "{client}", registry = "{registry}", grpc = "{grpc}", admin = "{admin}" }}
            peers = [{{ ordinal = 0, grpc = "http://{grpc}", registry = "http://{registry}" }}]
            upstream.hosts."source.example" = {{ url = "{url}" }}
            {settings}
            "#,
            data = data.path().join("node").display(),
            url = source.url(),
        );
        let file = data.path().join("node.toml");
        std::fs::write(&file, text).unwrap();
        let shutdown = Shutdown::new();
        let readiness = Readiness::new(&shutdown);
        let config = Config::load(&file).unwrap();
        start(config, Metrics::install().unwrap(), &shutdown, &readiness)
            .await
            .unwrap();
        tokio::time::timeout(SOON, readiness.ready())
            .await
            .expect("the node is ready soon");
        Self {
            url: format!("http://{client}"),
            grpc: format!("http://{grpc}"),
            data,
            registry,
            admin,
            shutdown,
        }
    }

    pub(crate) fn pull(&self, image: &Image, reference: impl ToString) -> Pull {
        Pull::new(&self.url, &format!("source.example/{}", image.repository()), reference).within(SOON)
    }

    pub(crate) async fn cache(&self, image: &Image) {
        self.pull(image, image.tag())
            .run()
            .await
            .expect("a pull from a healthy source");
        self.completes(image).await;
    }

    /// Waits until this node has stored every part of a pulled image.
    pub(crate) async fn completes(&self, image: &Image) {
        self.completes_within(image, SOON).await;
    }

    pub(crate) async fn completes_within(&self, image: &Image, deadline: Duration) {
        let name = format!("source.example/{}:{}", image.repository(), image.tag());
        eventually(deadline, "the image is complete", || async {
            let images: serde_json::Value = self.report("/images").await;
            let listed = images["images"].as_array()?.iter();
            let has_name = |entry: &serde_json::Value| {
                format!(
                    "{}:{}",
                    entry["repository"].as_str().unwrap(),
                    entry["tag"].as_str().unwrap()
                ) == name
            };
            let mut matches = listed.filter(|entry| has_name(entry));
            matches
                .any(|entry| entry["complete"] == true && entry["digest"] == image.root().as_str())
                .then_some(())
        })
        .await;
    }

    pub(crate) async fn report(&self, path: &str) -> serde_json::Value {
        serde_json::from_str(&self.admin(path).await).unwrap()
    }

    pub(crate) async fn admin(&self, path: &str) -> String {
        get(&self.admin, path).await
    }

    /// Sends a request without a body, such as `POST /path`, to both registry ports. Returns the status codes.
    pub(crate) async fn statuses(&self, head: &str) -> [u16; 2] {
        let client = self.url.trim_start_matches("http://");
        [status(client, head).await, status(&self.registry, head).await]
    }

    /// Sends a request without a body to the client port. Returns the complete response.
    pub(crate) async fn ask(&self, head: &str) -> String {
        ask(self.url.trim_start_matches("http://"), head).await
    }

    /// Sends a `GET` with these headers to the client port. Returns the head and the body of the response.
    pub(crate) async fn get_with(&self, path: &str, headers: &[(&str, &str)]) -> (String, Vec<u8>) {
        let address = self.url.trim_start_matches("http://");
        let headers: String = headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .collect();
        let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n{headers}\r\n");
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let end = answer.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
        let body = answer.split_off(end + 4);
        (String::from_utf8(answer).unwrap(), body)
    }

    /// Sends a `GET` to the registry port for proxies. Returns the body of the response.
    pub(crate) async fn get(&self, path: &str) -> String {
        get(&self.registry, path).await
    }
}

pub(crate) async fn get(address: &str, path: &str) -> String {
    let answer = ask(address, &format!("GET {path}")).await;
    answer.split_once("\r\n\r\n").unwrap().1.to_owned()
}

async fn status(address: &str, head: &str) -> u16 {
    let answer = ask(address, head).await;
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

async fn ask(address: &str, head: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("{head} HTTP/1.1\r\nHost: node\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

impl Drop for Node {
    fn drop(&mut self) {
        end(&[&self.shutdown]);
    }
}

/// Requests the admission of an image for a pod of `namespace`.
pub(crate) async fn admit(control: &mut ControlClient<Channel>, namespace: &str, reference: &str) -> Admission {
    let request = pb::AdmitRequest {
        namespace: namespace.into(),
        references: vec![reference.into()],
    };
    let reply = control.admit(request).await.unwrap().into_inner();
    reply.admissions[0].try_into().unwrap()
}

/// Repeats the request until the admission is `wanted`. One request waits no longer than a second for a source or a
/// commit.
pub(crate) async fn becomes(control: &ControlClient<Channel>, namespace: &str, reference: &str, wanted: Admission) {
    eventually(SOON, &format!("{wanted:?} for {reference}"), || {
        let mut control = control.clone();
        async move { (admit(&mut control, namespace, reference).await == wanted).then_some(()) }
    })
    .await;
}

/// Returns the time of the fastest of three runs, because a busy machine may delay the others.
pub(crate) async fn fastest_of_three(run: impl AsyncFn()) -> Duration {
    let mut fastest = Duration::MAX;
    for _ in 0..3 {
        let started = Instant::now();
        run().await;
        fastest = fastest.min(started.elapsed());
    }
    fastest
}

/// Shuts nodes down as their program would, so that their databases are closed before the test's process ends.
pub(crate) fn end(nodes: &[&Shutdown]) {
    tokio::task::block_in_place(|| {
        for node in nodes {
            node.begin(Cause::Requested("the test is over"));
        }
        let shutdowns = nodes.iter().map(|node| node.run(END_MAX));
        tokio::runtime::Handle::current().block_on(futures::future::join_all(shutdowns));
    });
}
