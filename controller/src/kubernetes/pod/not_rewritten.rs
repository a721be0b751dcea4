//! Why a pod does not pull an image through the cache.
//!
//! The webhook and the controller record most reasons in annotations. The pod's author can write those too, so their
//! text is checked and bounded.

use std::borrow::Cow;
use std::sync::Arc;

use kube::ResourceExt;
use proto::pod::{ANNOTATION_NOT_REWRITTEN, ANNOTATION_RESTORED, ImageField, LABEL_CACHING_POLICY};

use super::{ANNOTATION_MIRROR, Pod, reasons};

/// Twice the length of the webhook's longest code.
const CODE_BYTES_MAX: usize = 40;
/// Enough for the webhook's longest message.
const MESSAGE_CHARS_MAX: usize = 420;
/// The webhook is never called for this namespace.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// The reason why an image of a pod is not rewritten.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reason {
    /// One word, such as `NoGrant`.
    pub(crate) code: Arc<str>,
    pub(crate) message: Cow<'static, str>,
}

impl Reason {
    /// Returns the reason for the container or volume `name`, whose image is not rewritten.
    pub(super) fn of(pod: &Pod, field: ImageField, name: &str) -> Self {
        let key = match field {
            ImageField::Volume => format!("volume/{name}"),
            _ => name.to_owned(),
        };
        if let Some(why) = reasons(pod, ANNOTATION_RESTORED).get(&key) {
            return Self::new("Restored", one_line(&format!("it got its original image back: {why}")));
        }
        let recorded = reasons(pod, ANNOTATION_NOT_REWRITTEN);
        let recorded = recorded.get(&key).and_then(|text| Self::parse(text));
        recorded.unwrap_or_else(|| Self::unrecorded(pod))
    }

    /// Returns the reason of an image about which the pod says nothing.
    pub(super) fn not_reviewed() -> Self {
        Self::new(
            "NotReviewed",
            "the pod is older than kuik, was created while the webhook was unavailable, or is excluded from it",
        )
    }

    fn new(code: &str, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
        }
    }

    /// Parses the webhook's `Code: sentence`.
    fn parse(text: &str) -> Option<Self> {
        let (code, message) = text.split_once(": ")?;
        let is_word = (1..=CODE_BYTES_MAX).contains(&code.len()) && code.chars().all(|c| c.is_ascii_alphanumeric());
        is_word.then(|| Self::new(code, one_line(message)))
    }

    fn unrecorded(pod: &Pod) -> Self {
        let policy = pod.labels().get(LABEL_CACHING_POLICY);
        if pod.annotations().contains_key(ANNOTATION_MIRROR) {
            Self::new("StaticPod", "the kubelet runs the pod from a file on its node")
        } else if policy.is_some_and(|policy| policy == "ignore") {
            Self::new(
                "OptedOut",
                format!("the pod has the label {LABEL_CACHING_POLICY}=ignore"),
            )
        } else if pod.metadata.namespace.as_deref() == Some(SYSTEM_NAMESPACE) {
            Self::new(
                "SystemNamespace",
                "pods of kube-system use the cache only after a direct pull has failed",
            )
        } else {
            Self::not_reviewed()
        }
    }
}

fn one_line(text: &str) -> String {
    let chars = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    chars.take(MESSAGE_CHARS_MAX).collect()
}
