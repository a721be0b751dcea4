//! Decides which images of a pod go through the proxy, and which keep or get back their original reference.
//!
//! The functions are pure. First [`references`] returns the images that the cache nodes must be queried about, then
//! [`rewrite`] makes the patch from their answers. The result for an image depends on its original reference only, not
//! on how often the pod was reviewed. So reviewing twice has the same result as once: by a second webhook, by a
//! reinvocation, or for a template copied from a rewritten pod.

mod patch;
mod precheck;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use json_patch::Patch;
use oci::Digest;
use proto::pod::{
    ANNOTATION_NOT_REWRITTEN, ANNOTATION_RESTORED, ANNOTATION_REWRITE_IMAGES, LABEL_MANAGED, original_image_key,
};

use crate::image_admission::ImageAdmission;
use crate::not_rewritten::NotRewritten;
use crate::pod::{Pod, PodImage};
use crate::policy::Policy;
use crate::proxy_coverage::ProxyCoverage;
use crate::scope::Scope;
use patch::PatchBuilder;
use precheck::{Candidate, Precheck};

/// A pod under review, and what applies to all its images.
#[derive(Debug, Clone)]
pub struct Subject {
    /// The pod as the API server sent it.
    pub pod: Pod,
    /// The operation under review.
    pub operation: Operation,
    /// Which of its images are checked.
    pub scope: Scope,
    /// The reason why none of its images is rewritten; `None` for most pods.
    pub excluded: Option<NotRewritten>,
}

/// The operation of the API server on a pod.
#[derive(Debug, Clone)]
pub enum Operation {
    /// The pod is created.
    Create,
    /// The pod is changed.
    Update {
        /// The pod before the change.
        old: Box<Pod>,
    },
    /// Ephemeral containers are added; nothing else of the pod can change.
    Ephemeral {
        /// The pod before the change.
        old: Box<Pod>,
    },
}

/// The configuration and state that apply to all pods.
#[derive(Debug, Clone)]
pub struct Rules {
    /// The rules about what is not rewritten.
    pub policy: Arc<Policy>,
    /// The port of the proxies on every node.
    pub proxy_port: u16,
    /// On which nodes a proxy is ready.
    pub proxies: ProxyCoverage,
}

/// The answers of the cache nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admissions {
    /// The cache nodes were not queried or did not answer: nothing is rewritten, for this reason.
    Withheld(NotRewritten),
    /// The answer by canonical reference. An image without an answer is not admitted.
    Answered(BTreeMap<String, ImageAdmission>),
}

impl Admissions {
    fn frozen_at(&self, canonical: &str) -> Option<&Digest> {
        match self {
            Self::Withheld(_) => None,
            Self::Answered(answers) => answers.get(canonical)?.frozen_at.as_ref(),
        }
    }
}

/// The decision about one image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The image now goes through the proxy.
    Rewritten,
    /// The image already named the proxy, and is admitted.
    Already,
    /// The image keeps its original reference.
    Kept(NotRewritten),
    /// The image named the proxy and gets its original reference back.
    Restored(NotRewritten),
    /// The image is not affected by this operation.
    Left,
}

/// The result of a review.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rewriting {
    /// The changes to the pod; empty if there are none.
    pub patch: Patch,
    /// The decision for each image, in the order of [`Pod::images`].
    pub decisions: Vec<Decision>,
}

/// Returns the canonical references that the cache nodes must be queried about, without duplicates.
pub fn references(subject: &Subject, rules: &Rules) -> Vec<String> {
    let images = subject.pod.images().into_iter();
    let prechecks = images.map(|pod_image| precheck::check(subject, &pod_image, rules));
    let references: BTreeSet<String> = prechecks
        .flat_map(|precheck| match precheck {
            Precheck::Ask(candidates) => candidates,
            Precheck::Left | Precheck::Unchanged(_) | Precheck::Keep { .. } => Vec::new(),
        })
        .map(|candidate| candidate.canonical)
        .collect();
    references.into_iter().collect()
}

/// Decides about every image, and returns the smallest patch for these decisions.
pub fn rewrite(subject: &Subject, rules: &Rules, admissions: &Admissions) -> Rewriting {
    let images = subject.pod.images();
    let verdicts = images.iter().map(|pod_image| {
        let precheck = precheck::check(subject, pod_image, rules);
        verdict(pod_image, precheck, admissions, subject.scope)
    });
    let verdicts: Vec<Verdict> = verdicts.collect();
    let mut patch = PatchBuilder::new(&subject.pod);
    for (pod_image, verdict) in images.iter().zip(&verdicts) {
        if let Some(image) = verdict.image.as_ref().filter(|image| *image != pod_image.image) {
            patch.replace(&pod_image.path(), image);
        }
    }
    // The API server accepts no other change together with ephemeral containers.
    if !matches!(subject.operation, Operation::Ephemeral { .. }) {
        match subject.scope {
            Scope::Whole | Scope::Fallback => annotate(&mut patch, subject, &images, &verdicts),
            Scope::BehindProxy => annotate_restored(&mut patch, &subject.pod, &images, &verdicts),
        }
    }
    Rewriting {
        patch: patch.build(),
        decisions: verdicts.into_iter().map(|verdict| verdict.decision).collect(),
    }
}

struct Verdict {
    decision: Decision,
    /// The image reference after the review; `None` if the review does not concern it.
    image: Option<String>,
    /// The original reference, if the image goes through the proxy.
    original: Option<String>,
}

fn verdict(pod_image: &PodImage<'_>, precheck: Precheck, admissions: &Admissions, scope: Scope) -> Verdict {
    let left = Verdict {
        decision: Decision::Left,
        image: None,
        original: None,
    };
    match precheck {
        Precheck::Left => left,
        Precheck::Unchanged(image) => Verdict {
            image: Some(image),
            ..left
        },
        Precheck::Keep { image, why } => not_rewritten(pod_image, image, why),
        Precheck::Ask(candidates) => match first_admitted(candidates, admissions) {
            Ok(_) if scope == Scope::BehindProxy => left,
            Ok((original, rewritten)) => Verdict {
                decision: if rewritten == pod_image.image {
                    Decision::Already
                } else {
                    Decision::Rewritten
                },
                image: Some(rewritten),
                original: Some(original),
            },
            Err((original, why)) => not_rewritten(pod_image, original, why),
        },
    }
}

fn not_rewritten(pod_image: &PodImage<'_>, image: String, why: NotRewritten) -> Verdict {
    let decision = if image == pod_image.image {
        Decision::Kept(why)
    } else {
        Decision::Restored(why)
    };
    Verdict {
        decision,
        image: Some(image),
        original: None,
    }
}

/// Returns the original and the rewritten reference of the first admitted candidate. If no candidate is admitted,
/// returns the most likely original, and why it is not rewritten.
///
/// Both references of a frozen tag get its digest: a node may have another image under the tag, and a pod that gets its
/// original reference back must still run the frozen image.
///
/// The next candidate is considered only if the registry of the previous candidate is unreachable, and so may not
/// exist. Otherwise a private image could be reached through the public name of another image.
fn first_admitted(
    candidates: Vec<Candidate>,
    admissions: &Admissions,
) -> Result<(String, String), (String, NotRewritten)> {
    let mut refusal = None;
    for Candidate {
        original,
        canonical,
        rewritten,
    } in candidates
    {
        let why = match admissions {
            Admissions::Withheld(why) => Some(why.clone()),
            Admissions::Answered(answers) => {
                let missing = || Some(NotRewritten::TierNotReady(String::new()));
                answers.get(&canonical).map_or_else(missing, NotRewritten::from_answer)
            }
        };
        let has_registry = !matches!(why, Some(NotRewritten::SourceUnreachable(_)));
        let why = match (rewritten, why) {
            (Ok(rewritten), None) => {
                let suffix = admissions
                    .frozen_at(&canonical)
                    .map(|digest| format!("@{digest}"))
                    .unwrap_or_default();
                return Ok((original + &suffix, rewritten + &suffix));
            }
            (Err(excluded), _) => excluded,
            (Ok(_), Some(why)) => why,
        };
        if has_registry {
            return Err((original, why));
        }
        refusal = refusal.or(Some((original, why)));
    }
    Err(refusal.expect("there is at least one candidate"))
}

/// Records the decisions in the pod's label and annotations.
fn annotate(patch: &mut PatchBuilder<'_>, subject: &Subject, images: &[PodImage<'_>], verdicts: &[Verdict]) {
    patch.label(LABEL_MANAGED, "true");
    let pod = &subject.pod;
    let mut reasons = Notes::read(pod, ANNOTATION_NOT_REWRITTEN, images);
    let mut restored = Notes::read(pod, ANNOTATION_RESTORED, images);
    for (pod_image, verdict) in images.iter().zip(verdicts) {
        let key = original_image_key(pod_image.field, pod_image.name);
        match &verdict.decision {
            Decision::Left => continue,
            Decision::Rewritten | Decision::Already => {
                reasons.now.remove(&pod_image.key());
            }
            Decision::Kept(why) | Decision::Restored(why) => {
                reasons.now.insert(pod_image.key(), why.to_string());
            }
        }
        restored.now.remove(&pod_image.key());
        patch.annotation(&key, verdict.original.as_deref());
    }
    reasons.write(patch);
    restored.write(patch);
    let all_left = verdicts.iter().all(|verdict| verdict.decision == Decision::Left);
    if all_left && pod.annotation(ANNOTATION_REWRITE_IMAGES).is_some() {
        // Keep the value: the controller sets "false" when it restores an original image.
        return;
    }
    let rewritten = is_rewritten(subject, images, verdicts);
    patch.annotation(
        ANNOTATION_REWRITE_IMAGES,
        Some(if rewritten { "true" } else { "false" }),
    );
}

/// Records in a pod that is otherwise unchanged which images got their original reference back.
fn annotate_restored(patch: &mut PatchBuilder<'_>, pod: &Pod, images: &[PodImage<'_>], verdicts: &[Verdict]) {
    let mut reasons = Notes::read(pod, ANNOTATION_NOT_REWRITTEN, images);
    for (pod_image, verdict) in images.iter().zip(verdicts) {
        if let Decision::Restored(why) = &verdict.decision {
            reasons.now.insert(pod_image.key(), why.to_string());
            patch.annotation(&original_image_key(pod_image.field, pod_image.name), None);
        }
    }
    if verdicts
        .iter()
        .any(|verdict| matches!(verdict.decision, Decision::Restored(_)))
    {
        reasons.write(patch);
    }
}

/// Returns whether any image goes through the proxy after this review, or the pod already asked for rewriting before.
fn is_rewritten(subject: &Subject, images: &[PodImage<'_>], verdicts: &[Verdict]) -> bool {
    let through_proxy = images
        .iter()
        .zip(verdicts)
        .any(|(pod_image, verdict)| match verdict.decision {
            Decision::Rewritten | Decision::Already => true,
            Decision::Kept(_) | Decision::Restored(_) => false,
            Decision::Left => precheck::is_ours(&subject.pod, pod_image),
        });
    let was_requested = match &subject.operation {
        Operation::Create => false,
        Operation::Update { old } | Operation::Ephemeral { old } => {
            precheck::asks_for_rewriting(old) && precheck::asks_for_rewriting(&subject.pod)
        }
    };
    through_proxy || was_requested
}

/// An annotation with a text per image, by [`PodImage::key`].
struct Notes {
    annotation: &'static str,
    before: Option<BTreeMap<String, String>>,
    now: BTreeMap<String, String>,
}

impl Notes {
    /// Reads the entries of images that still exist. An invalid annotation counts as empty.
    fn read(pod: &Pod, annotation: &'static str, images: &[PodImage<'_>]) -> Self {
        let written = pod.annotation(annotation);
        let before: Option<BTreeMap<String, String>> = written.and_then(|text| serde_json::from_str(text).ok());
        let keys: BTreeSet<String> = images.iter().map(PodImage::key).collect();
        let mut now = before.clone().unwrap_or_default();
        now.retain(|key, _reason| keys.contains(key));
        Self {
            annotation,
            before,
            now,
        }
    }

    fn write(self, patch: &mut PatchBuilder<'_>) {
        if self.now == self.before.unwrap_or_default() {
            return;
        }
        let text = serde_json::to_string(&self.now).expect("a map of strings is JSON");
        let text = (!self.now.is_empty()).then_some(text);
        patch.annotation(self.annotation, text.as_deref());
    }
}

#[cfg(test)]
mod opted_out;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
