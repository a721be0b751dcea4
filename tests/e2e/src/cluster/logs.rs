//! The logs of a cluster's processes.

use std::path::PathBuf;

use super::Cluster;
use crate::process::tail_of;

/// The messages of a node and of the proxy when a node does not respond any more.
const UNRESPONSIVE: [&str; 2] = ["cache node unreachable", "circuit breaker opened for cache node"];

impl Cluster {
    /// Returns the ends of the logs of `kuik up` and its children, for error messages.
    pub fn log_tail(&self) -> String {
        let mut text = self.kuik.log_tail();
        for path in self.logs() {
            text.push_str(&format!("\n--- {}:\n{}", path.display(), tail_of(&path)));
        }
        text
    }

    /// Returns how often a node or the proxy has considered a node unresponsive so far. On a busy machine this also
    /// happens to healthy nodes, and then another node or the proxy repeats their work.
    pub fn n_unresponsive(&self) -> usize {
        let texts = self.logs().map(|path| std::fs::read(path).unwrap_or_default());
        let text: String = texts.map(|text| String::from_utf8_lossy(&text).into_owned()).collect();
        UNRESPONSIVE.iter().map(|message| text.matches(message).count()).sum()
    }

    /// Returns the log files of the children of `kuik up`.
    fn logs(&self) -> impl Iterator<Item = PathBuf> {
        let entries = std::fs::read_dir(self.directory.path().join("data/log"));
        entries.into_iter().flatten().flatten().map(|entry| entry.path())
    }
}
