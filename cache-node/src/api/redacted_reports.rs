//! The reports as the admin port serves them, without private repositories. That port has neither TLS nor
//! authentication.
//!
//! Where access is enforced, an image of a private repository looks as if it was never cached, a fill does not name its
//! repository, and the status reports neither the refusals of a source nor problems with stored credentials. It does
//! say why a cloud issues no token, since `kuik status` has no other way to learn that.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use daemon::admin::{AdminError, Parameters};
use meta::{Visibility, view};
use oci::{ImageReference, Repository};
use proto::progress::Progress;
use proto::pulls::{LIMIT_MAX, Pull, PullsReport};
use proto::report::{ExplainReport, ExtendedNodeStatus, ImagesReport, MissingReport, RemovedImage};
use raft::MetaHandle;

use crate::access::read_access::ReadAccess;
use crate::api::reports::{Page, Reports, unknown};
use crate::pull::blobs::Blobs;
use crate::pull_log::{PullLog, Search};
use crate::recalls::Recalls;

/// Replaces the name of a private repository.
const HIDDEN: &str = "(private)";
/// Maximum number of proxies in the report of running pulls, which a view requests every two seconds.
const PROXIES_MAX: usize = 1000;

/// The reports for anonymous clients of the admin port.
pub(crate) struct RedactedReports {
    pub reports: Arc<Reports>,
    pub metadata: MetaHandle,
    /// Says what everybody may read.
    pub read_access: ReadAccess,
    pub recalls: Arc<Recalls>,
    pub pulls: Arc<PullLog>,
    pub blobs: Arc<Blobs>,
}

impl RedactedReports {
    /// Returns [`Reports::status`], redacted.
    pub(crate) async fn status(&self) -> ExtendedNodeStatus {
        let mut status = self.reports.status().await;
        if self.read_access.is_enforced() {
            for fill in &mut status.fills {
                let repository = fill.repository.parse::<Repository>();
                if !repository.is_ok_and(|repository| self.read_access.is_open(&repository)) {
                    HIDDEN.clone_into(&mut fill.repository);
                }
            }
            let shortage = status.shortage.iter_mut();
            for named in shortage.flat_map(|shortage| shortage.waiting.iter_mut().chain(&mut shortage.largest)) {
                let image = named.image.parse::<ImageReference>();
                if !image.is_ok_and(|image| self.read_access.is_open(&image.repository)) {
                    HIDDEN.clone_into(&mut named.image);
                }
            }
            // The answers include repositories that are not known to be public.
            for answer in &mut status.answered {
                HIDDEN.clone_into(&mut answer.repository);
            }
            for source in &mut status.sources {
                source.asked_for = None;
            }
            status.sources.retain(|source| source.repository.is_none());
            // Warnings about credentials name the repositories that the credentials are for.
            status.warnings = [self.reports.rule_problems(), self.reports.share_problems()].concat();
        }
        self.reports.extend(status)
    }

    /// Returns [`Reports::images`] without private images.
    ///
    /// # Errors
    /// The same errors as the unredacted report.
    pub(crate) async fn images(&self, page: Page) -> Result<ImagesReport, AdminError> {
        self.reports.images(page, self.read_access.is_enforced()).await
    }

    /// Returns [`Reports::removals`]. Where access is enforced, it lists only repositories that are known to be public.
    ///
    /// # Errors
    /// The same errors as the unredacted report.
    pub(crate) async fn removals(&self) -> Result<Vec<RemovedImage>, AdminError> {
        let is_listed = |repository: &Repository| !self.read_access.is_enforced() || self.is_public(repository);
        self.reports.removals(is_listed).await
    }

    /// Returns [`Reports::explain`].
    ///
    /// # Errors
    /// The same errors as the unredacted report. Redacted images are [`AdminError::NotFound`].
    pub(crate) async fn explain(&self, image: &str) -> Result<ExplainReport, AdminError> {
        match image.parse::<ImageReference>() {
            Ok(reference) if self.read_access.is_enforced() && !self.is_visible(&reference) => Err(unknown(&reference)),
            _ => self.reports.explain(image).await,
        }
    }

    /// Returns [`Reports::missing`].
    ///
    /// # Errors
    /// The same errors as the unredacted report. Where access is enforced, the report covers only repositories that are
    /// known to be public, and omits the answers of their sources, which would show what other clients requested.
    pub(crate) fn missing(&self, image: &str) -> Result<MissingReport, AdminError> {
        let reference = image.parse::<ImageReference>().ok();
        let Some(reference) = reference.filter(|_| self.read_access.is_enforced()) else {
            return self.reports.missing(image);
        };
        let report = MissingReport {
            missing_at_ms: None,
            ..self.reports.missing(image)?
        };
        let is_told = self.is_public(&reference.repository) && report != MissingReport::default();
        is_told.then_some(report).ok_or_else(|| unknown(&reference))
    }

    /// Returns the pulls that match the parameter `query`. Where access is enforced, it lists only repositories that are
    /// known to be public, and names neither the accounts nor the addresses of the shared port.
    ///
    /// # Errors
    /// [`AdminError::BadRequest`] if the parameter `limit` is no number.
    pub(crate) async fn pulls(self: Arc<Self>, parameters: &Parameters) -> Result<PullsReport, AdminError> {
        let limit = parameters.get("limit").map_or(Ok(LIMIT_MAX), str::parse);
        let search = Search {
            query: parameters.get("query").unwrap_or_default().to_owned(),
            digests: BTreeSet::new(),
            limit: limit.map_err(|_| AdminError::BadRequest("parameter limit is not a number".to_owned()))?,
        };
        let (pulls, mut are_public) = (Arc::clone(&self.pulls), HashMap::new());
        let redact = move |mut pull: Pull| {
            if !self.read_access.is_enforced() {
                return Some(pull);
            }
            if let Some((kind @ ("account" | "address"), _)) = pull.client.split_once('/') {
                pull.client = format!("{kind}/{HIDDEN}");
            }
            let is_public = |name: &String| name.parse().is_ok_and(|name| self.is_named(&name));
            are_public
                .entry(pull.repository.clone())
                .or_insert_with_key(is_public)
                .then_some(pull)
        };
        pulls.report(search, redact).await
    }

    /// Returns the progress of the proxies that have running pulls. Where access is enforced, it names only images that are
    /// known to be public.
    pub(crate) fn running_pulls(&self) -> Progress {
        let mut n_proxies = 0;
        let mut progress = self.recalls.proxies.progress(self.blobs.fills(), |_, state| {
            n_proxies += usize::from(!state.running.is_empty());
            !state.running.is_empty() && n_proxies <= PROXIES_MAX
        });
        for pull in progress.proxies.values_mut().flat_map(|state| &mut state.running) {
            let image = pull.image.parse::<ImageReference>();
            if self.read_access.is_enforced() && !image.is_ok_and(|image| self.is_named(&image.repository)) {
                HIDDEN.clone_into(&mut pull.image);
            }
        }
        progress
    }

    /// Whether a report about pulls may name the repository.
    fn is_named(&self, repository: &Repository) -> bool {
        self.is_public(repository) && self.read_access.is_open(repository)
    }

    fn is_public(&self, repository: &Repository) -> bool {
        let visibility = view::visibility(&self.metadata.local(), repository);
        matches!(visibility, Ok(Some(Visibility::Public { .. })))
    }

    /// Whether the report may describe this image. A digest is visible only in a repository that may serve it.
    fn is_visible(&self, reference: &ImageReference) -> bool {
        if !self.read_access.is_open(&reference.repository) {
            return false;
        }
        let Some(digest) = reference.manifest().digest().cloned() else {
            return true;
        };
        let state = self.metadata.local();
        let links = view::Links::of(&state, &reference.repository);
        links.and_then(|links| links.may_serve(&digest)).unwrap_or(false)
    }
}
