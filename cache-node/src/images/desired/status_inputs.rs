//! The inputs of an image's status for which the observer gets no notifications. They are small, so each round reads
//! all of them and compares them with those of the previous round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meta::{Platform, Read, ReadError};
use oci::{Repository, RepositoryName, SourceHost};
use upstream::{Failure, RegistryClient};

use super::images::DesiredImages;
use super::platforms;
use crate::peers::{Ordinal, PeerView};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct StatusInputs {
    /// The platforms that images are cached for.
    pub(super) platforms: Vec<Platform>,
    pub(super) copies_wanted: usize,
    /// The source registries in the configuration. Unlike other hosts, they need no record in the replicated state.
    pub(super) configured_hosts: BTreeSet<SourceHost>,
    /// The nodes that are up and so can own image names, each with whether it is being decommissioned.
    pub(super) nodes: BTreeMap<Ordinal, bool>,
    pub(super) failures: SourceFailures,
    pub(super) is_store_down: bool,
    pub(super) recall_changes: Option<u64>,
}

/// The current failures of source registries and their repositories.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SourceFailures {
    registries: BTreeMap<SourceHost, Arc<str>>,
    repositories: BTreeMap<(SourceHost, RepositoryName), Arc<str>>,
}

impl StatusInputs {
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(super) fn read(
        state: &impl Read,
        nodes: &PeerView,
        sources: &RegistryClient,
        is_store_down: bool,
    ) -> Result<Self, ReadError> {
        let others = nodes.others().map(|peer| peer.ordinal);
        let up = others.filter(|ordinal| nodes.is_up(*ordinal)).chain([nodes.own()]);
        Ok(Self {
            platforms: platforms::wanted(state)?,
            copies_wanted: nodes.copies(),
            configured_hosts: sources.configured_hosts(),
            nodes: up.map(|ordinal| (ordinal, nodes.is_leaving(ordinal))).collect(),
            failures: SourceFailures::new(sources.failures()),
            is_store_down,
            recall_changes: meta::view::recall_changes(state)?,
        })
    }

    /// Marks the images that the changes since `before` affect. `is_own` returns whether this node owns a name now.
    pub(super) fn compare(&self, before: &Self, images: &mut DesiredImages, is_own: impl Fn(&str) -> bool) {
        let of_all_images = |status_inputs: &Self| {
            let hosts = status_inputs.configured_hosts.clone();
            (
                status_inputs.platforms.clone(),
                status_inputs.copies_wanted,
                hosts,
                status_inputs.is_store_down,
                status_inputs.recall_changes,
            )
        };
        if of_all_images(self) != of_all_images(before) {
            images.concern_all();
            return;
        }
        if self.nodes != before.nodes {
            images.concern_changed_owners(is_own);
        }
        if self.failures != before.failures {
            images.concern_showing_failure(|repository| self.failures.of(repository) != before.failures.of(repository));
        }
    }
}

impl SourceFailures {
    fn new(failures: Vec<Failure>) -> Self {
        let mut current = Self::default();
        let (registries, repositories): (Vec<Failure>, Vec<Failure>) =
            failures.into_iter().partition(|failure| failure.name.is_none());
        let ages: BTreeMap<SourceHost, Duration> = registries
            .iter()
            .map(|trouble| (trouble.host.clone(), trouble.ago))
            .collect();
        for Failure {
            host, name, cause, ago, ..
        } in repositories
        {
            // The most recent failure wins, as in [`RegistryClient::last_failure`].
            if let Some(name) = name
                && ages.get(&host).is_none_or(|of_registry| ago <= *of_registry)
            {
                current.repositories.insert((host, name), cause);
            }
        }
        current.registries = registries
            .into_iter()
            .map(|trouble| (trouble.host, trouble.cause))
            .collect();
        current
    }

    fn of(&self, repository: &Repository) -> Option<&Arc<str>> {
        let key = (repository.host.clone(), repository.name.clone());
        let of_repository = self.repositories.get(&key);
        of_repository.or_else(|| self.registries.get(&repository.host))
    }
}

#[cfg(test)]
mod tests {
    use meta::DesiredRecord;

    use super::*;
    use crate::images::desired::images::Look;

    const RECORD: DesiredRecord = DesiredRecord {
        is_inherited: false,
        retain: false,
        since_ms: 1,
        list: 0,
        completed_at_ms: None,
        error: None,
    };

    /// Returns finished images. The images of `b.test` show the failure of their source, and this node owns `own`.
    fn images(own: &str) -> DesiredImages {
        let mut images = DesiredImages::default();
        for name in ["a.test/app:1", "b.test/app:1", "b.test/other:1"] {
            let name = images.put(name.parse().unwrap(), RECORD);
            let look = Look {
                is_own: &*name == own,
                is_settled: true,
                shows_failure: name.starts_with("b."),
                ..Look::default()
            };
            images.note(&name, look);
        }
        images.next_round();
        assert!(!images.has_concerned());
        images
    }

    /// Returns the images that a change of the status inputs affects.
    fn concerned(change: impl FnOnce(&mut StatusInputs)) -> Vec<String> {
        let (mut images, before) = (images("a.test/app:1"), StatusInputs::default());
        let mut now = before.clone();
        change(&mut now);
        now.compare(&before, &mut images, |name| name == "b.test/app:1");
        images.next_round().iter().map(ToString::to_string).collect()
    }

    fn failure(name: Option<&str>, cause: &str, ago: u64) -> Failure {
        Failure {
            host: "b.test".parse().unwrap(),
            name: name.map(|name| name.parse().unwrap()),
            cause: cause.into(),
            kind: None,
            asked_for: None,
            ago: Duration::from_secs(ago),
        }
    }

    #[test]
    fn each_change_concerns_the_images_whose_status_depends_on_it() {
        let all = ["a.test/app:1", "b.test/app:1", "b.test/other:1"];
        assert!(concerned(|_| {}).is_empty());
        assert_eq!(concerned(|now| now.platforms = vec![platforms::own()]), all);
        assert_eq!(concerned(|now| now.copies_wanted = 3), all);
        assert_eq!(concerned(|now| now.is_store_down = true), all);
        assert_eq!(concerned(|now| now.recall_changes = Some(1)), all);
        let hosts = |now: &mut StatusInputs| now.configured_hosts = ["c.test".parse().unwrap()].into();
        assert_eq!(concerned(hosts), all);
        assert_eq!(concerned(|now| now.nodes = [(1, false)].into()), all[..2]);
        let registry = |now: &mut StatusInputs| now.failures = SourceFailures::new(vec![failure(None, "refused", 1)]);
        assert_eq!(concerned(registry), all[1..]);
        let repository =
            |now: &mut StatusInputs| now.failures = SourceFailures::new(vec![failure(Some("app"), "denied", 1)]);
        assert_eq!(concerned(repository), all[1..2]);
    }

    #[test]
    fn last_failure_of_a_registry_or_its_repository_counts() {
        let cause = |of_repository| {
            let failures = SourceFailures::new(vec![
                failure(None, "refused", 5),
                failure(Some("app"), "denied", of_repository),
            ]);
            failures.of(&"b.test/app".parse().unwrap()).unwrap().to_string()
        };
        assert_eq!([cause(1), cause(9)], ["denied", "refused"]);
    }
}
