//! Finds the images that pods use, and those that workloads will use or Prefetches list. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::image::Image;
use crate::kubernetes::pod::{PodFacts, PodKey};
use crate::kubernetes::workload::WorkloadKey;
use crate::state::prefetch::Prefetches;
use crate::state::{Pods, Workloads};

/// Maximum number of pods named in a status. v1 named all of them, and rewrote the list at every change.
pub(crate) const PODS_NAMED_MAX: usize = 10;
/// Maximum number of workloads named in a status.
pub(crate) const WORKLOADS_NAMED_MAX: usize = 10;

/// The users of one image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ImageUse {
    /// The image as the first pod names it, or the first workload if there is no pod.
    pub(crate) source_image: String,
    /// Number of pods.
    pub(crate) count: usize,
    /// The first few pods, in order of their names.
    pub(crate) pods: Vec<PodKey>,
    /// The first few workloads whose templates name it, in order of their kinds and names.
    pub(crate) workloads: Vec<WorkloadKey>,
    /// The first few Prefetches that list it.
    pub(crate) prefetches: Vec<String>,
}

/// Returns the images of a repository (`host/name`) that unfinished pods or pod templates name, without those in
/// `ignored` namespaces.
pub(crate) fn usage(
    pods: &Pods,
    workloads: &Workloads,
    repository: &str,
    ignored: &BTreeSet<String>,
) -> BTreeMap<Image, ImageUse> {
    let mut usage: BTreeMap<Image, ImageUse> = BTreeMap::new();
    for (image, users) in pods.by_image().of_repository(repository) {
        let (count, named) = users.outside(ignored, PODS_NAMED_MAX);
        let Some(first) = named.first().and_then(|key| pods.get(key)) else {
            continue;
        };
        let used = ImageUse {
            source_image: original(first, image).to_owned(),
            count,
            pods: named,
            ..ImageUse::default()
        };
        usage.insert(image.clone(), used);
    }
    for (image, users) in workloads.by_image().of_repository(repository) {
        let counted = users.keys.iter().filter(|key| !ignored.contains(&key.namespace));
        let named: Vec<WorkloadKey> = counted.take(WORKLOADS_NAMED_MAX).cloned().collect();
        let template = named.first().and_then(|key| workloads.get(key));
        let Some(original) = template.and_then(|template| template.images.get(image)) else {
            continue;
        };
        let used = usage.entry(image.clone()).or_insert_with(|| ImageUse {
            source_image: original.clone(),
            ..ImageUse::default()
        });
        used.workloads = named;
    }
    usage
}

/// Adds the images of a repository that Prefetches list.
pub(super) fn add_prefetched(prefetches: &Prefetches, repository: &str, usage: &mut BTreeMap<Image, ImageUse>) {
    for (image, users) in prefetches.by_image().of_repository(repository) {
        // Not the parsed settings: an invalid edit must not let the valid images of a Prefetch expire.
        let objects = users.keys.iter().filter_map(|name| prefetches.object(name));
        let mut listed = objects.flat_map(|object| &object.spec.images);
        let Some(written) = listed.find(|written| Image::parse(written).is_ok_and(|listed| listed == *image)) else {
            continue;
        };
        let used = usage.entry(image.clone()).or_insert_with(|| ImageUse {
            source_image: written.clone(),
            ..ImageUse::default()
        });
        used.prefetches = users.keys.iter().take(WORKLOADS_NAMED_MAX).cloned().collect();
    }
}

/// Returns an image as a pod names it.
fn original<'pod>(pod: &'pod PodFacts, image: &Image) -> &'pod str {
    let named = pod.images.iter().rfind(|named| named.image.as_ref() == Some(image));
    named.map_or("", |named| &named.original)
}

#[cfg(test)]
mod tests {
    use proto::pod::ImageField;

    use super::*;
    use crate::kubernetes::pod::PodImage;

    fn pod(namespace: &str, name: &str, images: &[&str]) -> (PodKey, PodFacts) {
        let image = |original: &&str| PodImage::new(ImageField::Container, "c", (*original).to_owned(), false);
        let key = PodKey::new(namespace, name);
        (
            key,
            PodFacts {
                images: images.iter().map(image).collect(),
                ..PodFacts::default()
            },
        )
    }

    fn of(pods: &[(PodKey, PodFacts)]) -> BTreeMap<String, usize> {
        let ignored = BTreeSet::from(["ignored".to_owned()]);
        let pods: Pods = pods.iter().cloned().collect();
        let repositories = pods.by_image().repositories_from("");
        repositories
            .flat_map(|repository| usage(&pods, &Workloads::default(), repository, &ignored))
            .map(|(image, used)| (image.to_string(), used.count))
            .collect()
    }

    #[test]
    fn a_pod_counts_once_however_often_it_names_an_image() {
        let pods = [
            pod("a", "1", &["nginx", "docker.io/library/nginx:latest", "b:2"]),
            pod("a", "2", &["nginx"]),
        ];
        let expected = [
            ("docker.io/library/b:2".to_owned(), 1),
            ("docker.io/library/nginx:latest".to_owned(), 2),
        ];
        assert_eq!(of(&pods), expected.into());
    }

    #[test]
    fn finished_pods_ignored_namespaces_and_unreadable_images_do_not_count() {
        let mut finished = pod("a", "1", &["nginx"]);
        finished.1.finished = true;
        let pods = [
            finished,
            pod("ignored", "2", &["nginx"]),
            pod("a", "3", &["NOT AN IMAGE", "localhost:5000/x"]),
        ];
        assert_eq!(of(&pods), BTreeMap::new());
    }

    #[test]
    fn only_the_first_few_pods_are_named() {
        let pods: Pods = (0..100).map(|n| pod("a", &format!("{n:03}"), &["nginx"])).collect();
        let usage = usage(
            &pods,
            &Workloads::default(),
            "docker.io/library/nginx",
            &BTreeSet::new(),
        );
        let used = usage.values().next().unwrap();
        assert_eq!((used.count, used.pods.len()), (100, PODS_NAMED_MAX));
        assert_eq!(used.pods[0].to_string(), "a/000");
    }
}
