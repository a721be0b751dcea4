//! Lists what a check has to ask a registry for. Only reads the state.

use std::collections::BTreeSet;

use meta::view::completeness;
use meta::{ChildReference, Platform, Read, ReadError, view};
use oci::{Digest, ImageReference};

/// No further platforms of an image are checked once it has this many manifests and blobs.
pub(super) const PARTS_MAX: usize = 2000;

/// What a registry must have, besides the name of an image.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) served: Option<Digest>,
    /// The manifests below the served index that are cached.
    pub(super) platforms: BTreeSet<Digest>,
    /// The platforms of these manifests, without attestations.
    requested: Vec<Platform>,
    /// The cached layers and configurations of these manifests.
    pub(super) blobs: BTreeSet<Digest>,
    pub(super) has_cool_down: bool,
    /// Whether the image is a blob that no manifest names.
    pub(super) is_blob: bool,
}

impl Parts {
    pub(super) fn of(state: &impl Read, image: &ImageReference, served: Option<&Digest>) -> Result<Self, ReadError> {
        let Some(served) = served else {
            return Ok(Self::default());
        };
        let (mut next, mut platforms, mut blobs) = (vec![served.clone()], BTreeSet::new(), BTreeSet::new());
        let mut requested = Vec::new();
        while platforms.len() + blobs.len() < PARTS_MAX
            && let Some(digest) = next.pop()
        {
            let Some(manifest) = view::manifest(state, &digest)? else {
                continue;
            };
            let children = completeness::requested_children_in(state, &image.repository, &manifest)?;
            let listed = manifest.references.children.into_iter();
            requested.extend(
                listed
                    .filter(|child| children.contains(&child.digest))
                    .filter_map(|child| child.platform)
                    // Attestations have the platform unknown/unknown.
                    .filter(|platform| platform.os != "unknown"),
            );
            next.extend(children.into_iter().filter(|child| platforms.insert(child.clone())));
            for blob in manifest.references.blobs.into_iter().filter(|blob| blob.required) {
                blobs.extend(view::blob(state, &blob.digest)?.map(|_| blob.digest));
            }
        }
        let settings = image
            .tag
            .as_ref()
            .map(|tag| view::tag_settings(state, &image.repository, tag));
        Ok(Self {
            served: Some(served.clone()),
            platforms,
            requested,
            blobs,
            has_cool_down: settings
                .transpose()?
                .is_some_and(|tag| tag.cool_down_s.is_some_and(|seconds| seconds > 0)),
            is_blob: view::manifest(state, served)?.is_none() && view::is_lone_blob(state, served)?,
        })
    }

    /// Whether an entry of a newer index is for a platform that is cached now.
    pub(super) fn is_needed(&self, child: &ChildReference) -> bool {
        self.requested.is_empty() || self.requested.iter().any(|platform| may_serve(child, platform))
    }

    /// Whether a newer image with these entries lacks a platform that is cached now. An image without entries has one
    /// platform.
    pub(super) fn is_platform_dropped(&self, children: &[ChildReference]) -> bool {
        let mut platforms = self.requested.iter();
        if children.is_empty() {
            return platforms.count() > 1;
        }
        platforms.any(|platform| !children.iter().any(|child| may_serve(child, platform)))
    }
}

fn may_serve(child: &ChildReference, platform: &Platform) -> bool {
    let is_same = |own: &Platform| (&own.os, &own.architecture) == (&platform.os, &platform.architecture);
    child.platform.as_ref().is_none_or(is_same)
}
