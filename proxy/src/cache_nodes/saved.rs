//! Remembers the cache nodes and their addresses in a file. A proxy that is restarted while DNS is down finds them there.
//!
//! The file is only a hint: the nodes prove their names by certificates, and the next list replaces it.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use node_client::NodeClient;
use proto::node_list::NodeList;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use upstream::KnownAddresses;

use crate::cache_nodes::CacheNodes;

/// Interval between checks whether the file is out of date. It is short enough that a short-lived proxy saves it too.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The file, and the parts of the proxy whose state it saves.
pub(crate) struct SavedNodes {
    file: PathBuf,
    cache_nodes: Arc<CacheNodes>,
    client: NodeClient,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    /// The configured nodes and seeds. If the configuration has changed since, the other fields are ignored.
    #[serde(default)]
    configured: Vec<String>,
    cache_nodes: NodeList,
    addresses: KnownAddresses,
}

impl SavedNodes {
    /// Uses a file in the directory of the check socket, which survives a restart of the container.
    pub(crate) fn beside(socket: &Path, cache_nodes: Arc<CacheNodes>, client: NodeClient) -> Self {
        Self {
            file: socket.with_extension("nodes.json"),
            cache_nodes,
            client,
        }
    }

    /// Uses the nodes and addresses in the file, if there is one.
    pub(crate) fn restore(&self) {
        match read(&self.file) {
            Ok(content) if content.configured != self.cache_nodes.configured() => {}
            Ok(content) => {
                self.cache_nodes.learn(&content.cache_nodes);
                self.client.remember_addresses(content.addresses);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %self.file.display(), %error, "cannot read the saved list of cache nodes")
            }
        }
    }

    /// Updates the file whenever the nodes or their addresses have changed, until dropped.
    pub(crate) async fn keep(&self) -> Infallible {
        let mut saved = Content::default();
        loop {
            sleep(SAVE_INTERVAL).await;
            let current = Content {
                configured: self.cache_nodes.configured().to_vec(),
                cache_nodes: self.cache_nodes.newest_list(),
                addresses: self.client.known_addresses(),
            };
            if current.is_about_the_same(&saved) {
                continue;
            }
            match write(&self.file, &current) {
                Ok(()) => saved = current,
                Err(error) => {
                    tracing::debug!(file = %self.file.display(), %error, "cannot save the list of cache nodes")
                }
            }
        }
    }
}

impl Content {
    /// Compares only the nodes and their addresses. The log index of the list grows all the time, which is no reason to
    /// write the file.
    fn is_about_the_same(&self, other: &Self) -> bool {
        (&self.cache_nodes.nodes, &self.addresses) == (&other.cache_nodes.nodes, &other.addresses)
    }
}

fn read(file: &Path) -> io::Result<Content> {
    Ok(serde_json::from_slice(&fs::read(file)?)?)
}

fn write(file: &Path, content: &Content) -> io::Result<()> {
    replace_file(file, &serde_json::to_vec(content)?)
}

/// Replaces a file atomically, so that it is never incomplete, even after a power cut.
pub(crate) fn replace_file(file: &Path, content: &[u8]) -> io::Result<()> {
    let new = file.with_extension("tmp");
    fs::write(&new, content)?;
    fs::File::open(&new)?.sync_all()?;
    fs::rename(new, file)
}

#[cfg(test)]
mod tests {
    use node_client::NodeTransport;
    use proto::node_list::ListedNode;

    use super::*;

    fn memory(directory: &Path) -> SavedNodes {
        let cache_nodes = Arc::new(CacheNodes::new(&[], &[], false));
        let client = NodeClient::new(NodeTransport::default());
        SavedNodes::beside(&directory.join("proxy.sock"), cache_nodes, client)
    }

    #[tokio::test(start_paused = true)]
    async fn next_process_knows_the_nodes_and_their_addresses() {
        let directory = tempfile::tempdir().unwrap();
        let before = memory(directory.path());
        before.restore();
        let node = ListedNode {
            ordinal: 3,
            registry: "http://node-3.test:5000".to_owned(),
            ..ListedNode::default()
        };
        before.cache_nodes.learn(&NodeList {
            epoch: 1,
            log_index: 1,
            nodes: vec![node],
            ..NodeList::default()
        });
        let addresses = KnownAddresses::from([("node-3.test".to_owned(), vec![[127, 0, 0, 3].into()])]);
        before.client.remember_addresses(addresses.clone());
        let kept = tokio::time::timeout(2 * SAVE_INTERVAL, before.keep()).await;
        assert!(kept.is_err(), "it goes on until dropped");

        let after = memory(directory.path());
        after.restore();
        assert_eq!(after.cache_nodes.ordinals(), [3]);
        assert_eq!(after.client.known_addresses(), addresses);
    }

    #[tokio::test]
    async fn unreadable_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let memory = memory(directory.path());
        fs::write(&memory.file, "{").unwrap();
        memory.restore();
        assert!(memory.cache_nodes.is_empty());
    }
}
