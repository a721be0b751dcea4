//! Pulls an item through the proxy of an install, and verifies every byte.

use std::time::Duration;

use anyhow::Result;
use testkit::{Pull, PullError};

use super::install::{Install, PROXY_ADDRESS};
use super::report::Rule;
use super::services::{Target, Wanted};

/// Timeout of a pull: enough for a thousand uncached layers on a busy machine. The proxy ends one without progress sooner.
const PULL_DEADLINE: Duration = Duration::from_secs(900);

/// The state of the source during a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceIs {
    /// The pull must get the image that the tag names now.
    Up,
    /// The pull may get any version.
    Down,
}

/// A pull that went wrong.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) rule: Rule,
    pub(super) detail: String,
}

/// Pulls once, and returns the failure if there is one.
pub(super) fn pull(install: &Install<'_>, target: &Target, source: SourceIs) -> Result<Option<Failure>> {
    install.host.enter(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(verified_pull(target, source)).err())
    })?
}

async fn verified_pull(target: &Target, source: SourceIs) -> Result<(), Failure> {
    let pull = |reference: &str| Pull::new(format!("http://{PROXY_ADDRESS}"), &target.name, reference);
    let failure = |error: PullError| Failure {
        rule: match (&error, source) {
            (PullError::Wrong { .. }, _) => Rule::WrongBytes,
            (_, SourceIs::Up) => Rule::PullFailed,
            (_, SourceIs::Down) => Rule::NotServed,
        },
        detail: format!("{:#}", anyhow::Error::from(error)),
    };
    match &target.wanted {
        Wanted::Blob(digest) => pull("").blob(digest).await.map(drop).map_err(failure),
        Wanted::Image {
            reference,
            platform,
            current,
        } => {
            let pull = pull(reference).platform(platform).within(PULL_DEADLINE);
            let pulled = pull.run().await.map_err(failure)?;
            match (current, pulled.root) {
                (Some(current), Some(root)) if source == SourceIs::Up && root != *current => Err(Failure {
                    rule: Rule::Stale,
                    detail: format!("got {root}, but the source has {current}"),
                }),
                _ => Ok(()),
            }
        }
    }
}
