//! The feature level of a cluster during an upgrade.

use std::path::{Path, PathBuf};

use crate::support::{SOON, end};
use cache_node::{Config, LeaderRequestError, finalize_upgrade, start};
use daemon::readiness::Readiness;
use daemon::shutdown::Shutdown;
use daemon::telemetry::Metrics;
use meta::FeatureLevel;
use testkit::{eventually, free_port};

const OLD: FeatureLevel = FeatureLevel::FIRST;
const NEW: FeatureLevel = FeatureLevel::SUPPORTED;

struct Node {
    config: PathBuf,
    running: Option<Shutdown>,
}

impl Node {
    /// Starts a program that supports `level`.
    async fn start(&mut self, level: FeatureLevel) -> Readiness {
        let shutdown = Shutdown::new();
        let readiness = Readiness::new(&shutdown);
        let mut config = Config::load(&self.config).unwrap();
        config.feature_level = level;
        start(config, Metrics::install().unwrap(), &shutdown, &readiness)
            .await
            .unwrap();
        self.running = Some(shutdown);
        readiness
    }

    async fn replace(&mut self, level: FeatureLevel) {
        self.stop();
        is_ready(self.start(level).await).await;
    }

    fn stop(&mut self) {
        end(&[&self.running.take().unwrap()]);
    }
}

async fn is_ready(readiness: Readiness) {
    let ready = tokio::time::timeout(SOON * 3, readiness.ready()).await;
    ready.expect("the node is ready");
}

fn nodes(data: &Path) -> Vec<Node> {
    let ports = [(); 3].map(|()| [(); 3].map(|()| format!("127.0.0.1:{}", free_port())));
    let peer = |(ordinal, [registry, grpc, _]): (usize, &[String; 3])| {
        format!("{{ ordinal = {ordinal}, registry = \"http://{registry}\", grpc = \"http://{grpc}\" }}")
    };
    let peers: Vec<String> = ports.iter().enumerate().map(peer).collect();
    let node = |(ordinal, [registry, grpc, admin]): (usize, &[String; 3])| {
        let text = format!(
            r#"
            ordinal = {ordinal}
            data_dir = "{data}"
            allow_genesis = true
            listen = {{ registry = "{registry}", grpc = "{grpc}", admin = "{admin}" }}
            peers = [{peers}]
            "#,
            data = data.join(format!("node-{ordinal}")).display(),
            peers = peers.join(", "),
        );
        let config = data.join(format!("node-{ordinal}.toml"));
        std::fs::write(&config, text).unwrap();
        Node { config, running: None }
    };
    ports.iter().enumerate().map(node).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn level_rises_after_the_last_node_is_upgraded_even_with_a_replaced_disk() {
    let data = tempfile::tempdir().unwrap();
    let mut nodes = nodes(data.path());
    let mut starting = Vec::new();
    for node in &mut nodes {
        starting.push(node.start(OLD).await);
    }
    for readiness in starting {
        is_ready(readiness).await;
    }
    nodes[1].stop();
    std::fs::remove_dir_all(data.path().join("node-1")).unwrap();
    is_ready(nodes[1].start(OLD).await).await;

    nodes[2].replace(NEW).await;
    nodes[1].replace(NEW).await;
    let config = Config::load(&nodes[2].config).unwrap();
    let refused = eventually(SOON, "the leader names the node that is too old", || async {
        match finalize_upgrade(&config).await {
            Err(LeaderRequestError::Refused(reason)) => Some(reason),
            Err(LeaderRequestError::NoLeader(_)) => None,
            other => panic!("{other:?}"),
        }
    });
    let refused = refused.await;
    assert!(refused.contains("start the new version there first"), "{refused}");

    nodes[0].replace(NEW).await;
    eventually(SOON, "the level rises", || async {
        (finalize_upgrade(&config).await.ok()? == NEW.get()).then_some(())
    })
    .await;
    let running: Vec<&Shutdown> = nodes.iter().filter_map(|node| node.running.as_ref()).collect();
    end(&running);
}
