//! The documents about recalls (ADR 55): the list that cache nodes and proxies enforce, and the reports for `kuik recall`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use oci::Digest;
use serde::{Deserialize, Serialize};

use crate::progress::ProxyState;
use crate::pulls::Pull;
use crate::reason::Reason;
use crate::report::TagHistory;

/// Path on the registry port to which a proxy posts its [`ProxySync`]. The response is a [`RecallList`], or `null` if
/// the proxy's list is up to date.
pub const SYNC_PATH: &str = "/kuik/v1/recalls";
/// Interval between two requests of a proxy.
pub const SYNC_INTERVAL: Duration = Duration::from_secs(4);
/// Path of the [`RecallStatus`] on a cache node's admin port.
pub const STATUS_PATH: &str = "/recalls";
/// The key of the list in the ConfigMap that proxies read when they start.
pub const CONFIG_MAP_KEY: &str = "recalls.json";
/// The condition of a Recall that says whether the cache nodes have recorded it.
pub const CONDITION_APPLIED: &str = "Applied";

/// Maximum length of a reason. With the digest, it fits into a status line and into a condition.
pub const REASON_CHARS_MAX: usize = 200;
/// Maximum number of recalled digests, including those of platforms. So many fit into a ConfigMap.
pub const DIGESTS_MAX: usize = 12_000;
/// Maximum number of images in one Recall object, and in one call of `InspectRecalls`.
pub const IMAGES_MAX: usize = 1000;
/// Maximum size of a document about recalls: the longest list, with a long reason for each digest.
pub const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// Returns the error for a client that requests a recalled image.
pub fn message(digest: &Digest, reason: &str) -> String {
    format!("{digest} is recalled {}: {reason}", Reason::Recalled)
}

/// Identifies a state of the recalls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The id of the cluster, which stays the same in all its epochs.
    cluster: String,
    epoch: u64,
    changes: u64,
}

impl Version {
    pub fn new(cluster: String, epoch: u64, changes: u64) -> Self {
        Self {
            cluster,
            epoch,
            changes,
        }
    }

    /// Whether this is the version `other`, or a later version of the same cluster.
    pub fn includes(&self, other: &Self) -> bool {
        self.cluster == other.cluster && (self.epoch, self.changes) >= (other.epoch, other.changes)
    }
}

/// The recalled digests, including those of platforms, each with its reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ByReason", into = "ByReason")]
pub struct RecallList {
    /// `None` while the recalls are unknown. Such a list never replaces another list.
    pub version: Option<Version>,
    reasons: HashMap<Digest, Arc<str>>,
}

/// The JSON form of a list, which has each reason once.
#[derive(Serialize, Deserialize)]
struct ByReason {
    version: Option<Version>,
    recalls: BTreeMap<String, Vec<Digest>>,
}

impl RecallList {
    /// Creates a list from the digests of each reason.
    pub fn new(version: Option<Version>, recalls: BTreeMap<String, Vec<Digest>>) -> Self {
        let mut reasons = HashMap::new();
        for (reason, digests) in recalls {
            let reason = Arc::<str>::from(reason);
            reasons.extend(digests.into_iter().map(|digest| (digest, Arc::clone(&reason))));
        }
        Self { version, reasons }
    }

    /// Returns the error for a client if `digest` is recalled.
    pub fn refusal(&self, digest: &Digest) -> Option<String> {
        self.reasons.get(digest).map(|reason| message(digest, reason))
    }

    pub fn digests(&self) -> impl ExactSizeIterator<Item = &Digest> {
        self.reasons.keys()
    }

    /// Whether this list should replace a list of the version `other`.
    pub fn replaces(&self, other: Option<&Version>) -> bool {
        let is_known = |own| other.is_some_and(|other| other.includes(own));
        self.version.as_ref().is_some_and(|own| !is_known(own))
    }
}

impl From<ByReason> for RecallList {
    fn from(ByReason { version, recalls }: ByReason) -> Self {
        Self::new(version, recalls)
    }
}

impl From<RecallList> for ByReason {
    fn from(RecallList { version, reasons }: RecallList) -> Self {
        let mut recalls: BTreeMap<String, Vec<Digest>> = BTreeMap::new();
        for (digest, reason) in BTreeMap::from_iter(reasons) {
            recalls.entry(reason.to_string()).or_default().push(digest);
        }
        Self { version, recalls }
    }
}

/// The recalls after a change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Recorded {
    pub list: RecallList,
    /// The platforms of each recalled index.
    pub platforms: BTreeMap<Digest, Vec<Digest>>,
}

/// What a proxy tells a cache node every few seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProxySync {
    /// The version of the list that the proxy enforces.
    pub version: Option<Version>,
    /// The pulls that the proxy has served from source registries itself.
    pub pulls: Vec<Pull>,
    pub state: ProxyState,
}

/// Which lists a cache node and its proxies enforce.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecallStatus {
    pub version: Option<Version>,
    /// The proxies that have lately reported to this cache node, by the names of their Kubernetes nodes. Without
    /// Kubernetes, the name is empty.
    pub proxies: BTreeMap<String, Option<Version>>,
}

/// What a recall of some images affects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Inspection {
    pub version: Option<Version>,
    /// Whether a recall would end the rollback window of an upgrade.
    pub ends_rollback_window: bool,
    pub subjects: Vec<Subject>,
}

/// An image that is recalled, or is to be. The JSON output of `kuik recall` has the same fields, which must stay stable.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Subject {
    /// The digest or the image, as it was named.
    pub name: String,
    /// The digest that the name stands for; `None` if there is a `problem`.
    pub digest: Option<Digest>,
    /// Why the image cannot be recalled.
    pub problem: Option<String>,
    /// The reason, if the digest is recalled.
    pub reason: Option<String>,
    /// When it was recalled, in milliseconds since 1970.
    pub recalled_at_ms: Option<u64>,
    /// The digests by which pods and pulls may name the image: its own, those of its platforms and their
    /// configurations, and those of the indexes that have one of the platforms.
    pub related: Vec<Digest>,
    /// The cached images whose pulls fail, with the history of each tag.
    pub images: BTreeMap<String, Option<TagHistory>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(version: Option<(&str, u64, u64)>) -> RecallList {
        let version = version.map(|(cluster, epoch, changes)| Version::new(cluster.to_owned(), epoch, changes));
        let digests = vec![Digest::sha256(b"index"), Digest::sha256(b"platform")];
        RecallList::new(version, [("steals \"tokens\" 🔑".to_owned(), digests)].into())
    }

    #[test]
    fn list_keeps_its_reasons_through_json() {
        let json = serde_json::to_string(&list(Some(("a", 1, 2)))).unwrap();
        assert_eq!(json.matches("steals").count(), 1);
        let read: RecallList = serde_json::from_str(&json).unwrap();
        let refusal = read.refusal(&Digest::sha256(b"platform")).unwrap();
        assert!(
            refusal.ends_with(" is recalled [Recalled]: steals \"tokens\" 🔑"),
            "{refusal}"
        );
        assert_eq!(read.refusal(&Digest::sha256(b"other")), None);
    }

    #[test]
    fn lagging_or_ignorant_node_lifts_no_recall() {
        let known = list(Some(("a", 2, 5))).version;
        for (version, replaces) in [
            (None, false),
            (Some(("a", 2, 4)), false),
            (Some(("a", 2, 5)), false),
            (Some(("a", 1, 9)), false),
            (Some(("a", 2, 6)), true),
            (Some(("a", 3, 1)), true),
            (Some(("new cluster", 1, 1)), true),
        ] {
            assert_eq!(list(version).replaces(known.as_ref()), replaces, "{version:?}");
        }
    }
}
