//! The names of objects. They are a persistent format: object stores keep them for years.
//!
//! | below the prefix | content |
//! |---|---|
//! | `v1/owner` | the cluster that may write and delete |
//! | `v1/state/EPOCH` | the last saved state of an epoch, as a backup |
//! | `v1/blobs/AB/ALGORITHM/HEX/GENERATION` | a blob; `AB` are the first two digits of `HEX` |
//! | `v1/trial/RANDOM` | the object of `kuik blobs check`, while that runs |

use meta::ObjectName;
use object_store::path::Path;

/// The names below one prefix.
pub(crate) struct Layout {
    root: Path,
}

impl Layout {
    pub(super) fn new(prefix: &str) -> Self {
        let prefix = Path::parse(prefix).unwrap_or_else(|_| Path::from(prefix));
        Self {
            root: prefix.join("v1"),
        }
    }

    fn path(&self, name: &str) -> Path {
        self.root.parts().chain(Path::from(name).parts()).collect()
    }

    pub(crate) fn owner(&self) -> Path {
        self.path("owner")
    }

    pub(crate) fn state(&self, epoch: u64) -> Path {
        self.path(&format!("state/{epoch}"))
    }

    pub(super) fn states(&self) -> Path {
        self.path("state")
    }

    pub(super) fn trials(&self) -> Path {
        self.path("trial")
    }

    /// Returns the directory with one 256th of the blobs.
    pub(crate) fn shard(&self, shard: u8) -> Path {
        self.path(&format!("blobs/{shard:02x}"))
    }

    pub(crate) fn blob(&self, object: &ObjectName) -> Path {
        let (algorithm, hex) = object.digest.as_str().split_once(':').unwrap_or_default();
        let shard = hex.get(..2).unwrap_or(hex);
        self.path(&format!("blobs/{shard}/{algorithm}/{hex}/{}", object.generation))
    }

    /// Returns the blob at a path; `None` for anything else, which is not kuik's.
    pub(crate) fn blob_at(&self, path: &Path) -> Option<ObjectName> {
        let mut parts = path.as_ref().rsplit('/');
        let (generation, hex, algorithm) = (parts.next()?, parts.next()?, parts.next()?);
        let object = format!("{algorithm}:{hex}/{generation}").parse().ok()?;
        (self.blob(&object) == *path).then_some(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_as_they_are() {
        let (layout, hex) = (Layout::new("my cache/eu"), "ab".repeat(32));
        let object = format!("sha256:{hex}/7-1-2-3").parse().unwrap();
        let path = layout.blob(&object);
        assert_eq!(path.as_ref(), format!("my cache/eu/v1/blobs/ab/sha256/{hex}/7-1-2-3"));
        assert!(path.prefix_matches(&layout.shard(0xab)));
        assert_eq!(layout.blob_at(&path), Some(object));
        assert_eq!(Layout::new("").blob_at(&path), None);
        assert_eq!(layout.blob_at(&layout.shard(0xab).join("notes.txt")), None);
        assert_eq!(Layout::new("").owner().as_ref(), "v1/owner");
        assert_eq!(Layout::new("").state(7).as_ref(), "v1/state/7");
    }
}
