//! The newest version per tag that this proxy has seen, so that it never serves an older version of a tag.
//!
//! Guarantees that [`TagVersions::judge`] never accepts an index older than one it accepted before for the same tag,
//! while it remembers that tag; it remembers at least the [`TAGS_MAX`]/2 tags used last. Nothing is promised across
//! two proxies or a restart, as `docs/design/consistency.md` says.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use distribution::CacheIndex;
use oci::{Repository, Tag};

/// Maximum number of tags: a Kubernetes node runs some hundred images. Each takes about 200 bytes.
pub(crate) const TAGS_MAX: usize = 1024;

/// Whether an answer may be sent to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// At least as new as every earlier answer.
    Current,
    /// Older than an earlier answer.
    Behind,
}

/// The versions by tag; the least recently used ones are dropped first.
#[derive(Debug, Default)]
pub(crate) struct TagVersions {
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    clock: u64,
    tags: HashMap<(Repository, Tag), Entry>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    index: CacheIndex,
    used: u64,
}

impl TagVersions {
    /// Returns the newest version of a tag that this proxy has seen, to be sent with a request for the tag.
    pub(crate) fn get(&self, repository: &Repository, tag: &Tag) -> Option<CacheIndex> {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.clock += 1;
        let clock = seen.clock;
        let entry = seen.tags.get_mut(&(repository.clone(), tag.clone()))?;
        entry.used = clock;
        Some(entry.index)
    }

    /// Compares the version of an answer with the last one, and remembers it unless it is older.
    pub(crate) fn judge(&self, repository: &Repository, tag: &Tag, index: CacheIndex) -> Judgement {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.clock += 1;
        let used = seen.clock;
        let key = (repository.clone(), tag.clone());
        if seen.tags.get(&key).is_some_and(|entry| entry.index > index) {
            return Judgement::Behind;
        }
        seen.tags.insert(key, Entry { index, used });
        seen.shrink();
        Judgement::Current
    }
}

impl Seen {
    /// Drops the less recently used half once full, so that one sort is enough for many insertions.
    fn shrink(&mut self) {
        if self.tags.len() <= TAGS_MAX {
            return;
        }
        let mut uses: Vec<u64> = self.tags.values().map(|entry| entry.used).collect();
        let middle = uses.len() / 2;
        let (_, median, _) = uses.select_nth_unstable(middle);
        let keep_from = *median;
        self.tags.retain(|_, entry| entry.used >= keep_from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repository() -> Repository {
        Repository::new("quay.io".parse().unwrap(), "a/b".parse().unwrap())
    }

    fn tag(n: usize) -> Tag {
        format!("v{n}").parse().unwrap()
    }

    fn index(epoch: u64, index: u64) -> CacheIndex {
        CacheIndex { epoch, index }
    }

    #[test]
    fn older_token_does_not_replace_a_newer_one() {
        let versions = TagVersions::default();
        assert_eq!(versions.judge(&repository(), &tag(0), index(1, 7)), Judgement::Current);
        assert_eq!(versions.judge(&repository(), &tag(0), index(1, 6)), Judgement::Behind);
        assert_eq!(versions.get(&repository(), &tag(0)), Some(index(1, 7)));
        assert_eq!(versions.judge(&repository(), &tag(0), index(1, 7)), Judgement::Current);
        assert_eq!(
            versions.judge(&repository(), &tag(0), index(2, 1)),
            Judgement::Current,
            "a new epoch starts over"
        );
        assert_eq!(versions.judge(&repository(), &tag(0), index(1, 9)), Judgement::Behind);
    }

    #[test]
    fn tags_do_not_share_tokens() {
        let versions = TagVersions::default();
        versions.judge(&repository(), &tag(0), index(1, 7));
        assert_eq!(versions.get(&repository(), &tag(1)), None);
        assert_eq!(versions.judge(&repository(), &tag(1), index(1, 2)), Judgement::Current);
    }

    #[test]
    fn memory_is_bounded_and_used_tags_are_kept() {
        let versions = TagVersions::default();
        for n in 0..3 * TAGS_MAX {
            versions.judge(&repository(), &tag(n), index(1, 1));
            assert!(
                versions.get(&repository(), &tag(0)).is_some(),
                "in use, after {n} others"
            );
        }
        assert!(versions.seen.lock().unwrap().tags.len() <= TAGS_MAX);
    }
}
