//! Decides whether a new pod would get an image if its source registry failed now (ADR 46). Pure.
//!
//! Every view, and the controllers' condition of a CachedImage, gathers [`Facts`] and asks [`Facts::risk`].

use proto::reason::Reason;
use serde::Serialize;

use crate::platform::PlatformFilter;
use crate::text::{count, list};

/// The outlook of an image, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outlook {
    /// Pulls would fail: the cache does not have all of the image, or no proxy is ready.
    Fails,
    /// The image is cached, but some pods pull it directly from the source registry.
    Bypassed,
    /// kuik cannot tell whether new pods get the image.
    Unknown,
    /// Some pods would get an earlier image of the tag: the newest is not completely cached, or their nodes do not pull it.
    Older,
    /// Pulls would work, as long as the one node with a replica runs.
    OneReplica,
    /// Pulls would work.
    Served,
}

/// Why an outlook is not [`Outlook::Served`], the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Cause {
    Recalled,
    NotCached,
    NoProxy,
    MirrorSkipped,
    MirrorBypassed,
    NoGrant,
    NotRewritten,
    CacheUnreachable,
    MirrorUnconfirmed,
    FrozenOnlyForPulls,
    OlderImage,
    OtherImageOnNodes,
    OneReplica,
}

/// A cause, and its explanation for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Risk {
    pub cause: Cause,
    pub message: String,
}

/// The facts that decide the outlook of an image.
#[derive(Clone, Debug, Default)]
pub struct Facts<'error> {
    /// Whether the cache knows a manifest.
    pub is_known: bool,
    /// Whether every blob can be read now.
    pub is_complete: bool,
    /// Whether the metadata has every blob as stored, although some cannot be read.
    pub is_lost: bool,
    /// Why the image cannot be fetched.
    pub error: Option<&'error str>,
    pub is_outdated: bool,
    pub replicas: Option<u32>,
    pub replicas_wanted: Option<u32>,
    /// The risks on the path from a pod to the cache.
    pub path: Vec<Risk>,
}

impl Outlook {
    /// The type of the condition that has the outlook of a CachedImage.
    pub const CONDITION: &str = "ServedInOutage";

    /// Returns the outlook for people.
    pub fn label(self) -> &'static str {
        match self {
            Self::Fails => "would fail",
            Self::Bypassed => "bypassed",
            Self::Unknown => "unknown",
            Self::Older => "older image",
            Self::OneReplica => "one replica",
            Self::Served => "served",
        }
    }

    /// Whether some pulls would fail.
    pub fn is_at_risk(self) -> bool {
        self <= Self::Bypassed
    }
}

impl Cause {
    /// Every cause.
    pub const ALL: &[Self] = &[
        Self::Recalled,
        Self::NotCached,
        Self::NoProxy,
        Self::MirrorSkipped,
        Self::MirrorBypassed,
        Self::NoGrant,
        Self::NotRewritten,
        Self::CacheUnreachable,
        Self::MirrorUnconfirmed,
        Self::FrozenOnlyForPulls,
        Self::OlderImage,
        Self::OtherImageOnNodes,
        Self::OneReplica,
    ];
    /// The reason of [`Outlook::CONDITION`] if there is no risk.
    pub const NONE: &str = "Served";

    /// Returns the reason of [`Outlook::CONDITION`].
    pub fn name(self) -> &'static str {
        match self {
            Self::Recalled => "Recalled",
            Self::NotCached => "NotCached",
            Self::NoProxy => "NoProxy",
            Self::MirrorSkipped => "MirrorSkipped",
            Self::MirrorBypassed => "MirrorBypassed",
            Self::NotRewritten => "NotRewritten",
            Self::NoGrant => "NoGrant",
            Self::CacheUnreachable => "CacheUnreachable",
            Self::MirrorUnconfirmed => "MirrorUnconfirmed",
            Self::FrozenOnlyForPulls => "FrozenOnlyForPulls",
            Self::OlderImage => "OlderImage",
            Self::OtherImageOnNodes => "OtherImageOnNodes",
            Self::OneReplica => "OneReplica",
        }
    }

    pub fn outlook(self) -> Outlook {
        match self {
            Self::Recalled | Self::NotCached | Self::NoProxy => Outlook::Fails,
            Self::MirrorSkipped | Self::MirrorBypassed | Self::NotRewritten | Self::NoGrant => Outlook::Bypassed,
            Self::CacheUnreachable | Self::MirrorUnconfirmed | Self::FrozenOnlyForPulls => Outlook::Unknown,
            Self::OlderImage | Self::OtherImageOnNodes => Outlook::Older,
            Self::OneReplica => Outlook::OneReplica,
        }
    }

    /// Returns the risk with this explanation.
    pub fn because(self, message: impl Into<String>) -> Risk {
        Risk {
            cause: self,
            message: message.into(),
        }
    }
}

impl Risk {
    pub fn no_proxy() -> Self {
        Cause::NoProxy.because("no proxy is ready, so no pull reaches the cache")
    }

    /// Returns the risk if an image's `error` says that it is recalled.
    pub fn of_recall(error: &str) -> Option<Self> {
        Reason::Recalled.is_in(error).then(|| Cause::Recalled.because(error))
    }

    pub(crate) fn of_direct_pods(n_pods: u64) -> Option<Self> {
        let message = || format!("{} would pull it directly from its registry", count(n_pods, "pod"));
        (n_pods > 0).then(|| Cause::NotRewritten.because(message()))
    }

    /// Compares the `cached` platforms of an index with the platform that clients need.
    pub(crate) fn of_platforms(cached: &[String], needed: &PlatformFilter) -> Option<Self> {
        let is_missing = !cached.is_empty() && !cached.iter().any(|platform| needed.matches(platform));
        is_missing.then(|| Cause::NotCached.because(format!("it is cached for {}, but not for {needed}", list(cached))))
    }
}

impl Facts<'_> {
    /// Returns the worst risk; `None` if all is well.
    pub fn risk(self) -> Option<Risk> {
        let in_cache = self.risk_in_cache();
        in_cache.into_iter().chain(self.path).min_by_key(|risk| risk.cause)
    }

    /// Returns the outlook, and its reason unless all is well.
    pub(crate) fn outlook(self) -> (Outlook, Option<String>) {
        match self.risk() {
            Some(risk) => (risk.cause.outlook(), Some(risk.message)),
            None => (Outlook::Served, None),
        }
    }

    fn risk_in_cache(&self) -> Option<Risk> {
        Some(match self.error {
            Some(error) if Reason::Recalled.is_in(error) => Cause::Recalled.because(error),
            Some(error) if !self.is_complete => Cause::NotCached.because(error),
            _ if !self.is_known => Cause::NotCached.because("it is not cached"),
            _ if self.is_lost => Cause::NotCached.because("some of its blobs are on no reachable cache node"),
            _ if !self.is_complete => Cause::NotCached.because("it is not completely cached yet"),
            _ if self.is_outdated => {
                Cause::OlderImage.because("the tag has moved, and the new image is not completely cached yet")
            }
            _ if self.replicas == Some(1) && self.replicas_wanted > Some(1) => {
                Cause::OneReplica.because("some of its blobs are on only one reachable cache node")
            }
            _ => return None,
        })
    }
}
