//! Decides from the known facts whether a pod may pull an image through the cache. Does no I/O.

use std::fmt;

use crate::access::controller_heartbeat::HEARTBEAT_TIMEOUT;
use crate::access::hosts::PathMeaning;

/// The decision about one image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It may be pulled through the cache.
    Admitted,
    /// The image is private, and the namespace has no usable grant.
    NoGrant,
    /// The source requires credentials, and no namespace has a grant.
    NeedsCredentials,
    /// The source is unreachable, and the image is not cached.
    SourceUnreachable,
    /// The source does not have the image, and it is not cached.
    NotFound,
    /// The namespace may pull the image, but the cache could not serve it now.
    NotReady(NotReadyReason),
}

/// Why the cache could not serve an image that the namespace may pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotReadyReason {
    /// The image is private, and no controller is up to give nodes access.
    NoController,
    /// The image's host has a port and is not recorded yet. Until then the nodes do not understand `host-port` in a
    /// path.
    HostNotRecorded,
    /// The maximum number of hosts with a port is recorded.
    TooManyHosts,
    /// The image's path in the cache refers to another registry.
    AmbiguousPath,
}

impl fmt::Display for NotReadyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoController => write!(
                f,
                "it is private, and the controller has sent no heartbeat for {HEARTBEAT_TIMEOUT:?}: no node would be allowed to pull it"
            ),
            Self::HostNotRecorded => f.write_str("its host has a port, which the cache nodes have not recorded yet"),
            Self::TooManyHosts => f.write_str("its host has a port, and the cache nodes cannot record more such hosts"),
            Self::AmbiguousPath => f.write_str(
                "another registry already uses its path in the cache, because host:port is written host-port there",
            ),
        }
    }
}

impl Admission {
    /// Admits an image only if its path refers to the image's own host.
    pub(super) fn given_path_meaning(self, meaning: PathMeaning) -> Self {
        match (self, meaning) {
            (Self::Admitted, PathMeaning::NotRecorded) => Self::NotReady(NotReadyReason::HostNotRecorded),
            (Self::Admitted, PathMeaning::TooManyHosts) => Self::NotReady(NotReadyReason::TooManyHosts),
            (Self::Admitted, PathMeaning::OtherHost) => Self::NotReady(NotReadyReason::AmbiguousPath),
            (decided, _) => decided,
        }
    }
}

/// A namespace's access to a repository, according to the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KnownAccess {
    Public,
    /// The repository is private, and the namespace has a grant.
    Granted,
    /// The namespace has a grant, but this node has no key that decrypts a credential of the repository.
    Locked,
    /// The repository is private, and the namespace has no grant.
    Private,
    /// An access rule names the namespace, which has no grant.
    Named,
    /// An access rule makes the repository private, whatever its source says. The rule does not name the namespace, and
    /// the namespace has no grant.
    Excluded,
    /// The state has no record of the repository.
    Unknown,
}

/// The source's answer to a request without credentials, or with them if [`Facts::need_credentials`] says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceAnswer {
    Found,
    Denied,
    NotFound,
    /// The source's rate limit is exceeded.
    RateLimited,
    NoAnswer,
}

/// The facts about one image, without its source's answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) access: KnownAccess,
    /// The image can be served without its source.
    pub(super) is_cached: bool,
    /// The pod's node can pull private images: either access is not enforced, or a controller is up and will give it
    /// access.
    pub(super) node_gets_access: bool,
}

impl Facts {
    /// Whether the decision depends on the source's answer.
    pub(super) fn need_source(self) -> bool {
        match self.access {
            KnownAccess::Public => !self.is_cached,
            KnownAccess::Granted | KnownAccess::Locked => self.is_cached && !self.node_gets_access,
            KnownAccess::Named => !self.is_cached || !self.node_gets_access,
            KnownAccess::Private | KnownAccess::Unknown => true,
            KnownAccess::Excluded => false,
        }
    }

    /// Whether the source must show that it accepts the cache's credentials. Unlike a grant, a rule does not prove
    /// that: the cache's role may lack a right that the nodes have.
    pub(super) fn need_credentials(self) -> bool {
        self.access == KnownAccess::Named && !self.is_cached
    }

    pub(super) fn decide(self, answer: SourceAnswer) -> Admission {
        match (self.access, answer) {
            // A public image that the source deleted or made private is still served from the cache.
            (KnownAccess::Public, SourceAnswer::Denied) if !self.is_cached => Admission::NeedsCredentials,
            (KnownAccess::Public, SourceAnswer::NotFound) if !self.is_cached => Admission::NotFound,
            (KnownAccess::Public, _) => Admission::Admitted,
            (KnownAccess::Granted, _) => self.decide_granted(answer),
            (KnownAccess::Locked | KnownAccess::Named, _) if self.is_cached => self.decide_granted(answer),
            (KnownAccess::Named, SourceAnswer::Found) => self.decide_granted(answer),
            (KnownAccess::Named, SourceAnswer::Denied) => Admission::NeedsCredentials,
            (KnownAccess::Named, SourceAnswer::NotFound) => Admission::NotFound,
            (KnownAccess::Named, SourceAnswer::RateLimited | SourceAnswer::NoAnswer) => Admission::SourceUnreachable,
            (KnownAccess::Private, SourceAnswer::Found) => Admission::Admitted,
            (KnownAccess::Locked | KnownAccess::Private | KnownAccess::Excluded, _) => Admission::NoGrant,
            (KnownAccess::Unknown, SourceAnswer::Found) => Admission::Admitted,
            (KnownAccess::Unknown, SourceAnswer::Denied) => Admission::NeedsCredentials,
            (KnownAccess::Unknown, _) if self.is_cached => Admission::Admitted,
            (KnownAccess::Unknown, SourceAnswer::NotFound) => Admission::NotFound,
            (KnownAccess::Unknown, SourceAnswer::RateLimited | SourceAnswer::NoAnswer) => Admission::SourceUnreachable,
        }
    }

    /// Without a controller, only nodes that already run such a pod can pull the image from the cache. If the image is
    /// cached and the source is unreachable, the pod is admitted anyway, because a direct pull would fail on every
    /// node.
    fn decide_granted(self, answer: SourceAnswer) -> Admission {
        if self.node_gets_access || (self.is_cached && answer == SourceAnswer::NoAnswer) {
            Admission::Admitted
        } else {
            Admission::NotReady(NotReadyReason::NoController)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Admission::{Admitted, NeedsCredentials, NoGrant, NotFound, NotReady, SourceUnreachable};

    fn facts(access: KnownAccess, is_cached: bool, node_gets_access: bool) -> Facts {
        Facts {
            access,
            is_cached,
            node_gets_access,
        }
    }

    #[test]
    fn admission_depends_on_access_source_and_cache() {
        let table = [
            (KnownAccess::Public, SourceAnswer::NoAnswer, false, Admitted),
            (KnownAccess::Public, SourceAnswer::NotFound, false, NotFound),
            (KnownAccess::Public, SourceAnswer::NotFound, true, Admitted),
            (KnownAccess::Public, SourceAnswer::Denied, false, NeedsCredentials),
            (KnownAccess::Public, SourceAnswer::Denied, true, Admitted),
            (KnownAccess::Granted, SourceAnswer::NoAnswer, false, Admitted),
            (KnownAccess::Locked, SourceAnswer::NoAnswer, false, NoGrant),
            (KnownAccess::Locked, SourceAnswer::NoAnswer, true, Admitted),
            (KnownAccess::Private, SourceAnswer::NoAnswer, true, NoGrant),
            (KnownAccess::Private, SourceAnswer::Denied, true, NoGrant),
            (KnownAccess::Private, SourceAnswer::Found, false, Admitted),
            (KnownAccess::Named, SourceAnswer::Found, false, Admitted),
            (KnownAccess::Named, SourceAnswer::Denied, false, NeedsCredentials),
            (KnownAccess::Named, SourceAnswer::NoAnswer, false, SourceUnreachable),
            (KnownAccess::Named, SourceAnswer::NoAnswer, true, Admitted),
            (KnownAccess::Excluded, SourceAnswer::Found, true, NoGrant),
            (KnownAccess::Unknown, SourceAnswer::Found, false, Admitted),
            (KnownAccess::Unknown, SourceAnswer::Denied, false, NeedsCredentials),
            (KnownAccess::Unknown, SourceAnswer::Denied, true, NeedsCredentials),
            (KnownAccess::Unknown, SourceAnswer::NotFound, false, NotFound),
            (KnownAccess::Unknown, SourceAnswer::NotFound, true, Admitted),
            (
                KnownAccess::Unknown,
                SourceAnswer::RateLimited,
                false,
                SourceUnreachable,
            ),
            (KnownAccess::Unknown, SourceAnswer::NoAnswer, false, SourceUnreachable),
            (KnownAccess::Unknown, SourceAnswer::NoAnswer, true, Admitted),
        ];
        for (access, answer, is_cached, expected) in table {
            let decided = facts(access, is_cached, true).decide(answer);
            assert_eq!(decided, expected, "{access:?} {answer:?} {is_cached}");
        }
    }

    #[test]
    fn private_images_need_a_controller_unless_their_source_is_unreachable() {
        let table = [
            (
                KnownAccess::Granted,
                SourceAnswer::Denied,
                true,
                NotReady(NotReadyReason::NoController),
            ),
            (
                KnownAccess::Granted,
                SourceAnswer::RateLimited,
                true,
                NotReady(NotReadyReason::NoController),
            ),
            (KnownAccess::Granted, SourceAnswer::NoAnswer, true, Admitted),
            (
                KnownAccess::Granted,
                SourceAnswer::NoAnswer,
                false,
                NotReady(NotReadyReason::NoController),
            ),
            (
                KnownAccess::Locked,
                SourceAnswer::Denied,
                true,
                NotReady(NotReadyReason::NoController),
            ),
            (KnownAccess::Locked, SourceAnswer::NoAnswer, false, NoGrant),
            (KnownAccess::Private, SourceAnswer::Denied, true, NoGrant),
            (KnownAccess::Public, SourceAnswer::NoAnswer, false, Admitted),
            (KnownAccess::Unknown, SourceAnswer::Found, false, Admitted),
        ];
        for (access, answer, is_cached, expected) in table {
            let decided = facts(access, is_cached, false).decide(answer);
            assert_eq!(decided, expected, "{access:?} {answer:?} {is_cached}");
        }
    }

    #[test]
    fn image_is_not_admitted_if_its_path_does_not_mean_its_host() {
        let table = [
            (PathMeaning::OwnHost, Admitted),
            (PathMeaning::NotRecorded, NotReady(NotReadyReason::HostNotRecorded)),
            (PathMeaning::TooManyHosts, NotReady(NotReadyReason::TooManyHosts)),
            (PathMeaning::OtherHost, NotReady(NotReadyReason::AmbiguousPath)),
        ];
        for (meaning, expected) in table {
            assert_eq!(Admitted.given_path_meaning(meaning), expected);
            assert_eq!(NoGrant.given_path_meaning(meaning), NoGrant);
        }
    }

    #[test]
    fn source_is_queried_only_if_its_answer_matters() {
        let all = [
            SourceAnswer::Found,
            SourceAnswer::Denied,
            SourceAnswer::NotFound,
            SourceAnswer::RateLimited,
            SourceAnswer::NoAnswer,
        ];
        for access in [
            KnownAccess::Public,
            KnownAccess::Granted,
            KnownAccess::Locked,
            KnownAccess::Private,
            KnownAccess::Named,
            KnownAccess::Excluded,
            KnownAccess::Unknown,
        ] {
            for (is_cached, node_gets_access) in [(false, false), (false, true), (true, false), (true, true)] {
                let facts = facts(access, is_cached, node_gets_access);
                let differs = all
                    .iter()
                    .any(|answer| facts.decide(*answer) != facts.decide(SourceAnswer::NoAnswer));
                assert_eq!(facts.need_source(), differs, "{facts:?}");
            }
        }
    }
}
