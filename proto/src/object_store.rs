//! The settings and the status of an object store, which `kuik` and the cache nodes share.

use std::fmt;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use settings::store_url::{Provider, StoreUrl, StoreUrlError};

/// The `[object_store]` section. `Url` is optional where an argument may give it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObjectStoreSettings<Url = StoreUrl> {
    /// The URL of the bucket, with the prefix for the objects. `kuik up --blobs` overrides it.
    /// Chart: `registry.persistence.s3`, `gcs` or `azure`.
    pub url: Url,
    /// Where a new cluster keeps its blobs: in the object store (`store`), on the disks of the cache nodes (`nodes`),
    /// or in both places (`both`). Default: `"store"`. Chart: `registry.persistence.blobHome`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<Home>,
    /// A directory with credentials for the object store. Each file overrides the environment variable of the same
    /// name. The files are reloaded. Chart: fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_dir: Option<PathBuf>,
    /// The cluster that writes to the bucket holds a lease on it. If the lease is not renewed for this long, a new
    /// cluster may take over the metadata in the bucket. Default: `120`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_timeout_seconds: Option<NonZeroU32>,
}

impl<Url> ObjectStoreSettings<Url> {
    /// Returns the same settings with another URL.
    pub fn with_url<Other>(self, url: Other) -> ObjectStoreSettings<Other> {
        ObjectStoreSettings {
            url,
            home: self.home,
            credentials_dir: self.credentials_dir,
            owner_timeout_seconds: self.owner_timeout_seconds,
        }
    }
}

impl From<StoreUrl> for ObjectStoreSettings {
    fn from(url: StoreUrl) -> Self {
        Self {
            url,
            home: None,
            credentials_dir: None,
            owner_timeout_seconds: None,
        }
    }
}

/// Where blobs should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Home {
    /// On the disks of the cache nodes.
    Nodes,
    /// In the object store. The disks are a cache in front of it.
    Store,
    /// In the object store and on the disks.
    Both,
}

impl Home {
    /// Returns its name in settings, arguments and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Store => "store",
            Self::Both => "both",
        }
    }
}

impl fmt::Display for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Home {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let mut all = [Self::Nodes, Self::Store, Self::Both].into_iter();
        all.find(|home| home.name() == text).ok_or("write store, nodes or both")
    }
}

/// The object store as one cache node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectStoreStatus {
    /// The bucket and the prefix; `None` if this node has no object store, although the cluster uses one.
    pub url: Option<String>,
    /// Where blobs should be.
    pub home: Home,
    /// The blobs in the object store.
    pub objects: BlobCount,
    /// Number of blobs that always keep their replicas, since they may be needed to start or reach the object store.
    pub bootstrap: u64,
    /// Whether the object store has unreferenced objects: garbage, or running uploads.
    pub has_loose_objects: bool,
    /// Number of blobs that wait for their upload on this node. Several nodes count the same blob.
    pub waiting: u64,
    /// Milliseconds since this node saved the state to the object store. `None` unless it is the leader and has done
    /// so.
    pub saved_ms_ago: Option<u64>,
    /// The problem with the object store, if there is one.
    pub problem: Option<StoreProblem>,
}

/// A problem with the object store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreProblem {
    /// Its kind in one word, such as `unreachable`.
    pub kind: String,
    /// The cause and the remedy in one line, without secrets.
    pub message: String,
}

/// The number of blobs and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobCount {
    /// Number of blobs.
    pub count: u64,
    /// Total size of the blobs.
    pub bytes: u64,
}
