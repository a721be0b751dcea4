//! The earlier versions of tags, which a save must take along and a load may push out.

use futures::future::join_all;
use meta::view::completeness;
use meta::{ReadError, TagRecord, view};
use oci::{Digest, ImageReference, ManifestReference};
use tokio::time::timeout;

use super::plan::SOURCE_TIMEOUT;
use super::{Load, Loads};
use crate::images::versions::entries_to_keep;

impl Loads {
    /// Returns the cached images that the tag of `name` has served before.
    pub(crate) fn earlier_versions(&self, name: &ImageReference) -> Result<Vec<Digest>, ReadError> {
        let record = self.tag_record(name)?;
        let mut versions = self.kept_versions(name, &record, usize::MAX)?;
        // A recalled version is listed as an image of its own.
        let is_recalled = |digest| matches!(view::recall(&self.metadata.local(), &digest), Ok(Some(_)));
        versions.retain(|digest| Some(digest) != record.serving.as_ref() && !is_recalled(digest.clone()));
        Ok(versions)
    }

    /// Returns the versions that the load's tag would no longer keep, and that neither their registry nor a name of their
    /// own keeps.
    pub(crate) async fn lost_versions(&self, load: &Load) -> Result<Vec<Digest>, ReadError> {
        let (state, name, record) = (self.metadata.local(), &load.name, self.tag_record(&load.name)?);
        if record.serving.as_ref().is_none_or(|serving| serving == load.root()) {
            return Ok(Vec::new());
        }
        let n_entries = entries_to_keep(&state, &record, load.root(), self.versions_kept)?;
        let staying = self.kept_versions(name, &record, n_entries as usize)?;
        let mut going = Vec::new();
        for digest in self.kept_versions(name, &record, usize::MAX)? {
            let by_digest = ImageReference::new(name.repository.clone(), ManifestReference::Digest(digest.clone()));
            if !staying.contains(&digest) && digest != *load.root() && !view::is_image(&state, &by_digest)? {
                going.push(digest);
            }
        }
        let if_lost = |digest: Digest| async move {
            let reference = ManifestReference::Digest(digest.clone());
            let head = timeout(SOURCE_TIMEOUT, self.client.head_manifest(&name.repository, &reference)).await;
            (!matches!(head, Ok(Ok(_)))).then_some(digest)
        };
        Ok(join_all(going.into_iter().map(if_lost))
            .await
            .into_iter()
            .flatten()
            .collect())
    }

    fn tag_record(&self, name: &ImageReference) -> Result<TagRecord, ReadError> {
        let Some(tag) = &name.tag else {
            return Ok(TagRecord::default());
        };
        Ok(view::tag_by_name(&self.metadata.local(), &name.repository, tag)?.unwrap_or_default())
    }

    /// Returns the complete images among the newest `n_entries` that a tag serves or has served, each once.
    fn kept_versions(
        &self,
        name: &ImageReference,
        record: &TagRecord,
        n_entries: usize,
    ) -> Result<Vec<Digest>, ReadError> {
        let (state, mut versions) = (self.metadata.local(), Vec::new());
        let earlier = record
            .history
            .iter()
            .map(|entry| (!entry.released).then_some(&entry.digest));
        for digest in [record.serving.as_ref()]
            .into_iter()
            .chain(earlier)
            .take(n_entries)
            .flatten()
        {
            if !versions.contains(digest) && completeness::is_complete_in(&state, &name.repository, digest)? {
                versions.push(digest.clone());
            }
        }
        Ok(versions)
    }
}
