//! Finds the attestations of an index, and what the cache lacks of them. Only reads the state.

use meta::view::{self, Links};
use meta::{FeatureLevel, Lookup, LookupAnswer, Read, ReadError};
use oci::{Descriptor, Digest, RawManifest, Repository, Tag};
use serde::Deserialize;

use crate::images::desired::platforms::is_attestation;

/// The annotation with which BuildKit links an attestation to the manifest of the platform that it describes.
const ATTESTED: &str = "vnd.docker.reference.digest";
/// The artifact types of signatures. Docker pulls the referrers of an attestation that have these types.
const SIGNATURE_TYPES: [&str; 2] = [
    "application/vnd.dev.cosign.artifact.sig.v1+json",
    "application/vnd.dev.sigstore.bundle.v0.3+json",
];
/// Limit of the cached signatures of one attestation.
const SIGNATURES_MAX: usize = 16;

/// Returns the digests of each attested platform and of its attestation.
pub(super) fn attestations_in(index: &RawManifest) -> Vec<(Digest, Digest)> {
    let Ok(index) = index.parse() else { return Vec::new() };
    let pair = |child: &Descriptor| Some((child.annotations.get(ATTESTED)?.parse().ok()?, child.digest.clone()));
    index.children().iter().filter_map(pair).collect()
}

/// Returns the signatures in an index of referrers.
pub(super) fn signatures_in(index: &[u8]) -> Vec<Digest> {
    #[derive(Deserialize)]
    struct Index {
        manifests: Vec<Descriptor>,
    }
    let referrers = serde_json::from_slice::<Index>(index).map_or(Vec::new(), |index| index.manifests);
    let is_signature = |referrer: &Descriptor| {
        referrer
            .artifact_type
            .as_deref()
            .is_some_and(|kind| SIGNATURE_TYPES.contains(&kind))
    };
    referrers
        .into_iter()
        .filter(is_signature)
        .map(|signature| signature.digest)
        .take(SIGNATURES_MAX)
        .collect()
}

/// Returns the tag that has the referrers of `subject` at a registry without the referrers API.
pub(super) fn referrers_tag(subject: &Digest) -> Option<Tag> {
    format!("{}-{}", subject.algorithm_name(), subject.encoded())
        .parse()
        .ok()
}

/// Whether an index lists the platform `unknown`, which marks attestations. This reads only the index's record, and so
/// is cheaper than parsing the index.
pub(super) fn has_unknown_platform(state: &impl Read, index: &Digest) -> Result<bool, ReadError> {
    let children = view::manifest(state, index)?.map(|record| record.references.children);
    Ok(children
        .iter()
        .flatten()
        .filter_map(|child| child.platform.as_ref())
        .any(is_attestation))
}

pub(super) fn has_manifest(state: &impl Read, repository: &Repository, digest: &Digest) -> Result<bool, ReadError> {
    Ok(Links::of(state, repository)?.manifest(digest)?.is_some())
}

pub(super) fn is_stored(state: &impl Read, repository: &Repository, blob: &Digest) -> Result<bool, ReadError> {
    let is_present = view::blob(state, blob)?.is_some_and(|record| record.present().is_some());
    Ok(is_present && !Links::of(state, repository)?.needs_delivery(blob)?)
}

/// Whether the cache lacks something that Docker requests for an attestation: its manifest, the list of its referrers,
/// or one of its signatures.
pub(super) fn lacks_parts(state: &impl Read, repository: &Repository, attestation: &Digest) -> Result<bool, ReadError> {
    if !has_manifest(state, repository, attestation)? {
        return Ok(true);
    }
    if view::feature_level(state)? < FeatureLevel::LOOKUPS {
        return Ok(false);
    }
    let answer = |lookup| view::lookup(state, repository, attestation, &lookup);
    let index = match (answer(Lookup::Referrers(String::new()))?, referrers_tag(attestation)) {
        (None, _) => return Ok(true),
        (Some(LookupAnswer::Referrers { index, .. }), _) => index,
        (Some(_), None) => return Ok(false),
        (Some(_), Some(tag)) => match view::tag_by_name(state, repository, &tag)?
            .as_ref()
            .and_then(|tag| tag.image_to_serve())
        {
            Some(digest) => view::manifest_bytes(state, digest)?.unwrap_or_default(),
            None => return Ok(answer(Lookup::Tag(tag))?.is_none()),
        },
    };
    for signature in signatures_in(&index) {
        if !has_manifest(state, repository, &signature)? {
            return Ok(true);
        }
    }
    Ok(false)
}
