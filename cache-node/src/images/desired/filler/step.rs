//! Determines the next step to cache a desired image. Pure.

use oci::Digest;

use crate::images::desired::assess::{Assessment, ResolvedReference};

/// The next step to cache a desired image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// The image is complete.
    Done,
    /// Request the tag from the source.
    ResolveTag,
    /// Ask the source registry to confirm a cached tag whose digest came from a mirror. A failure is not recorded as an
    /// error of the image.
    ConfirmTag,
    FetchManifests(Vec<Digest>),
    CompleteImage {
        manifests: Vec<Digest>,
        /// One of the missing blobs, with its length in bytes.
        missing_blob: Option<(Digest, u64)>,
    },
}

pub(super) fn next_step(resolved: &ResolvedReference, assessment: &Assessment) -> Step {
    if resolved.target.is_none() {
        return Step::ResolveTag;
    }
    let manifests = assessment.manifests_to_fetch();
    if !manifests.is_empty() {
        return Step::FetchManifests(manifests);
    }
    if assessment.is_complete {
        return Step::Done;
    }
    let missing_blob = assessment.missing_blobs().next();
    Step::CompleteImage {
        manifests: assessment.manifests.clone(),
        missing_blob: missing_blob.map(|(digest, bytes)| (digest.clone(), bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::desired::assess::RequiredBlob;

    fn digest(text: &str) -> Digest {
        Digest::sha256(text.as_bytes())
    }

    #[test]
    fn next_step_depends_on_the_missing_content() {
        let unresolved = ResolvedReference::default();
        let resolved = ResolvedReference {
            target: Some(digest("a")),
            ..ResolvedReference::default()
        };
        let assessment = |missing: &[&str], is_complete| Assessment {
            manifests: vec![digest("a")],
            missing_manifests: missing.iter().map(|text| digest(text)).collect(),
            is_complete,
            ..Assessment::default()
        };
        let missing_blob = RequiredBlob {
            has_object: false,
            size_bytes: 100_000,
            present: None,
        };
        let lost_manifest = Assessment {
            blobs: [(digest("a"), missing_blob)].into(),
            ..assessment(&[], false)
        };
        let complete_image = Step::CompleteImage {
            manifests: vec![digest("a")],
            missing_blob: None,
        };
        let table = [
            (&unresolved, assessment(&[], false), Step::ResolveTag),
            (
                &resolved,
                assessment(&["b"], false),
                Step::FetchManifests(vec![digest("b")]),
            ),
            (&resolved, assessment(&[], false), complete_image),
            (&resolved, assessment(&[], true), Step::Done),
            (&resolved, lost_manifest, Step::FetchManifests(vec![digest("a")])),
        ];
        for (resolved, assessment, expected) in table {
            assert_eq!(next_step(resolved, &assessment), expected);
        }
    }
}
