//! What would happen to the pulls of an image if its source registry failed now. Pure.

use serde::Serialize;

use crate::text::count;

/// The outlook of an image, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outlook {
    /// Pulls would fail: the cache does not have all of the image.
    Fails,
    /// The image is cached, but some pods pull it directly from the source registry.
    Bypassed,
    /// Pulls would get the previous image of the tag, since the newest is not completely cached.
    Older,
    /// Pulls would work, as long as the one node with a replica runs.
    OneReplica,
    /// Pulls would work.
    Served,
}

/// The facts that decide the outlook of an image.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts<'error> {
    /// Whether the cache knows a manifest.
    pub(crate) is_known: bool,
    /// Whether every blob can be read now.
    pub(crate) is_complete: bool,
    /// Whether the metadata has every blob as stored, although some cannot be read.
    pub(crate) is_lost: bool,
    /// Why the image cannot be fetched.
    pub(crate) error: Option<&'error str>,
    pub(crate) is_outdated: bool,
    pub(crate) direct_pods: u64,
    pub(crate) replicas: Option<u32>,
    pub(crate) replicas_wanted: Option<u32>,
}

impl Outlook {
    /// Returns the outlook for people.
    pub fn label(self) -> &'static str {
        match self {
            Self::Fails => "would fail",
            Self::Bypassed => "bypassed",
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

impl Facts<'_> {
    /// Returns the outlook, and its reason unless all is well.
    pub(crate) fn outlook(&self) -> (Outlook, Option<String>) {
        let (outlook, reason) = match self.error {
            Some(error) if !self.is_complete => (Outlook::Fails, error.to_owned()),
            _ if !self.is_known => (Outlook::Fails, "it is not cached".to_owned()),
            _ if self.is_lost => (Outlook::Fails, "no node that responds has all its blobs".to_owned()),
            _ if !self.is_complete => (Outlook::Fails, "it is not completely cached yet".to_owned()),
            _ if self.direct_pods > 0 => {
                let pods = count(self.direct_pods, "pod");
                (
                    Outlook::Bypassed,
                    format!("{pods} would pull it directly from its registry"),
                )
            }
            _ if self.is_outdated => {
                let reason = "the tag has moved, and the new image is not completely cached yet";
                (Outlook::Older, reason.to_owned())
            }
            _ if self.replicas == Some(1) && self.replicas_wanted > Some(1) => (
                Outlook::OneReplica,
                "only one node that responds has some of its blobs".to_owned(),
            ),
            _ => return (Outlook::Served, None),
        };
        (outlook, Some(reason))
    }
}
