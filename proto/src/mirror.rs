//! Mirror mode: what a proxy reports about the configuration of its node's container runtime, and the probe of
//! `kubectl kuik preflight`.

use serde::{Deserialize, Serialize};

/// Path of the [`MirrorReport`] on the proxy's admin port.
pub const REPORT_PATH: &str = "/mirror";

/// The start of a probe's repository name, in any registry. No such image exists: a proxy only notes that it was asked.
pub const PROBE_PREFIX: &str = "kuik-preflight/";

/// Annotation of the proxies' DaemonSet and pods with their admin port. It is set unless the mode is `rewrite`.
pub const ANNOTATION_ADMIN_PORT: &str = "kuik.enix.io/mirror-report-port";

/// The reason of a [`SkippedHost`] that the user wants to be pulled directly.
pub const SKIPPED_ON_PURPOSE: &str = "mirror.skip names it";

/// The state of mirror mode on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorReport {
    /// The state of the runtime's files; `None` if kuik does not write them.
    pub files: Option<FilesReport>,
    /// Whether the runtime has sent this proxy a mirror request.
    pub used: bool,
    /// The repository names of the last probes.
    pub probes: Vec<String>,
    /// Whether the proxy can read the runtime's content store; `None` without peer exchange.
    pub content_store_readable: Option<bool>,
}

/// The state of kuik's entries in the runtime's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FilesReport {
    /// Why the entries are not written; `None` if they are.
    pub problem: Option<String>,
    /// The registries whose pulls bypass the proxy, because somebody else has configured them.
    pub skipped: Vec<SkippedHost>,
    /// The registries with an entry for CRI-O, which has no entry for all registries.
    pub crio_registries: Vec<String>,
}

/// A registry without an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SkippedHost {
    /// Its host, with the port if it has one.
    pub host: String,
    /// The reason, and the way out if there is one.
    pub reason: String,
}
