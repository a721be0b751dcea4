//! Reasons why the webhook does not rewrite an image, or a complete pod.

use std::fmt;

use proto::v1::Admission;

use crate::image_admission::ImageAdmission;

/// Maximum length of a cache node's reason in the annotation of a pod. An access rule with long names fits.
const REASON_CHARS_MAX: usize = 300;

/// Reason why an image keeps, or gets back, its original reference. Printed as `Code: sentence`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotRewritten {
    /// `imagePullPolicy: Never`: the image must already be on the node.
    PullPolicyNever,
    /// The image is pulled at every start, and the policy ignores such images.
    PullPolicyAlways,
    /// This pattern of the policy excludes the image.
    Ignored(String),
    /// The policy lists accepted images, and this is not one of them.
    NotAccepted,
    /// The text is no image reference, or one that cannot be rewritten.
    Unreadable(String),
    /// The image comes from this registry on the node itself, which only that node can reach.
    RegistryOnNode(String),
    /// The pod runs on this platform, which has no proxy.
    NoProxyThere(&'static str),
    /// The node's network may depend on the pod, and the node's proxy depends on that network.
    NodeService,
    /// The pod belongs to this operator, which compares pods with its own template.
    Operator(String),
    /// This owner keeps recreating the pod.
    Loop(String),
    /// The image is private, and the namespace has no grant; with the cache nodes' advice, which may be empty.
    NoGrant(String),
    /// The image is private, and no namespace has a grant; with the cache nodes' advice, which may be empty.
    NeedsCredentials(String),
    /// The cache nodes cannot reach the source, or do not trust it; with their reason, which may be empty.
    SourceUnreachable(String),
    /// The source registry does not have the image.
    NotFound,
    /// The cache nodes cannot serve; with their reason, which may be empty.
    TierNotReady(String),
    /// No cache node answered in time.
    TierSilent,
    /// No proxy is ready.
    NoProxy,
    /// Some node may have no ready proxy, and Kubernetes would not allow the original image to be restored there.
    NotEveryNode,
    /// No trial has shown that the cluster's other admission rules leave the rewritten pod intact; with the reason.
    ImagePolicy(String),
}

impl NotRewritten {
    /// All values of the metric label `reason`.
    pub const LABELS: [&'static str; 19] = [
        "pull_policy_never",
        "pull_policy_always",
        "ignored",
        "not_accepted",
        "unreadable",
        "registry_on_node",
        "operator",
        "loop",
        "no_grant",
        "needs_credentials",
        "source_unreachable",
        "not_found",
        "tier_not_ready",
        "tier_silent",
        "no_proxy",
        "no_proxy_there",
        "not_every_node",
        "node_service",
        "image_policy",
    ];

    /// Returns why an image must not be rewritten after this answer; `None` if it may be.
    pub fn from_answer(answer: &ImageAdmission) -> Option<Self> {
        match answer.admission {
            Admission::Admitted => None,
            Admission::NoGrant => Some(Self::NoGrant(printable(&answer.reason))),
            Admission::NeedsCredentials => Some(Self::NeedsCredentials(printable(&answer.reason))),
            Admission::SourceUnreachable => Some(Self::SourceUnreachable(printable(&answer.reason))),
            Admission::NotFound => Some(Self::NotFound),
            Admission::NotReady | Admission::Unspecified => Some(Self::TierNotReady(printable(&answer.reason))),
        }
    }

    /// Returns the value of the metric label `reason`.
    pub fn label(&self) -> &'static str {
        Self::LABELS[self.position()]
    }

    /// Returns the index in [`NotRewritten::LABELS`].
    pub(crate) fn position(&self) -> usize {
        match self {
            Self::PullPolicyNever => 0,
            Self::PullPolicyAlways => 1,
            Self::Ignored(_) => 2,
            Self::NotAccepted => 3,
            Self::Unreadable(_) => 4,
            Self::RegistryOnNode(_) => 5,
            Self::Operator(_) => 6,
            Self::Loop(_) => 7,
            Self::NoGrant(_) => 8,
            Self::NeedsCredentials(_) => 9,
            Self::SourceUnreachable(_) => 10,
            Self::NotFound => 11,
            Self::TierNotReady(_) => 12,
            Self::TierSilent => 13,
            Self::NoProxy => 14,
            Self::NoProxyThere(_) => 15,
            Self::NotEveryNode => 16,
            Self::NodeService => 17,
            Self::ImagePolicy(_) => 18,
        }
    }
}

impl fmt::Display for NotRewritten {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PullPolicyNever => f.write_str("PullPolicyNever: it is never pulled"),
            Self::PullPolicyAlways => {
                f.write_str("PullPolicyAlways: it is pulled at every start, and the policy excludes such images")
            }
            Self::Ignored(pattern) => write!(f, "Ignored: it matches ignored_images {pattern:?}"),
            Self::NotAccepted => f.write_str("NotAccepted: it matches none of accepted_images"),
            Self::Unreadable(reason) => write!(f, "Unreadable: {reason}"),
            Self::RegistryOnNode(host) => write!(f, "RegistryOnNode: {host} is a registry on the node itself"),
            Self::NoProxyThere(platform) => write!(f, "NoProxyThere: no proxy runs on {platform}"),
            Self::NodeService => f.write_str(
                "NodeService: the network of its node may depend on it, so the proxy may not work before it runs",
            ),
            Self::Operator(owner) => write!(f, "Operator: pods of {owner} are left to their operator"),
            Self::Loop(owner) => write!(
                f,
                "Loop: {owner} keeps recreating this pod; its pods are not rewritten for an hour"
            ),
            Self::NoGrant(advice) => write!(
                f,
                "NoGrant: the repository is private, and this namespace has no working credentials for it yet{}",
                after_semicolon(advice)
            ),
            Self::NeedsCredentials(advice) => write!(
                f,
                "NeedsCredentials: the source registry requires credentials, and none has worked yet{}",
                after_semicolon(advice)
            ),
            Self::SourceUnreachable(reason) => write!(
                f,
                "SourceUnreachable: its registry is unreachable or not trusted, and the image is not cached{}",
                in_parentheses(reason)
            ),
            Self::NotFound => f.write_str("NotFound: its registry does not have it"),
            Self::TierNotReady(reason) => {
                write!(
                    f,
                    "TierNotReady: the cache cannot serve pulls now{}",
                    in_parentheses(reason)
                )
            }
            Self::TierSilent => f.write_str("TierSilent: no cache node answered in time"),
            Self::NoProxy => f.write_str("NoProxy: no proxy is known to be ready"),
            Self::NotEveryNode => {
                f.write_str("NotEveryNode: a node has no ready proxy, and this image could not be restored there")
            }
            Self::ImagePolicy(words) => write!(
                f,
                "ImagePolicy: other admission rules may break the rewritten pod; mirror mode would cache it without \
                 rewriting{}",
                in_parentheses(&printable(words))
            ),
        }
    }
}

/// Makes text from another component safe for an annotation: bounded, printable ASCII.
fn printable(reason: &str) -> String {
    let shown = |char: char| match char {
        ' '..='~' => char,
        _ => '?',
    };
    reason.chars().map(shown).take(REASON_CHARS_MAX).collect()
}

fn in_parentheses(reason: &str) -> String {
    match reason {
        "" => String::new(),
        reason => format!(" ({reason})"),
    }
}

fn after_semicolon(advice: &str) -> String {
    match advice {
        "" => String::new(),
        advice => format!("; {advice}"),
    }
}

/// Reason why a complete pod is skipped, without an annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SkipReason {
    /// The namespace belongs to kuik or to the system.
    Namespace,
    /// A static pod: a kubelet runs it from a file, and the API server has only a mirror.
    Mirror,
    /// The pod is being deleted.
    Ending,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_admitted_images_are_rewritten() {
        for admission in (0..=6).map(|number| Admission::try_from(number).unwrap()) {
            let reason = NotRewritten::from_answer(&admission.into());
            assert_eq!(reason.is_none(), admission == Admission::Admitted, "{admission:?}");
        }
    }

    #[test]
    fn reason_of_a_cache_node_is_appended_bounded_and_printable() {
        let printed = |admission: Admission, reason: &str| {
            let reason = reason.to_owned();
            NotRewritten::from_answer(&ImageAdmission {
                reason,
                ..admission.into()
            })
            .unwrap()
            .to_string()
        };
        assert_eq!(
            printed(Admission::NotReady, "no controller\n\u{202e}is heard"),
            "TierNotReady: the cache cannot serve pulls now (no controller??is heard)"
        );
        assert!(printed(Admission::SourceUnreachable, "no quorum").ends_with("the image is not cached (no quorum)"));
        assert!(printed(Admission::NotReady, "").ends_with("pulls now"));
        let long = printed(Admission::NotReady, &"é".repeat(9000));
        assert_eq!(long.matches('?').count(), REASON_CHARS_MAX);
    }

    #[test]
    fn advised_access_rule_is_shown_unchanged() {
        let (namespace, project) = ("n".repeat(63), "p".repeat(30));
        let repository = format!("northamerica-northeast1-docker.pkg.dev/{project}/team/app");
        let rules = proto::access_rules::AccessRules::default();
        let reason = rules.advice(&namespace, &repository.parse().unwrap()).unwrap();
        for admission in [Admission::NeedsCredentials, Admission::NoGrant] {
            let reason = reason.clone();
            let shown = NotRewritten::from_answer(&ImageAdmission {
                frozen_at: None,
                admission,
                reason,
            })
            .unwrap();
            assert!(shown.to_string().ends_with("'], credentials: gcp}"), "{shown}");
        }
    }

    #[test]
    fn reasons_begin_with_a_code() {
        let table = [
            NotRewritten::NoGrant(String::new()),
            NotRewritten::Ignored("^a".into()),
            NotRewritten::TierSilent,
        ];
        let codes = table.map(|reason| reason.to_string().split_once(": ").unwrap().0.to_owned());
        assert_eq!(codes, ["NoGrant", "Ignored", "TierSilent"]);
        assert_eq!(NotRewritten::NoProxy.label(), "no_proxy");
    }
}
