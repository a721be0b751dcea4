//! Records since when containers fail to pull, and on which nodes pulls through the proxy always fail.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use proto::pod::ImageField;
use proto::reason::Reason;

use super::pods::Pods;
use crate::kubernetes::pod::{PodFacts, PodImage, Waiting};

/// Containers that fail to pull, and since when.
#[derive(Debug, Default)]
pub(crate) struct FailedPulls {
    /// Keyed by UID of the pod, name of the container, and whether it pulls through the proxy.
    since: BTreeMap<(String, String, bool), Timestamp>,
    /// Containers with a pull that failed signature validation. Remembered because older kubelets report that only
    /// briefly.
    bad_signatures: BTreeSet<(String, String, bool)>,
    /// Containers whose pull kuik has refused because of a recall, remembered for the same reason.
    recalled: BTreeSet<(String, String, bool)>,
    /// Nodes whose container runtime seems unable to use a proxy.
    unable: BTreeSet<String>,
}

impl FailedPulls {
    /// Checks the waiting pods. Between two attempts, a kubelet keeps reporting that the last attempt failed.
    pub(crate) fn observe(&mut self, pods: &Pods, now: Timestamp) {
        let notable = || pods.notable().map(|(_, pod)| pod);
        let failed_on: BTreeSet<&str> = notable().filter(|pod| has_failed(pod)).map(|pod| &*pod.node).collect();
        let is_able = |node: &str| pods.on_node(node).any(|(_, pod)| has_pulled(pod));
        let unable = failed_on.into_iter().filter(|node| !is_able(node));
        self.unable = unable.map(str::to_owned).collect();
        let all = notable().flat_map(|pod| pod.images.iter().map(move |image| (pod, image)));
        let failed: Vec<_> = all.filter(|(_, image)| image.waiting == Waiting::PullFailed).collect();
        let refused = failed
            .iter()
            .filter(|(pod, image)| image.has_bad_signature || self.has_bad_signature(pod, image));
        self.bad_signatures = refused.map(|(pod, image)| key(pod, image)).collect();
        let recalled = failed
            .iter()
            .filter(|(pod, image)| image.is_recalled || self.is_recalled(pod, image));
        self.recalled = recalled.map(|(pod, image)| key(pod, image)).collect();
        let since = failed
            .into_iter()
            .map(|(pod, image)| (key(pod, image), self.since(pod, image).unwrap_or(now)));
        self.since = since.collect();
    }

    /// Returns since when the container of `image` fails to pull.
    pub(crate) fn since(&self, pod: &PodFacts, image: &PodImage) -> Option<Timestamp> {
        self.since.get(&key(pod, image)).copied()
    }

    /// Whether the container runtime has refused the image because of its signature since the pull began to fail.
    pub(crate) fn has_bad_signature(&self, pod: &PodFacts, image: &PodImage) -> bool {
        self.bad_signatures.contains(&key(pod, image))
    }

    /// Whether kuik has refused the image because of a recall since the pull began to fail.
    pub(crate) fn is_recalled(&self, pod: &PodFacts, image: &PodImage) -> bool {
        self.recalled.contains(&key(pod, image))
    }

    /// Whether a pod on `node` had its original image restored although a proxy was ready, and no pod has pulled
    /// through the proxy there.
    pub(crate) fn is_usual_on(&self, node: &str) -> bool {
        self.unable.contains(node)
    }
}

fn has_pulled(pod: &PodFacts) -> bool {
    let is_container = |image: &PodImage| matches!(image.field, ImageField::Container | ImageField::InitContainer);
    let pulled = |image: &PodImage| image.rewritten && image.waiting == Waiting::No && is_container(image);
    pod.images.iter().any(pulled)
}

fn has_failed(pod: &PodFacts) -> bool {
    pod.rare.restored.values().any(|why| Reason::ProxyUnusable.is_in(why))
}

fn key(pod: &PodFacts, image: &PodImage) -> (String, String, bool) {
    (pod.uid.clone(), image.name.clone(), image.rewritten)
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan;
    use proto::pod::ImageField;

    use super::*;
    use crate::kubernetes::pod::PodKey;

    fn pod(uid: &str, waiting: Waiting) -> PodFacts {
        let image = PodImage::new(ImageField::Container, "app", "nginx".to_owned(), true);
        PodFacts {
            uid: uid.to_owned(),
            images: vec![PodImage { waiting, ..image }],
            ..PodFacts::default()
        }
    }

    #[test]
    fn failure_lasts_from_the_first_failed_pull_until_it_succeeds() {
        let mut pulls = FailedPulls::default();
        let first = Timestamp::UNIX_EPOCH;
        let mut since = |uid: &str, waiting, seconds: i64| {
            let pod = pod(uid, waiting);
            pulls.observe(
                &Pods::from_iter([(PodKey::new("n", uid), pod.clone())]),
                first + seconds.seconds(),
            );
            let since = pulls.since(&pod, &pod.images[0])?;
            Some(since.duration_since(first).as_secs())
        };
        assert_eq!(since("a", Waiting::Creating, 0), None);
        assert_eq!(since("a", Waiting::PullFailed, 1), Some(1));
        assert_eq!(since("a", Waiting::PullFailed, 70), Some(1));
        assert_eq!(
            since("b", Waiting::PullFailed, 80),
            Some(80),
            "a new pod of the same name"
        );
        assert_eq!(since("b", Waiting::No, 90), None);
        assert_eq!(since("b", Waiting::PullFailed, 100), Some(100));
    }
}
