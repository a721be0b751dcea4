//! Records an image whose blobs have arrived: its manifests, its tag and its pin.

use std::time::Duration;

use futures::stream;
use meta::view::{Links, completeness};
use meta::{
    CHILDREN_COMPLETED_AT_ONCE_MAX, Candidate, Command, CompleteManifest, Link, ManifestContent, Merge, MergeStep,
    NoteUsage, PromoteTag, PutManifest, TagRecord, Visibility, view,
};
use oci::Tag;
use tokio::time::Instant;

use super::plan::lacking_platform;
use super::{Load, LoadError, Loads, unavailable};
use crate::access::hosts::PathMeaning;
use crate::images::desired::platforms;
use crate::images::versions::entries_to_keep;

const HOST_TIMEOUT: Duration = Duration::from_secs(5);

impl Loads {
    /// Returns warnings for the operator.
    pub(crate) async fn finish(&self, load: &Load) -> Result<Vec<String>, LoadError> {
        self.catch_up().await?;
        self.record_visibility(load).await?;
        let contents = self.secure_blobs(load).await?;
        let turn = self.tag_moves.acquire().await;
        // The replicas may have taken minutes.
        self.check(load).await?;
        let is_moving = self.serving(load)?.as_ref() != Some(load.root());
        let moved_tag = if is_moving { load.name.tag.as_ref() } else { None };
        self.put_manifests(load, contents, moved_tag).await?;
        // A repeated load may skip an image that is served, so the lookups and the pin come before that.
        self.record_lookups(load).await?;
        if !self.stays(load)? {
            let (used, released) = (vec![load.name.clone()], Vec::new());
            self.write(Command::NoteUsage(NoteUsage { used, released })).await?;
        }
        if load.is_pinned {
            let steps = vec![MergeStep::Pin(load.name.clone())];
            self.write(Command::Merge(Merge { steps })).await?;
        }
        self.complete_manifests(load).await?;
        if let Some(tag) = moved_tag {
            self.promote(load, tag).await?;
        }
        self.catch_up().await?;
        drop(turn);
        let is_pinned = view::desired(&self.metadata.local(), &load.name)?.is_some_and(|record| record.retain);
        if !self.is_recorded(load)? || (load.is_pinned && !is_pinned) {
            return Err(LoadError::Unavailable("its records have changed meanwhile".to_owned()));
        }
        tracing::info!(image = %load.name, digest = %load.root(), is_pinned, "image loaded");
        self.warnings(load).await
    }

    /// Replicates the blobs, those of large manifests too. Returns what the state stores of each manifest.
    async fn secure_blobs(&self, load: &Load) -> Result<Vec<ManifestContent>, LoadError> {
        let (repository, mut blobs, mut contents) = (&load.name.repository, load.blobs(), Vec::new());
        for digest in blobs.keys() {
            if !self.may_use(load, digest)? {
                return Err(LoadError::Unavailable(format!("blob {digest} is missing")));
            }
            // No source could deliver a shared blob later, when its public repository is gone.
            if !Links::of(&self.metadata.local(), repository)?.is_proven(digest)? {
                let (repository, digest) = (repository.clone(), digest.clone());
                self.write(Command::ProveLink(Link { repository, digest })).await?;
            }
        }
        for (raw, _) in &load.manifests {
            let parts = self.manifests.stored_parts(raw).map_err(unavailable)?;
            if let Some(bytes) = parts.blob {
                let (digest, size_bytes) = (raw.digest().clone(), bytes.len() as u64);
                self.put_blob((repository, &digest), Some(size_bytes), stream::iter([Ok(bytes)]))
                    .await?;
                self.catch_up().await?;
                blobs.insert(digest, size_bytes);
            }
            contents.push(parts.content);
        }
        self.replicate(repository, blobs).await?;
        Ok(contents)
    }

    /// The root comes first and with its tag. Otherwise each manifest would also stay as an image by digest.
    async fn put_manifests(
        &self,
        load: &Load,
        contents: Vec<ManifestContent>,
        mut tag: Option<&Tag>,
    ) -> Result<(), LoadError> {
        for ((raw, _), content) in load.manifests.iter().zip(contents) {
            let known = view::manifest(&self.metadata.local(), raw.digest())?;
            let put = PutManifest {
                repository: load.name.repository.clone(),
                digest: raw.digest().clone(),
                media_type: known.map_or_else(|| raw.media_type().clone(), |known| known.media_type),
                content,
                candidate_of: tag.take().map(|tag| Candidate {
                    tag: tag.clone(),
                    upstream_etag: Some(TagRecord::MIRROR_ETAG.to_owned()),
                }),
            };
            self.write(Command::PutManifest(put)).await?;
        }
        Ok(())
    }

    async fn complete_manifests(&self, load: &Load) -> Result<(), LoadError> {
        for (raw, references) in load.manifests.iter().rev() {
            let children = load.children(references);
            let none = children.is_empty().then_some(&children[..]);
            for children in children.chunks(CHILDREN_COMPLETED_AT_ONCE_MAX).chain(none) {
                let (digest, children) = (raw.digest().clone(), children.to_vec());
                self.write(Command::CompleteManifest(CompleteManifest { digest, children }))
                    .await?;
            }
        }
        Ok(())
    }

    async fn promote(&self, load: &Load, tag: &Tag) -> Result<(), LoadError> {
        self.catch_up().await?;
        let state = self.metadata.local();
        let record = view::tag_by_name(&state, &load.name.repository, tag)?.unwrap_or_default();
        let promote = PromoteTag {
            repository: load.name.repository.clone(),
            tag: tag.clone(),
            candidate: load.root().clone(),
            children: load.children(&load.manifests[0].1),
            versions_kept: Some(entries_to_keep(&state, &record, load.root(), self.versions_kept)?),
        };
        self.write(Command::PromoteTag(promote)).await
    }

    async fn warnings(&self, load: &Load) -> Result<Vec<String>, LoadError> {
        let (state, name, repository) = (self.metadata.local(), &load.name, &load.name.repository);
        let mut warnings = Vec::new();
        if let Some(platform) = lacking_platform(load, &platforms::wanted(&state)?) {
            warnings.push(format!("{name} lacks {platform}, which this cluster uses"));
        } else if !completeness::is_complete_in(&state, repository, load.root())? {
            warnings.push(format!(
                "{name} lacks a platform that a client has requested: see kuik explain"
            ));
        }
        if self
            .hosts
            .learn_by(&repository.host, Instant::now() + HOST_TIMEOUT)
            .await?
            != PathMeaning::OwnHost
        {
            warnings.push(format!(
                "pods are not rewritten for {}, whose port kuik cannot record",
                repository.host
            ));
        }
        if self.rules.cover(repository) {
            warnings.push(
                "images of access rules reach only rewritten pods, so the chart's mode must not be mirror".to_owned(),
            );
        } else if matches!(view::visibility(&state, repository)?, Some(Visibility::Private { .. })) {
            warnings.push(format!(
                "{repository} is private: namespaces without a grant need a rule in access.rules"
            ));
        }
        let has_own_pin = view::desired(&state, name)?.is_some_and(|record| record.is_inherited);
        if load.is_pinned && !has_own_pin && view::has_controller(&state)? {
            warnings.push(format!(
                "{name} is pinned only by spec.retain of its CachedImage, so keep that object"
            ));
        }
        if !self.keeps_disk && self.bucket.is_none() {
            warnings
                .push("the cache nodes have no persistent volumes, so loaded images vanish with their pods".to_owned());
        }
        Ok(warnings)
    }
}
