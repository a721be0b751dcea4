//! `cluster.toml` in a data directory: the identity and the addresses of its cluster. The next run starts the same
//! cluster at the same addresses, and `kuik status` finds the running one.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::local::data_dir::{DataDir, DataDirError, remove_if_there, write_whole};

/// The version of the file's format. Files of other versions are refused.
const FORMAT: u32 = 1;

/// The content of `cluster.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cluster {
    format: u32,
    /// Known once the cluster has formed for the first time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_id: Option<String>,
    pub(crate) proxy: ProxyAddresses,
    pub(crate) nodes: Vec<NodeAddresses>,
    /// Nodes that were removed. A node that is added again gets its old addresses, where its peers may still expect it.
    #[serde(skip)]
    pub(crate) removed: Vec<NodeAddresses>,
}

/// `removed-nodes.toml`: a file of its own, because earlier versions refuse a `cluster.toml` with another key.
#[derive(Serialize, Deserialize)]
struct RemovedNodes {
    nodes: Vec<NodeAddresses>,
}

/// The addresses that the proxy listens on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProxyAddresses {
    /// The banner shows the first.
    pub(crate) listen: Vec<SocketAddr>,
    pub(crate) admin: SocketAddr,
}

/// The addresses that a cache node listens on. Its name and data directory follow from its ordinal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeAddresses {
    pub(crate) ordinal: u32,
    pub(crate) listen: NodeListen,
}

/// Why the cluster in a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} is corrupt: {reason}; restore it, or create a new cluster with another --data directory", path.display())]
    Corrupt { path: PathBuf, reason: String },
    #[error("{} has format {found}, this kuik reads format {FORMAT}: use the version of kuik that wrote it", path.display())]
    Format { path: PathBuf, found: u32 },
    #[error(
        "{} has {name} but no cluster.toml, so it is data of another cluster: choose another directory with --data",
        path.display()
    )]
    Foreign { path: PathBuf, name: String },
    #[error(
        "{name} has data of cluster {found}, but {} is cluster {expected}: restore its own data, or choose another \
         directory with --data",
        path.display()
    )]
    OtherCluster {
        path: PathBuf,
        name: String,
        found: String,
        expected: String,
    },
    #[error("no cluster in {}: start one with kuik up, or name its directory with --data DIR; on Kubernetes, use kubectl kuik", path.display())]
    Absent { path: PathBuf },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

impl NodeAddresses {
    pub(crate) fn name(&self) -> String {
        node_name(self.ordinal)
    }
}

/// Returns the name of a node in paths, logs and output.
pub(crate) fn node_name(ordinal: u32) -> String {
    format!("node-{ordinal}")
}

impl Cluster {
    pub(crate) fn new(proxy: ProxyAddresses, nodes: Vec<NodeAddresses>, cluster_id: Option<String>) -> Self {
        Self {
            format: FORMAT,
            cluster_id,
            proxy,
            nodes,
            removed: Vec::new(),
        }
    }

    /// Returns the last addresses of a node, also of one that was removed.
    pub(crate) fn addresses_of(&self, ordinal: u32) -> Option<&NodeAddresses> {
        let mut nodes = self.nodes.iter().chain(&self.removed);
        nodes.find(|node| node.ordinal == ordinal)
    }

    /// Moves all nodes but the first `n_nodes` to `removed`.
    pub(crate) fn remove_surplus(&mut self, n_nodes: usize) {
        let surplus = self.nodes.split_off(n_nodes);
        self.removed.splice(0..0, surplus);
    }

    /// Loads the cluster in `data`; `None` if the directory never had one.
    pub(crate) fn load(data: &DataDir) -> Result<Option<Self>, ClusterError> {
        let path = data.cluster_file();
        let text = match daemon::small_file::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return refuse_foreign(data),
            Err(source) => return Err(ClusterError::Read { path, source }),
        };
        let mut cluster = Self::parse(&path, &text)?;
        cluster.removed = removed_nodes(data)?;
        // A node that was removed or added just before a crash may be in both files.
        let n_nodes = cluster.nodes.len();
        cluster
            .removed
            .retain(|node| usize::try_from(node.ordinal).is_ok_and(|ordinal| ordinal >= n_nodes));
        Ok(Some(cluster))
    }

    /// Loads the cluster in `data`, for commands that query a running one.
    pub(crate) fn load_existing(data: &DataDir) -> Result<Self, ClusterError> {
        let path = data.root().to_owned();
        Self::load(data)?.ok_or(ClusterError::Absent { path })
    }

    pub(crate) fn save(&self, data: &DataDir) -> Result<(), ClusterError> {
        let path = data.removed_nodes_file();
        if self.removed.is_empty() {
            remove_if_there(&path)?;
        } else {
            let nodes = self.removed.clone();
            let text = toml::to_string(&RemovedNodes { nodes }).map_err(|error| corrupt(&path, error.to_string()))?;
            write_whole(&path, &text)?;
        }
        let path = data.cluster_file();
        let text = toml::to_string(self).map_err(|error| corrupt(&path, error.to_string()))?;
        Ok(write_whole(&path, &text)?)
    }

    /// Whether any node has data. If somebody deleted all of it, a new cluster bootstraps.
    pub(crate) fn has_data(&self, data: &DataDir) -> bool {
        self.nodes.iter().any(|node| data.node_data(&node.name()).exists())
    }

    /// Refuses a node that reports another cluster id than this one.
    pub(crate) fn check_member(&self, data: &DataDir, name: &str, found: &str) -> Result<(), ClusterError> {
        match &self.cluster_id {
            Some(expected) if expected != found => Err(ClusterError::OtherCluster {
                path: data.root().to_owned(),
                name: name.to_owned(),
                found: found.to_owned(),
                expected: expected.clone(),
            }),
            Some(_) | None => Ok(()),
        }
    }

    fn parse(path: &Path, text: &str) -> Result<Self, ClusterError> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let version: Version = toml::from_str(text).map_err(|error| corrupt(path, error.message()))?;
        if version.format != FORMAT {
            let path = path.to_owned();
            return Err(ClusterError::Format {
                path,
                found: version.format,
            });
        }
        let cluster: Self = toml::from_str(text).map_err(|error| corrupt(path, error.message()))?;
        let in_order = cluster
            .nodes
            .iter()
            .zip(0..)
            .all(|(node, ordinal)| node.ordinal == ordinal);
        if cluster.nodes.is_empty() || cluster.proxy.listen.is_empty() || !in_order {
            return Err(corrupt(path, "nodes or addresses are missing"));
        }
        Ok(cluster)
    }
}

fn removed_nodes(data: &DataDir) -> Result<Vec<NodeAddresses>, ClusterError> {
    let path = data.removed_nodes_file();
    let text = match daemon::small_file::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => return Err(ClusterError::Read { path, source }),
    };
    let removed: RemovedNodes = toml::from_str(&text).map_err(|error| corrupt(&path, error.message()))?;
    Ok(removed.nodes)
}

/// Refuses a directory with node data but without `cluster.toml`: somebody put the data there, and a new cluster would
/// replace it.
fn refuse_foreign(data: &DataDir) -> Result<Option<Cluster>, ClusterError> {
    let name = node_name(0);
    if !data.node_data(&name).exists() {
        return Ok(None);
    }
    let path = data.root().to_owned();
    Err(ClusterError::Foreign { path, name })
}

fn corrupt(path: &Path, reason: impl Into<String>) -> ClusterError {
    ClusterError::Corrupt {
        path: path.to_owned(),
        reason: reason.into().replace('\n', " "),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::assert_matches;

    use super::*;

    /// A cluster whose addresses are distinct; nothing listens on them.
    pub(crate) fn cluster_of(n_nodes: u32) -> Cluster {
        let address = |port: u32| SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).unwrap()));
        let node = |ordinal| NodeAddresses {
            ordinal,
            listen: NodeListen {
                client: address(20_000 + ordinal * 4),
                registry: address(20_001 + ordinal * 4),
                grpc: address(20_002 + ordinal * 4),
                admin: address(20_003 + ordinal * 4),
            },
        };
        let proxy = ProxyAddresses {
            listen: vec![address(7439), "[::1]:7439".parse().unwrap()],
            admin: address(19_999),
        };
        Cluster::new(proxy, (0..n_nodes).map(node).collect(), None)
    }

    fn data_in(dir: &tempfile::TempDir) -> DataDir {
        DataDir::find(Some(dir.path().to_owned())).unwrap()
    }

    #[test]
    fn saved_cluster_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let data = data_in(&dir);
        assert_eq!(Cluster::load(&data).unwrap(), None);
        let mut cluster = cluster_of(3);
        cluster.cluster_id = Some("c1".to_owned());
        cluster.save(&data).unwrap();
        assert_eq!(Cluster::load(&data).unwrap(), Some(cluster));
    }

    #[test]
    fn addresses_of_removed_nodes_are_remembered() {
        let dir = tempfile::tempdir().unwrap();
        let data = data_in(&dir);
        let mut cluster = cluster_of(5);
        let before = cluster.clone();
        cluster.remove_surplus(3);
        cluster.remove_surplus(1);
        cluster.save(&data).unwrap();
        let loaded = Cluster::load(&data).unwrap().unwrap();
        assert_eq!((loaded.nodes.len(), loaded.removed.len()), (1, 4));
        for node in &before.nodes {
            assert_eq!(loaded.addresses_of(node.ordinal), Some(node));
        }
        let file = daemon::small_file::read_to_string(data.cluster_file()).unwrap();
        assert!(!file.contains("removed"), "earlier versions refuse another key: {file}");
    }

    #[test]
    fn data_of_another_cluster_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data = data_in(&dir);
        let mut cluster = cluster_of(1);
        cluster.check_member(&data, "node-0", "c1").unwrap();
        cluster.cluster_id = Some("c1".to_owned());
        let refused = cluster.check_member(&data, "node-0", "c2").unwrap_err().to_string();
        assert!(refused.starts_with("node-0 has data of cluster c2"), "{refused}");
        std::fs::create_dir(data.node_data("node-0")).unwrap();
        assert_matches!(Cluster::load(&data), Err(ClusterError::Foreign { .. }));
    }

    #[test]
    fn corrupt_and_newer_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data = data_in(&dir);
        std::fs::write(data.cluster_file(), "format = 2\nshape = 'new'\n").unwrap();
        assert_matches!(Cluster::load(&data), Err(ClusterError::Format { found: 2, .. }));
        std::fs::write(data.cluster_file(), "format = 1\n").unwrap();
        assert_matches!(Cluster::load(&data), Err(ClusterError::Corrupt { .. }));
    }

    #[test]
    fn error_for_an_empty_directory_names_kuik_up() {
        let dir = tempfile::tempdir().unwrap();
        let absent = Cluster::load_existing(&data_in(&dir)).unwrap_err().to_string();
        assert!(absent.contains("start one with kuik up"), "{absent}");
    }
}

/// The addresses one cache node listens on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeListen {
    /// Plain HTTP for clients on this machine.
    pub(crate) client: SocketAddr,
    /// Mutual TLS for the proxy and peers.
    pub(crate) registry: SocketAddr,
    /// Mutual TLS, gRPC between nodes.
    pub(crate) grpc: SocketAddr,
    /// Plain HTTP: health, metrics, reports.
    pub(crate) admin: SocketAddr,
}
