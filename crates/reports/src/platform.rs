//! The platforms of an image that are explained.

use std::fmt;
use std::str::FromStr;

/// The platform to check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlatformFilter {
    /// `os/architecture`, with a variant or without.
    One(String),
    All,
    /// The platforms whose manifests were pulled.
    Pulled,
}

/// A text that is not a platform.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write os/architecture, such as linux/arm64, or all")]
pub struct PlatformError;

impl PlatformFilter {
    /// Returns the platform of containers on this machine.
    pub fn of_this_machine() -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            "powerpc64" => "ppc64le",
            "x86" => "386",
            other => other,
        };
        Self::One(format!("linux/{architecture}"))
    }

    /// Whether an image for `platform` matches. `linux/arm64` also matches its variants, such as `linux/arm64/v8`.
    pub fn matches(&self, platform: &str) -> bool {
        match self {
            Self::All | Self::Pulled => true,
            Self::One(requested) => {
                let rest = platform.strip_prefix(requested.as_str());
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
        }
    }
}

impl FromStr for PlatformFilter {
    type Err = PlatformError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "all" {
            return Ok(Self::All);
        }
        let parts: Vec<_> = text.split('/').collect();
        let well_formed = (2..=3).contains(&parts.len()) && parts.iter().all(|part| !part.is_empty());
        well_formed.then(|| Self::One(text.to_owned())).ok_or(PlatformError)
    }
}

impl fmt::Display for PlatformFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(platform) => f.write_str(platform),
            Self::All => f.write_str("all"),
            Self::Pulled => f.write_str("its pulled platforms"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn architecture_matches_its_variants() {
        let arm: PlatformFilter = "linux/arm64".parse().unwrap();
        assert!(arm.matches("linux/arm64") && arm.matches("linux/arm64/v8"));
        assert!(!arm.matches("linux/arm") && !arm.matches("linux/amd64"));
        let old: PlatformFilter = "linux/arm".parse().unwrap();
        assert!(!old.matches("linux/arm64"));
        assert!(PlatformFilter::All.matches("windows/amd64"));
    }

    #[test]
    fn invalid_platforms_are_refused() {
        for wrong in ["amd64", "linux/", "a/b/c/d", ""] {
            assert_eq!(wrong.parse::<PlatformFilter>(), Err(PlatformError), "{wrong}");
        }
    }
}
