//! The settings that were added after the release of [`Config`].

use std::time::Duration;

use clap::Args;
use proto::units::parse_go_duration;

use super::Config;

/// A [`Config`] with the later settings.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExtendedConfig {
    /// The released settings.
    pub config: Config,
    pub startup_taint: StartupTaint,
}

/// The taint with which new nodes wait for kuik. These settings are flags, because the controllers of earlier releases read the
/// same file.
#[derive(Debug, Clone, Default, Args)]
#[non_exhaustive]
pub struct StartupTaint {
    /// Key of the taint that is removed from a node once kuik works there
    #[arg(long = "startup-taint", value_name = "KEY")]
    pub key: Option<String>,
    /// Time after the creation of a node at which the taint is removed in any case
    #[arg(long = "startup-timeout", value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub timeout: Duration,
    /// Prefetch whose images a node must have before the taint is removed; may be repeated
    #[arg(long = "startup-prefetch", value_name = "NAME")]
    pub prefetches: Vec<String>,
}

impl From<Config> for ExtendedConfig {
    fn from(config: Config) -> Self {
        Self {
            config,
            startup_taint: StartupTaint::default(),
        }
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    parse_go_duration(text).ok_or("write a duration such as 90s or 5m")
}
