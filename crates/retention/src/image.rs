//! What retention knows about an image, and the order in which images are evicted.

use meta::Usage;
use oci::ImageReference;

use crate::rules::Rules;

/// An image, or an earlier version of a tag.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Image {
    /// An earlier version has both the tag and its own digest.
    pub name: ImageReference,
    /// Why the cache has it.
    pub kind: Kind,
    /// Its record at the time of the scan. A deletion has no effect if the record has changed since.
    pub usage: Usage,
    /// Its last pull, or the end of its last pod. An earlier version counts as used when it was replaced.
    pub used_at_s: u64,
    /// How much of it the cache has.
    pub cached: Cached,
    /// Since when its registry has lost it or denies access. An earlier version has the value of its tag.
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
    /// It was pulled or loaded.
    Pulled,
    /// Only its CachedImage keeps it, and the controllers offer to delete that object.
    Offered,
    /// The same, and the CachedImage is past its expiry date.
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
    /// It cannot be served, and does not wait for space.
    Useless,
    Removed,
    /// A pull could get it again.
    Replaceable,
    /// The same, but it is in use. It goes only for a wanted image, which cannot be evicted in return.
    InUse,
    /// Its registry has lost it, and it is not in use. It goes only for an image in use, after a warning.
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

    /// Returns the name that its registry has to confirm. Registries routinely delete the builds that a tag has left
    /// behind, so an earlier version may go whenever its tag could.
    pub fn subject(&self) -> ImageReference {
        let mut subject = self.name.clone();
        subject.digest.take_if(|_| self.is_version());
        subject
    }

    /// The one definition of "in use": a pod uses the image, or it was used in the last ten minutes.
    pub(crate) fn is_in_use(&self, rules: &Rules, now_s: u64) -> bool {
        match self.kind {
            Kind::Wanted => true,
            Kind::Removed | Kind::OlderVersion => false,
            _ => self.unused_s(now_s) < rules.in_use_s,
        }
    }

    /// Whether it lacks blobs for which other images may be evicted.
    pub(crate) fn is_waiting(&self, rules: &Rules, now_s: u64) -> bool {
        let is_recent = self.kind != Kind::Removed && self.unused_s(now_s) < rules.waiting_s();
        self.cached != Cached::Complete && (self.kind == Kind::Wanted || is_recent)
    }

    /// Whether its deletion would lose something unless its registry has it.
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
            Kind::Wanted | Kind::Attachment => None,
            Kind::Removed => Some(Rank::Removed),
            // Its load may still be running.
            Kind::Leftover => (!is_in_use).then_some(Rank::Useless),
            _ if self.cached == Cached::Never && !self.is_waiting(rules, now_s) => Some(Rank::Useless),
            _ if self.is_only_copy(rules) => {
                // A registry that refuses everything for a moment must not cost an image.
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
