//! The history of pulls: which client got which image.

use serde::{Deserialize, Serialize};

/// Path of the [`PullsReport`] on a cache node's admin port. Its parameters are `query` and `limit`.
pub const REPORT_PATH: &str = "/pulls";
/// Maximum number of entries in a report.
pub const LIMIT_MAX: usize = 20_000;

/// The pulls of one digest by one client. The JSON output of `kuik pulls` has the same fields, which must stay stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Pull {
    /// `node/NAME` for a Kubernetes node, `account/NAME` or `address/IP` on the shared port, `local` for the proxy of
    /// `kuik up`, and otherwise `anonymous`.
    pub client: String,
    /// The repository with its host.
    pub repository: String,
    /// The tag of the last pull that named one.
    pub tag: Option<String>,
    pub digest: String,
    /// Where the last pull came from: `cache`, `stale` for a cached tag that its registry has not confirmed,
    /// `registry` for a first pull, or `fallback` if the proxy has asked the registry itself.
    pub from: String,
    pub count: u64,
    /// The times of the first and the last pull, in milliseconds since 1970.
    pub first_ms: u64,
    pub last_ms: u64,
}

/// Pulls, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PullsReport {
    pub pulls: Vec<Pull>,
    /// Whether more pulls match.
    pub truncated: bool,
    /// Earlier pulls are unknown. In milliseconds since 1970.
    pub since_ms: u64,
}

impl Pull {
    /// Returns the repository, with the tag if there is one.
    pub fn name(&self) -> String {
        match &self.tag {
            Some(tag) => format!("{}:{tag}", self.repository),
            None => self.repository.clone(),
        }
    }

    /// Adds other pulls of the same client, repository and digest.
    pub fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.first_ms = self.first_ms.min(other.first_ms);
        if other.last_ms >= self.last_ms {
            (self.last_ms, self.from) = (other.last_ms, other.from);
            self.tag = other.tag.or(self.tag.take());
        } else if self.tag.is_none() {
            self.tag = other.tag;
        }
    }
}

/// Returns the [`Pull::client`] for the proxy of a Kubernetes node, or for a proxy without one.
pub fn proxy_client(node: Option<&str>) -> String {
    node.map_or_else(|| "local".to_owned(), |node| format!("node/{node}"))
}
