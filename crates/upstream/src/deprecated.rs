//! Deprecated public items, which are kept so that existing callers still compile. The client of cache nodes is in the
//! crate `node-client`.
#![allow(deprecated)]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use oci::Repository;
use serde::Deserialize;

use crate::config::{RawUpstreamConfig, Timeouts};
use crate::health::failures::Failure;
use crate::{ConfigError, Connector, RegistryClient};

/// The former name of [`Timeouts`].
#[deprecated(note = "use `Timeouts`")]
pub type Patience = Timeouts;

/// The former name of [`Failure`].
#[deprecated(note = "use `Failure`")]
pub type Met = Failure;

/// A configuration file of which only the section `upstream` is read.
#[deprecated(note = "use `RawUpstreamConfig`")]
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct UpstreamSection {
    upstream: RawUpstreamConfig,
}

impl UpstreamSection {
    /// Returns the section `upstream` of `file`, parsed by `read`.
    ///
    /// # Errors
    /// The errors of `read`.
    pub fn read<E>(file: &Path, read: impl Fn(&Path) -> Result<Self, E>) -> Result<RawUpstreamConfig, E> {
        let mut section = read(file)?;
        section.upstream.relative_to(file);
        Ok(section.upstream)
    }
}

impl RawUpstreamConfig {
    /// The former name of [`Self::timeouts`].
    #[deprecated(note = "use `timeouts`")]
    pub fn patience(&self) -> Result<Timeouts, ConfigError> {
        self.timeouts()
    }

    /// The former name of [`Self::fill_timeouts`].
    #[deprecated(note = "use `fill_timeouts`")]
    pub fn fill_patience(&self, no_progress: Option<Duration>) -> Result<Timeouts, ConfigError> {
        self.fill_timeouts(no_progress)
    }
}

impl RegistryClient {
    /// The former name of [`Self::timeouts`].
    #[deprecated(note = "use `timeouts`")]
    pub fn patience(&self) -> &Timeouts {
        self.timeouts()
    }

    /// The former name of [`Self::with_timeouts`].
    #[deprecated(note = "use `with_timeouts`")]
    pub fn with_patience(&self, timeouts: Timeouts) -> Self {
        self.with_timeouts(timeouts)
    }

    /// The former name of [`Self::last_failure`].
    #[deprecated(note = "use `last_failure`")]
    pub fn trouble(&self, repository: &Repository) -> Option<Arc<str>> {
        self.last_failure(repository)
    }

    /// The former name of [`Self::failures`].
    #[deprecated(note = "use `failures`")]
    pub fn troubles(&self) -> Vec<Failure> {
        self.failures()
    }
}

impl Connector {
    /// The former name of [`Self::to_one_component`].
    #[deprecated(note = "use `to_one_component`")]
    pub fn to_one_part(tls: Arc<rustls::ClientConfig>, timeout: Duration) -> Self {
        Self::to_one_component(tls, timeout)
    }
}
