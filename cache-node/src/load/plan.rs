//! Refuses an image before its first byte, or says which of its blobs the cache needs.

use std::time::Duration;

use meta::view::{Links, RESERVED_HOST, completeness};
use meta::{Command, FeatureLevel, Merge, MergeStep, Platform, ReadError, Visibility, view};
use oci::{Digest, rewritten};
use tokio::time::timeout;

use super::{Load, LoadError, Loads, unavailable};
use crate::access::privacy;
use crate::clock::now_ms;
use crate::images::completion::platforms_of;
use crate::images::desired::platforms::{UNKNOWN, serves};
use crate::peers::{Ordinal, Owner};

/// How long a source registry gets to confirm a tag that a load would move.
pub(super) const SOURCE_TIMEOUT: Duration = Duration::from_secs(3);

/// `transfer.proto` explains the fields.
#[derive(Default)]
pub(crate) struct Plan {
    pub blobs: Vec<(Digest, Ordinal)>,
    pub is_recorded: bool,
    pub kept: Option<Digest>,
}

impl Loads {
    pub(crate) async fn plan(&self, load: &Load) -> Result<Plan, LoadError> {
        self.catch_up().await?;
        if load.is_only_if_missing
            && let Some(other) = self.other_image(load)?
            && completeness::is_complete_in(&self.metadata.local(), &load.name.repository, &other)?
        {
            let kept = Some(other);
            return Ok(Plan {
                kept,
                ..Plan::default()
            });
        }
        self.check(load).await?;
        let blobs = load.blobs();
        let disks = self.disks(&blobs).await;
        if !load.is_dry_run {
            self.check_space(&blobs, &disks).await?;
            self.record_visibility(load).await?;
        }
        let mut plan = Plan {
            is_recorded: self.is_recorded(load)?,
            ..Plan::default()
        };
        let objects = self.objects(&blobs).await?;
        for (digest, has_object) in blobs.into_keys().zip(objects) {
            if !self.may_use(load, &digest)? || !has_object.unwrap_or(disks.has(&digest)) {
                let owner = match self.peers.view().owner(digest.as_str()) {
                    Owner::ThisNode => self.peers.view().own(),
                    Owner::Peer(owner) => owner,
                };
                plan.blobs.push((digest, owner));
            }
        }
        Ok(plan)
    }

    /// Whether a blob is recorded, and the load need not prove that it has the bytes. So an archive that only names a
    /// private layer gains nothing.
    pub(super) fn may_use(&self, load: &Load, digest: &Digest) -> Result<bool, ReadError> {
        let state = self.metadata.local();
        let is_present = view::blob(&state, digest)?.is_some_and(|blob| blob.present().is_some());
        Ok(is_present && !Links::of(&state, &load.name.repository)?.needs_delivery(digest)?)
    }

    /// Whether the name serves all manifests of the load.
    pub(super) fn is_recorded(&self, load: &Load) -> Result<bool, ReadError> {
        let state = self.metadata.local();
        let links = Links::of(&state, &load.name.repository)?;
        for (raw, references) in &load.manifests {
            let record = links.manifest(raw.digest())?;
            if !record.is_some_and(|record| record.is_complete_for(&load.children(references))) {
                return Ok(false);
            }
        }
        let is_served = load.name.tag.is_none() || self.serving(load)?.as_ref() == Some(load.root());
        Ok(is_served && self.stays(load)?)
    }

    /// Whether the name is an image of its own that nobody has removed. A removed image is served, but soon gone.
    pub(super) fn stays(&self, load: &Load) -> Result<bool, ReadError> {
        let state = self.metadata.local();
        let usage = view::usage(&state, &load.name)?;
        Ok(view::is_image(&state, &load.name)? && usage.is_some_and(|usage| usage.released_at_s.is_none()))
    }

    /// Returns the image that the load's tag serves.
    pub(super) fn serving(&self, load: &Load) -> Result<Option<Digest>, ReadError> {
        let Some(tag) = &load.name.tag else { return Ok(None) };
        Ok(view::tag_by_name(&self.metadata.local(), &load.name.repository, tag)?.and_then(|record| record.serving))
    }

    fn other_image(&self, load: &Load) -> Result<Option<Digest>, ReadError> {
        let stays = self.stays(load)?;
        Ok(self.serving(load)?.filter(|serving| stays && serving != load.root()))
    }

    pub(super) async fn check(&self, load: &Load) -> Result<(), LoadError> {
        let (state, repository) = (self.metadata.local(), &load.name.repository);
        if view::feature_level(&state)? < FeatureLevel::VERSIONS {
            return refuse("an upgrade can still be rolled back: complete it, and run kuik finalize-upgrade");
        }
        for (manifest, _) in &load.manifests {
            if let Some(recall) = view::recall_of(&state, manifest.digest())? {
                return Err(LoadError::Refused(proto::recall::message(
                    &recall.digest,
                    &recall.reason,
                )));
            }
        }
        if repository.host.as_str() == RESERVED_HOST || rewritten::is_on_node(repository.host.host()) {
            return refuse(format!(
                "pods cannot pull images of {} through kuik: rename it, as with --name builds.internal/{}:TAG",
                repository.host, repository.name
            ));
        }
        for (raw, _) in &load.manifests {
            self.manifests.check_storable(raw).or_else(refuse)?;
        }
        if let Some(tag) = &load.name.tag
            && let Some(frozen) = view::tag_settings(&state, repository, tag)?.frozen_at
            && frozen != *load.root()
        {
            return refuse(format!("the tag is frozen at {frozen}: run kuik unfreeze first"));
        }
        match self.other_image(load)? {
            Some(other) => self.check_move(load, &other).await,
            None => Ok(()),
        }
    }

    async fn check_move(&self, load: &Load, other: &Digest) -> Result<(), LoadError> {
        let repository = &load.name.repository;
        let served = platforms_of(&self.metadata, &self.blobs, repository, other).await?;
        let served = served.unwrap_or_default();
        if load.platforms.is_empty() && served.iter().any(is_real) {
            return refuse(
                "the tag serves an image, which a signature or another artifact cannot replace: choose another tag with --name",
            );
        }
        if let Some(platform) = lacking_platform(load, &served) {
            return refuse(format!(
                "the tag serves {platform}, which this image lacks: add that platform, or choose another tag with --name"
            ));
        }
        match timeout(
            SOURCE_TIMEOUT,
            self.client.head_manifest(repository, &load.name.manifest()),
        )
        .await
        {
            Ok(Ok(head)) if head.digest != *load.root() => refuse(format!(
                "{} has another image for this tag, and pulls follow it: add --missing to leave the tag, or choose another with --name",
                repository.host
            )),
            _ if !load.may_replace => refuse(format!(
                "the tag serves another image, {other}: add --replace to move the tag, or --missing to leave it"
            )),
            _ => Ok(()),
        }
    }

    /// A repository of unknown visibility would be served to every node, but admitted for no pod.
    pub(super) async fn record_visibility(&self, load: &Load) -> Result<(), LoadError> {
        let repository = &load.name.repository;
        if self.rules.cover(repository) {
            return privacy::record(&self.metadata, repository).await.map_err(unavailable);
        }
        if view::visibility(&self.metadata.local(), repository)?.is_some() {
            return Ok(());
        }
        if self.enforces_access && !load.is_public {
            return refuse(format!(
                "kuik does not know who may use it: add --public '{repository}' for all namespaces, \
                 or name the namespaces in the chart's access.rules"
            ));
        }
        let public = MergeStep::Visibility(repository.clone(), Visibility::Public { since_ms: now_ms() });
        self.write(Command::Merge(Merge { steps: vec![public] })).await
    }
}

/// Returns one of the `platforms` for which the load has no image. Artifacts have no platforms, and lack none.
pub(super) fn lacking_platform(load: &Load, platforms: &[Platform]) -> Option<String> {
    let mut real = platforms.iter().filter(|platform| is_real(platform));
    let lacking = real.find(|platform| !load.platforms.iter().any(|own| serves(own, platform)))?;
    (!load.platforms.is_empty()).then(|| format!("{}/{}", lacking.os, lacking.architecture))
}

/// Artifacts and attestations have a placeholder instead of a platform.
fn is_real(platform: &Platform) -> bool {
    !["", UNKNOWN].contains(&platform.os.as_str())
}

fn refuse(why: impl ToString) -> Result<(), LoadError> {
    Err(LoadError::Refused(why.to_string()))
}
