//! Compares the two dry runs of a trial. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use crate::pod::Pod;

/// The result of a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The rewritten pod is admitted, with its images and pull secrets intact.
    Passed,
    /// Rewriting harms the pod, as this text explains.
    Failed(String),
    /// Both pods are refused, the rewritten one with this message. One refusal may hide another, so that proves nothing.
    BothRefused(String),
    /// The API server has not answered.
    Unanswered,
}

/// What a pod needs to get its images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pulls {
    /// The images by container or volume.
    images: BTreeMap<String, String>,
    secrets: BTreeSet<String>,
}

/// One dry run.
#[derive(Debug)]
pub(super) struct DryRun {
    pub(super) sent: Pulls,
    pub(super) answer: Answer,
}

/// The API server's answer to a dry run.
#[derive(Debug)]
pub(super) enum Answer {
    Admitted(Pulls),
    Refused(String),
    None,
}

impl Verdict {
    pub(super) fn of(original: &DryRun, rewritten: &DryRun) -> Self {
        let harm = match (&original.answer, &rewritten.answer) {
            (Answer::None, _) | (_, Answer::None) => return Self::Unanswered,
            (Answer::Refused(_), Answer::Refused(message)) => return Self::BothRefused(message.clone()),
            (Answer::Admitted(_), Answer::Refused(message)) => Some(format!("a policy refuses it: {message}")),
            // A policy may allow only images behind the proxy.
            (Answer::Refused(_), Answer::Admitted(admitted)) => rewritten.sent.image_changed_in(admitted),
            (Answer::Admitted(direct), Answer::Admitted(admitted)) => {
                harm(&original.sent, direct, &rewritten.sent, admitted)
            }
        };
        harm.map_or(Self::Passed, Self::Failed)
    }

    /// Whether the verdict also applies to the owner's next pods. A full quota, for example, refuses both pods only until
    /// another pod ends.
    pub(super) fn is_lasting(&self) -> bool {
        matches!(self, Self::Passed | Self::Failed(_))
    }

    /// Returns why the pod must not be rewritten.
    pub(super) fn objection(self) -> Option<String> {
        match self {
            Self::Passed => None,
            Self::Failed(harm) => Some(harm),
            Self::BothRefused(message) => Some(format!("even the original pod is refused in a dry run: {message}")),
            Self::Unanswered => Some("the API server did not answer the dry run in time".to_owned()),
        }
    }
}

/// Returns how the `admitted` rewritten pod differs from the `direct` pod, which the cluster would get without kuik.
fn harm(original: &Pulls, direct: &Pulls, rewritten: &Pulls, admitted: &Pulls) -> Option<String> {
    let mut expected = direct.clone();
    for (name, image) in &rewritten.images {
        let before = original.images.get(name);
        if before == Some(image) {
            continue;
        }
        if let Some(other) = direct.images.get(name).filter(|other| Some(*other) != before) {
            return Some(format!("another webhook replaces the original image by {other}"));
        }
        expected.images.insert(name.clone(), image.clone());
    }
    let missing_secret = expected.secrets.difference(&admitted.secrets).next();
    expected.image_changed_in(admitted).or_else(|| {
        missing_secret
            .map(|secret| format!("another webhook adds the pull secret {secret} only for the original image"))
    })
}

impl Pulls {
    /// Reads the JSON of a pod; `None` if it is not a pod.
    pub(super) fn of(pod: &Value) -> Option<Self> {
        let parsed = Pod::deserialize(pod).ok()?;
        let images = parsed.images().into_iter();
        let secrets = pod["spec"]["imagePullSecrets"].as_array().into_iter().flatten();
        Some(Self {
            images: images.map(|image| (image.key(), image.image.to_owned())).collect(),
            secrets: secrets
                .filter_map(|secret| Some(secret["name"].as_str()?.to_owned()))
                .collect(),
        })
    }

    /// Describes the first of these images that `admitted` does not have.
    fn image_changed_in(&self, admitted: &Self) -> Option<String> {
        self.images
            .iter()
            .find_map(|(name, image)| match admitted.images.get(name) {
                Some(other) if other == image => None,
                Some(other) => Some(format!("another webhook changes {image} to {other}")),
                None => Some(format!("another webhook adds {name} only for the original image")),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL: &str = "quay.io/a:1";
    const REWRITTEN: &str = "localhost:7439/quay.io/a:1";

    /// Returns the objection to rewriting in a cluster whose other admission rules are `admit`.
    fn objection(admit: impl Fn(&str, &mut Pulls) -> Result<(), &'static str>) -> Option<String> {
        let [original, rewritten] = [ORIGINAL, REWRITTEN].map(|image| {
            let mut sent = Pulls::default();
            sent.images.insert("app".to_owned(), image.to_owned());
            let mut pod = sent.clone();
            let answer = match admit(image, &mut pod) {
                Ok(()) => Answer::Admitted(pod),
                Err(message) => Answer::Refused(message.to_owned()),
            };
            DryRun { sent, answer }
        });
        Verdict::of(&original, &rewritten).objection()
    }

    /// The same for a webhook that sets the image of the container `name` in pods with the image `only`.
    fn objection_to_setting(name: &str, only: &[&str]) -> Option<String> {
        objection(|image, pod| {
            if only.contains(&image) {
                pod.images.insert(name.to_owned(), "corp.test/b".to_owned());
            }
            Ok(())
        })
    }

    #[test]
    fn pod_that_is_treated_like_the_original_passes() {
        assert_eq!(objection(|_, _| Ok(())), None);
        assert_eq!(objection_to_setting("sidecar", &[ORIGINAL, REWRITTEN]), None);
    }

    #[test]
    fn policy_that_requires_the_proxy_passes() {
        assert_eq!(
            objection(|image, _| (image == REWRITTEN).then_some(()).ok_or("no")),
            None
        );
    }

    #[test]
    fn refused_pod_fails_even_if_the_original_is_refused_too() {
        let allow_list = objection(|image, _| (image == ORIGINAL).then_some(()).ok_or("only quay.io"));
        assert_eq!(allow_list.unwrap(), "a policy refuses it: only quay.io");
        assert!(
            objection(|_, _| Err("only controllers"))
                .unwrap()
                .ends_with("only controllers")
        );
    }

    #[test]
    fn changed_image_fails_in_either_pod() {
        let changed = objection_to_setting("app", &[REWRITTEN]).unwrap();
        assert_eq!(changed, format!("another webhook changes {REWRITTEN} to corp.test/b"));
        for only in [&[ORIGINAL][..], &[ORIGINAL, REWRITTEN]] {
            let replaced = objection_to_setting("app", only).unwrap();
            assert_eq!(replaced, "another webhook replaces the original image by corp.test/b");
        }
    }

    #[test]
    fn missing_sidecar_or_secret_fails() {
        assert!(
            objection_to_setting("sidecar", &[ORIGINAL])
                .unwrap()
                .contains("adds sidecar only")
        );
        let secret = objection(|image, pod| {
            pod.secrets.extend((image == ORIGINAL).then(|| "quay".to_owned()));
            Ok(())
        });
        assert!(secret.unwrap().contains("pull secret quay"));
    }
}
