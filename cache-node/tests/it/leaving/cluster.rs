//! A cluster of real cache nodes that are told to stop, and start again with or without their disks.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use daemon::kill_point::DIRECTORY_VARIABLE;
use proto::report::NodeStatus;
use proto::v1::SetSizeRequest;
use proto::v1::control_client::ControlClient;
use tempfile::TempDir;
use testkit::{FakeRegistry, Image, Program, Pull, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::leaving::LAYERS;
use crate::support::SOON;
use crate::support::ports::Ports;

/// A node claims its slot, stops, joins again, and copies the image. Then the next one does.
const REPLACED: Duration = Duration::from_secs(120);

/// The settings of nodes that keep their disks and take their time to leave, as on Kubernetes.
const WITH_VOLUMES: &str = "leave_seconds = 140\nkeeps_disk = true\n";

/// A cluster of cache nodes, each in a process of its own. It can be told at which points nodes die.
pub(crate) struct Cluster {
    directory: TempDir,
    pub(crate) nodes: Vec<Node>,
    /// How often the wanted number of nodes was set.
    generation: u64,
}

pub(crate) struct Node {
    ports: Ports,
    directory: PathBuf,
    program: Program,
}

impl Cluster {
    pub(crate) async fn start(n_nodes: usize) -> Self {
        Self::start_with(n_nodes, WITH_VOLUMES).await
    }

    /// Starts nodes with additional `settings`, which are lines of TOML.
    pub(crate) async fn start_with(n_nodes: usize, settings: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("kill-points")).unwrap();
        let ports: Vec<Ports> = (0..n_nodes).map(|_| Ports::free()).collect();
        let peer = |(ordinal, ports): (usize, &Ports)| {
            let Ports { grpc, registry, .. } = ports;
            format!(r#"{{ ordinal = {ordinal}, grpc = "http://{grpc}", registry = "http://{registry}" }}"#)
        };
        let peers: Vec<String> = ports.iter().enumerate().map(peer).collect();
        let peers = peers.join(", ");
        let node = |(ordinal, ports): (usize, Ports)| {
            let directory = directory.path().join(format!("node-{ordinal}"));
            fs::create_dir(&directory).unwrap();
            let text = format!(
                r#"
                ordinal = {ordinal}
                data_dir = {data:?}
                allow_genesis = true
                listen = {{ client = "{client}", registry = "{registry}", grpc = "{grpc}", admin = "{admin}" }}
                peers = [{peers}]
                {settings}
                "#,
                data = directory.join("data"),
                client = ports.client,
                registry = ports.registry,
                grpc = ports.grpc,
                admin = ports.admin,
            );
            fs::write(directory.join("node.toml"), text).unwrap();
            Node {
                program: start(&directory),
                ports,
                directory,
            }
        };
        let nodes = ports.into_iter().enumerate().map(node).collect();
        let cluster = Self {
            directory,
            nodes,
            generation: 0,
        };
        // An even number of nodes has one vote less.
        cluster.wait_until_vote(n_nodes - (n_nodes + 1) % 2).await;
        cluster
    }

    pub(crate) async fn wait_until_vote(&self, n_voters: usize) {
        eventually(SOON, "all nodes are ready and have their votes", || async {
            for node in &self.nodes {
                node.get("/readyz").await.filter(|answer| answer.contains(" 200 "))?;
                let status = node.status().await?;
                (status.voters.len() == n_voters && status.leader.is_some()).then_some(())?;
            }
            Some(())
        })
        .await;
    }

    /// Tells the cluster how many nodes there should be, as the controllers do.
    pub(crate) async fn set_size(&mut self, replicas: u32) {
        self.generation += 1;
        let request = SetSizeRequest {
            replicas,
            created_at: 1,
            generation: self.generation,
            lost_volumes: None,
        };
        eventually(SOON, "the cluster records the number of nodes", || async {
            let url = format!("http://{}", self.nodes[0].ports.grpc);
            let mut control = ControlClient::connect(url).await.ok()?;
            control.set_size(request.clone()).await.ok().map(drop)
        })
        .await;
    }

    /// Tells nodes to stop, as Kubernetes does with their pods.
    pub(crate) fn terminate(&self, nodes: &[usize]) {
        for node in nodes {
            self.nodes[*node].program.terminate().unwrap();
        }
    }

    /// Waits until so many of the nodes have stopped.
    pub(crate) async fn wait_stopped(&mut self, n_nodes: usize) {
        let nodes = &mut self.nodes;
        eventually(SOON, "nodes stop", || {
            let ended = nodes.iter_mut().map(|node| node.program.ended().unwrap());
            let n_ended = ended.flatten().count();
            async move { (n_ended == n_nodes).then_some(()) }
        })
        .await;
    }

    /// Starts a node again that has stopped.
    pub(crate) fn start_again(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.program = start(&node.directory);
    }

    /// Starts nodes again as soon as they stop, with empty disks, until all of these were replaced.
    pub(crate) async fn replace_as_they_stop(&mut self, mut nodes: BTreeSet<usize>) {
        while !nodes.is_empty() {
            let programs = &mut self.nodes;
            let stopped = eventually(REPLACED, "the next node stops", || {
                let mut left = nodes.iter().copied();
                let stopped = left.find(|node| programs[*node].program.ended().unwrap().is_some());
                async move { stopped }
            })
            .await;
            nodes.remove(&stopped);
            self.nodes[stopped].lose_disk();
            self.start_again(stopped);
        }
    }

    /// Caches an image in all nodes that should have a copy of its blobs. Afterwards, it exists nowhere else.
    pub(crate) async fn cache(&self, mut source: FakeRegistry, image: &Image) {
        // The node that serves a pull keeps all blobs. It is the last one, so the first one has only its share.
        self.nodes[self.nodes.len() - 1].pull(image).await;
        eventually(SOON, "all copies are made", || async {
            let mut n_copies = 0;
            for node in &self.nodes {
                let copies = node.status().await?.copies;
                n_copies += (copies.missing == 0).then_some(copies.expected)?;
            }
            (n_copies >= 2 * LAYERS).then_some(())
        })
        .await;
        source.stop().await;
    }

    /// Waits until this node is the only voter, and the cluster has a quorum.
    pub(crate) async fn wait_until_only_voter(&self, node: usize) -> NodeStatus {
        eventually(SOON, "a node is the only voter", || async {
            let status = self.nodes[node].status().await?;
            let own = status.node_id?;
            (status.voters == [own] && status.leader == Some(own)).then_some(status)
        })
        .await
    }

    /// Makes the next node that reaches this point die there.
    pub(crate) fn kill_at(&self, point: &str) {
        fs::write(self.directory.path().join("kill-points").join(point), "").unwrap();
    }

    /// Returns the points that no node has reached.
    pub(crate) fn not_reached(&self) -> BTreeSet<PathBuf> {
        let entries = fs::read_dir(self.directory.path().join("kill-points")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("--- {}:\n{}", node.directory.display(), node.program.output());
            }
        }
    }
}

impl Node {
    pub(crate) fn add_settings(&self, settings: &str) {
        let file = self.directory.join("node.toml");
        let before = fs::read_to_string(&file).unwrap();
        fs::write(file, before + settings).unwrap();
    }

    pub(crate) fn lose_disk(&self) {
        fs::remove_dir_all(self.directory.join("data")).unwrap();
    }

    pub(crate) async fn pull(&self, image: &Image) {
        let name = format!("source.example/{}", image.repository());
        let pull = Pull::new(self.url(), &name, image.tag());
        pull.within(SOON).run().await.unwrap();
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.ports.client)
    }

    pub(crate) async fn status(&self) -> Option<NodeStatus> {
        let answer = self.get("/status").await?;
        serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()
    }

    /// Returns the complete response of the admin port; `None` if it is closed.
    pub(crate) async fn get(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(&self.ports.admin).await.ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        Some(answer)
    }
}

fn start(directory: &Path) -> Program {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kuik-cache-node"));
    command.arg("--config").arg(directory.join("node.toml"));
    command.arg("--exit-with-stdin");
    command.env(DIRECTORY_VARIABLE, directory.with_file_name("kill-points"));
    Program::start(&mut command, directory).unwrap()
}
