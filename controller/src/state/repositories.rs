//! The cluster's Repositories, indexed by the repository that they describe.

use std::collections::{BTreeMap, BTreeSet};

use super::grants::GrantKey;
use super::store::{Store, WatchEvent};
use super::touched::Touched;
use crate::crd::Repository;

#[derive(Debug, Default)]
pub(crate) struct Repositories {
    all: Store<String, Repository>,
    /// Names of the objects, by the repository that they describe: `host/name`.
    by_repository: BTreeMap<String, BTreeSet<String>>,
}

impl Repositories {
    pub(crate) fn apply(&mut self, event: WatchEvent<String, Repository>, touched: &mut Touched) {
        let by_repository = &mut self.by_repository;
        self.all.apply_newer(event, |name, before, after| {
            for object in [before, after].into_iter().flatten() {
                touched.repositories.insert(object.spec.name.clone());
                touched.grants.extend(configured_grant(object));
            }
            if let Some(before) = before
                && let Some(names) = by_repository.get_mut(&before.spec.name)
            {
                names.remove(name);
                if names.is_empty() {
                    by_repository.remove(&before.spec.name);
                }
            }
            if let Some(after) = after {
                let names = by_repository.entry(after.spec.name.clone()).or_default();
                names.insert(name.clone());
            }
        });
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.all.is_synced()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Repository> {
        self.all.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &Repository)> {
        self.all.iter()
    }

    /// Returns the objects that describe `repository`, with their names.
    pub(crate) fn about(&self, repository: &str) -> impl Iterator<Item = (&String, &Repository)> {
        let names = self.by_repository.get(repository).into_iter().flatten();
        names.filter_map(|name| Some((name, self.get(name)?)))
    }

    /// Returns the described repositories in order, starting at `first`.
    pub(crate) fn names_from(&self, first: &str) -> impl Iterator<Item = &String> {
        let from = (std::ops::Bound::Included(first), std::ops::Bound::Unbounded);
        self.by_repository
            .range::<str, _>(from)
            .map(|(repository, _)| repository)
    }

    /// Returns one key for each Repository that names pull secrets.
    pub(crate) fn configured_grants(&self) -> impl Iterator<Item = GrantKey> {
        self.iter().filter_map(|(_, object)| configured_grant(object))
    }
}

/// Returns the grant key for the namespace from which a Repository takes pull secrets, if it names a namespace.
pub(crate) fn configured_grant(object: &Repository) -> Option<GrantKey> {
    let namespace = object.spec.pull_secrets_namespace.as_deref()?;
    (!namespace.is_empty()).then(|| GrantKey {
        namespace: namespace.to_owned(),
        repository: object.spec.name.clone(),
    })
}
