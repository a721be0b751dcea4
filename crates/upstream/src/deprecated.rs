//! The public items of the early 0.2.0 that have been replaced. The client of cache nodes is in the crate `node-client`.
#![allow(deprecated)]

use std::path::Path;

use serde::Deserialize;

use crate::config::{RawUpstreamConfig, Timeouts};
use crate::health::failures::Failure;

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
