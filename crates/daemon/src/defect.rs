//! Deliberate defects that tests switch on, to show that the chaos suite finds them. Release builds have none.

use std::sync::OnceLock;

/// The environment variable with the name of a process's defect.
pub const VARIABLE: &str = "KUIK_DEFECT";

static CHOSEN: OnceLock<Option<Defect>> = OnceLock::new();

/// A mistake that kuik could make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// A node acknowledges log entries before their fsync.
    UnsyncedLog,
    /// A node records a blob before its fsync.
    UnsyncedBlob,
    /// A node does not compare a fetched blob with its digest.
    SkippedDigest,
    /// A node does not compare a stored blob with its checksums.
    SkippedChecksum,
    /// A tag moves before its new image is complete.
    EarlyTagMove,
    /// A node never checks a cached tag at its source.
    UncheckedTag,
    /// A node does not mark a tag as stale when its check has failed.
    UnmarkedStaleTag,
    /// A node ignores cool-downs.
    IgnoredCoolDown,
    /// The leader evicts images that are in use, as if all disks were full.
    EagerEviction,
    /// The leader expires and evicts images without asking their registries.
    UncheckedDeletion,
    /// The leader deletes objects while their blobs are still needed.
    EarlyObjectDeletion,
    /// A node serves private images without checking who asks.
    SkippedAccessCheck,
    /// The first node bootstraps a cluster whenever its disk is empty.
    EagerBootstrap,
    /// A proxy never falls back to the source registry.
    NoFallback,
}

impl Defect {
    /// All defects, with their names.
    pub const ALL: [(Self, &str); 14] = [
        (Self::UnsyncedLog, "unsynced-log"),
        (Self::UnsyncedBlob, "unsynced-blob"),
        (Self::SkippedDigest, "skipped-digest"),
        (Self::SkippedChecksum, "skipped-checksum"),
        (Self::EarlyTagMove, "early-tag-move"),
        (Self::UncheckedTag, "unchecked-tag"),
        (Self::UnmarkedStaleTag, "unmarked-stale-tag"),
        (Self::IgnoredCoolDown, "ignored-cool-down"),
        (Self::EagerEviction, "eager-eviction"),
        (Self::UncheckedDeletion, "unchecked-deletion"),
        (Self::EarlyObjectDeletion, "early-object-deletion"),
        (Self::SkippedAccessCheck, "skipped-access-check"),
        (Self::EagerBootstrap, "eager-bootstrap"),
        (Self::NoFallback, "no-fallback"),
    ];

    /// Whether this process has the defect. Always `false` in a release build.
    #[inline]
    pub fn is_on(self) -> bool {
        cfg!(debug_assertions) && *CHOSEN.get_or_init(chosen) == Some(self)
    }
}

fn chosen() -> Option<Defect> {
    let wanted = std::env::var(VARIABLE).ok()?;
    let (defect, name) = Defect::ALL.into_iter().find(|(_, name)| *name == wanted)?;
    tracing::warn!(name, "defect switched on by a test");
    Some(defect)
}
