//! An index of objects by the images that they name.

use std::collections::{BTreeMap, BTreeSet};

use crate::image::Image;
use crate::kubernetes::pod::PodKey;
use crate::kubernetes::workload::{WorkloadKey, WorkloadKind};

/// Objects by the images that they name, and images by their repositories (`host/name`).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ByImage<K> {
    repositories: BTreeMap<String, Images<K>>,
}

/// Boxed, because each node of a B-tree reserves space for eleven entries, and most repositories have one image.
type Images<K> = BTreeMap<Box<Image>, Box<Users<K>>>;

/// The objects that name one image.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Users<K> {
    pub(crate) keys: BTreeSet<K>,
    /// How often the objects name the image in total. A pod may use it in several containers.
    pub(crate) n_named: usize,
}

impl<K> Default for Users<K> {
    fn default() -> Self {
        Self {
            keys: BTreeSet::new(),
            n_named: 0,
        }
    }
}

impl Users<PodKey> {
    pub(crate) fn of_namespace(&self, namespace: &str) -> impl Iterator<Item = &PodKey> {
        let following = self.keys.range(PodKey::new(namespace, "")..);
        following.take_while(move |key| *key.namespace == *namespace)
    }

    /// Returns the number of pods outside the `ignored` namespaces, and the first `named_max` of them.
    pub(crate) fn outside(&self, ignored: &BTreeSet<String>, named_max: usize) -> (usize, Vec<PodKey>) {
        let n_ignored: usize = ignored
            .iter()
            .map(|namespace| self.of_namespace(namespace).count())
            .sum();
        let counted = self.keys.iter().filter(|key| !ignored.contains(&*key.namespace));
        (self.keys.len() - n_ignored, counted.take(named_max).cloned().collect())
    }
}

impl Users<WorkloadKey> {
    pub(crate) fn of_namespace(&self, namespace: &str) -> impl Iterator<Item = &WorkloadKey> {
        WorkloadKind::ALL.into_iter().flat_map(move |kind| {
            let first = WorkloadKey {
                kind,
                namespace: namespace.to_owned(),
                name: String::new(),
            };
            let following = self.keys.range(first..);
            following.take_while(move |key| key.kind == kind && key.namespace == namespace)
        })
    }
}

impl<K> Default for ByImage<K> {
    fn default() -> Self {
        Self {
            repositories: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> ByImage<K> {
    /// Records that `user` names `image` `n_named` times.
    pub(crate) fn insert(&mut self, image: &Image, user: &K, n_named: usize) {
        let images = self.repositories.entry(image.repository().to_string()).or_default();
        let users = match images.get_mut(image) {
            Some(users) => users,
            None => images.entry(Box::new(image.clone())).or_default(),
        };
        users.keys.insert(user.clone());
        users.n_named += n_named;
    }

    /// Removes what [`ByImage::insert`] recorded.
    pub(crate) fn remove(&mut self, image: &Image, user: &K, n_named: usize) {
        let repository = image.repository().to_string();
        let Some(images) = self.repositories.get_mut(&repository) else {
            return;
        };
        if let Some(users) = images.get_mut(image) {
            users.keys.remove(user);
            users.n_named = users.n_named.saturating_sub(n_named);
            if users.keys.is_empty() {
                images.remove(image);
            }
        }
        if images.is_empty() {
            self.repositories.remove(&repository);
        }
    }

    /// Returns the images of a repository, with the objects that name them.
    pub(crate) fn of_repository(&self, repository: &str) -> impl Iterator<Item = (&Image, &Users<K>)> {
        each(self.repositories.get(repository).into_iter())
    }

    /// Returns the objects that name an image.
    pub(crate) fn of(&self, image: &Image) -> Option<&Users<K>> {
        let images = self.repositories.get(&image.repository().to_string())?;
        images.get(image).map(|users| &**users)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Image, &Users<K>)> {
        each(self.repositories.values())
    }

    /// Returns the repositories in order, starting at `first`.
    pub(crate) fn repositories_from(&self, first: &str) -> impl Iterator<Item = &String> {
        let from = std::ops::Bound::Included(first);
        self.repositories
            .range::<str, _>((from, std::ops::Bound::Unbounded))
            .map(|(repository, _)| repository)
    }
}

fn each<'a, K: 'a>(
    repositories: impl Iterator<Item = &'a Images<K>>,
) -> impl Iterator<Item = (&'a Image, &'a Users<K>)> {
    repositories.flatten().map(|(image, users)| (&**image, &**users))
}
