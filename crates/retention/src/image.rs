//! What retention knows about an image, and the order in which images are evicted.

use meta::Usage;
use oci::ImageReference;

use crate::rules::Rules;

/// An image, or an earlier version of a tag.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Image {
    /// The tag or the digest. The name of an earlier version has both: the tag, and the version's own digest.
    pub name: ImageReference,
    /// Why the cache has it.
    pub kind: Kind,
    /// Its record at the time of the scan. A deletion has no effect if the record has changed since.
    pub usage: Usage,
    /// The time of its last pull, or of the end of its last pod. An earlier version counts as used when it was
    /// replaced.
    pub used_at_s: u64,
    /// How much of it the cache has.
    pub cached: Cached,
    /// If it is an only copy: the time since which its registry has lacked it or denied access. An earlier version has
    /// the value of its tag.
    pub lost_since_s: Option<u64>,
}

/// Why the cache has an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// It is pinned or frozen, or a pod uses it.
    Wanted,
    /// It is a signature or another artifact about a cached image, and stays as long as that image.
    Attachment,
    /// It is recalled, and stays as evidence until somebody removes it.
    Recalled,
    /// It was pulled or loaded.
    Pulled,
    /// Only its CachedImage keeps it, and the controllers offer to delete that object.
    Offered,
    /// Like `Offered`, and the CachedImage is past its expiry date.
    OfferedAsExpired,
    /// It is the version to which its tag would be rolled back.
    PreviousVersion,
    /// It is any other earlier version of a tag.
    OlderVersion,
    /// Somebody has removed it.
    Removed,
    /// It is a blob that no manifest names and no client has pulled, as after a failed load.
    Leftover,
}

/// How much of an image the cache has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cached {
    /// The cache has all of it.
    Complete,
    /// It was complete, but its newest version or a further platform lacks blobs.
    Partial,
    /// It has never been complete, so its deletion loses nothing.
    Never,
}

/// The order of eviction. Within a rank, the least recently used image goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// It cannot be served: it was never complete and does not wait for space, it is too large to ever fit, or it is
    /// the leftover of a failed load.
    Useless,
    Removed,
    /// A pull could get it again.
    Replaceable,
    /// A pull could get it again, but it is in use. It is evicted only for a `Kind::Wanted` image. Such an image is
    /// never evicted, so the two cannot displace each other in turn.
    InUse,
    /// Its registry has lost it or denies access, and it is not in use. It is evicted only to make room for an image in
    /// use, and only after a warning.
    OnlyCopy,
}

impl Image {
    /// Describes a complete image that its registry has, as far as is known.
    pub fn new(name: ImageReference, kind: Kind, usage: Usage) -> Self {
        Self {
            name,
            kind,
            usage,
            used_at_s: usage.used_at_s,
            cached: Cached::Complete,
            lost_since_s: None,
        }
    }

    /// Whether it is an earlier version of a tag.
    pub fn is_version(&self) -> bool {
        matches!(self.kind, Kind::PreviousVersion | Kind::OlderVersion)
    }

    /// Whether the controllers must delete its CachedImage before it can go.
    pub fn is_offered(&self) -> bool {
        matches!(self.kind, Kind::Offered | Kind::OfferedAsExpired)
    }

    /// Returns the name that its registry has to confirm before a deletion. For an earlier version, that is its tag:
    /// registries routinely delete the earlier builds of a tag, so an earlier version may be deleted whenever its tag
    /// could be.
    pub fn subject(&self) -> ImageReference {
        let mut subject = self.name.clone();
        subject.digest.take_if(|_| self.is_version());
        subject
    }

    /// Whether the image is in use: it is wanted, or it was used in the last ten minutes. All of retention uses this
    /// definition.
    pub(crate) fn is_in_use(&self, rules: &Rules, now_s: u64) -> bool {
        match self.kind {
            Kind::Wanted => true,
            Kind::Removed | Kind::OlderVersion => false,
            _ => self.unused_s(now_s) < rules.in_use_s,
        }
    }

    /// Whether it waits for space: it lacks blobs, and is wanted or was pulled recently. Other images may be evicted
    /// for it.
    pub(crate) fn is_waiting(&self, rules: &Rules, now_s: u64) -> bool {
        let is_recent =
            !matches!(self.kind, Kind::Removed | Kind::Recalled) && self.unused_s(now_s) < rules.waiting_s();
        self.cached != Cached::Complete && (self.kind == Kind::Wanted || is_recent)
    }

    /// Whether it may be deleted only after its registry has confirmed that it still has the image.
    pub(crate) fn needs_confirmation(&self, rules: &Rules) -> bool {
        let is_worthless = matches!(self.kind, Kind::Removed | Kind::Leftover) || self.cached == Cached::Never;
        rules.keeps_only_copies && !is_worthless
    }

    pub(crate) fn is_only_copy(&self, rules: &Rules) -> bool {
        self.lost_since_s.is_some() && self.needs_confirmation(rules)
    }

    /// Returns its place in the order of eviction; `None` if it must stay.
    pub(crate) fn rank(&self, rules: &Rules, now_s: u64) -> Option<Rank> {
        let is_in_use = self.is_in_use(rules, now_s);
        match self.kind {
            Kind::Wanted | Kind::Attachment | Kind::Recalled => None,
            Kind::Removed => Some(Rank::Removed),
            // A recent leftover may belong to a load that is still running.
            Kind::Leftover => (!is_in_use).then_some(Rank::Useless),
            _ if self.cached == Cached::Never && !self.is_waiting(rules, now_s) => Some(Rank::Useless),
            _ if self.is_only_copy(rules) => {
                // An image must have been an only copy for the whole warning period before it can be evicted as one. A
                // registry may deny everything for just a moment.
                let is_certain = self.lost_since_s <= now_s.checked_sub(rules.warning_s());
                (is_certain && !is_in_use).then_some(Rank::OnlyCopy)
            }
            _ if is_in_use => Some(Rank::InUse),
            _ => Some(Rank::Replaceable),
        }
    }

    pub(crate) fn unused_s(&self, now_s: u64) -> u64 {
        now_s.saturating_sub(self.used_at_s)
    }
}
