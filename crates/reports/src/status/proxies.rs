//! How many proxies are ready. Every pull passes one, so healthy cache nodes alone serve nothing.

use std::fmt;

use serde::Serialize;

use crate::outlook::Risk;

/// The state of the proxies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Proxies {
    Counted { ready: u32, wanted: u32 },
    Unknown { error: String },
}

impl Proxies {
    /// Whether no pull can reach the cache.
    pub fn are_down(&self) -> bool {
        matches!(self, Self::Counted { ready: 0, .. })
    }

    /// Returns why some pulls may not reach the cache, whatever the outlook of their image is.
    pub fn caveat(&self) -> Option<String> {
        match self {
            Self::Counted { ready, wanted } if *ready == 0 || ready >= wanted => None,
            Self::Counted { ready, wanted } => Some(format!(
                "the cache serves only nodes with a ready proxy: {ready} of {wanted}"
            )),
            Self::Unknown { error } => Some(format!("it is unknown whether the proxies are ready: {error}")),
        }
    }

    pub(crate) fn risk(&self) -> Option<Risk> {
        self.are_down().then(Risk::no_proxy)
    }
}

impl fmt::Display for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Counted { ready: 0, wanted } => write!(f, "0 of {wanted} ready, so no pull reaches the cache"),
            Self::Counted { ready, wanted } => write!(f, "{ready} of {wanted} ready"),
            Self::Unknown { error } => write!(f, "unknown: {error}"),
        }
    }
}
