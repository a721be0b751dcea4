//! Divides the long tests into shares of a few minutes, and chooses the one that CI runs for a commit.

use std::fmt;

use super::catalogue::Test;
use super::label::Group;
use super::need::Need;
use super::nextest::Blobs;

/// The time that CI has for long tests. A longer test is a share of its own, which only `make e2e` runs.
const SHARE_SECONDS: u32 = 240;
/// The time that a test without a time of its own adds to a share. Several such tests run at once.
const SHORT_TEST_SECONDS: u32 = 10;

/// The modules of the end-to-end tests that are not repeated with a store: their clusters have a store of their own or cannot
/// have one, or they start no cluster.
const NEVER_WITH_A_STORE: [&str; 4] = ["object_store::", "packages::", "releases::", "source::"];

/// The kind of the tests in a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Area {
    /// Clusters on one machine, the chaos suite and simulations.
    OneMachine,
    /// The end-to-end tests of all groups once more, with their blobs in a store.
    Store,
    Kubernetes,
}

/// The area that a change of a path concerns most. The first match counts.
const PATHS: [(&str, Area); 17] = [
    ("cache-node/src/object_store", Area::Store),
    ("proto/src/object_store", Area::Store),
    ("tests/e2e/tests/it/object_store", Area::Store),
    ("charts/", Area::Kubernetes),
    ("controller/", Area::Kubernetes),
    ("webhook/", Area::Kubernetes),
    ("tests/chart/", Area::Kubernetes),
    ("tests/kubernetes/", Area::Kubernetes),
    ("tools/cluster/", Area::Kubernetes),
    ("raft/", Area::OneMachine),
    ("crates/meta/", Area::OneMachine),
    ("cache-node/", Area::OneMachine),
    ("proxy/", Area::OneMachine),
    ("kuik/", Area::OneMachine),
    ("packaging/", Area::OneMachine),
    ("chaos/", Area::OneMachine),
    ("tests/e2e/", Area::OneMachine),
];

impl Area {
    const ALL: [Self; 3] = [Self::OneMachine, Self::Store, Self::Kubernetes];

    pub(super) fn blobs(self) -> Blobs {
        match self {
            Self::Store => Blobs::InAStore,
            Self::OneMachine | Self::Kubernetes => Blobs::AsConfigured,
        }
    }

    fn contains(self, test: &Test) -> bool {
        let is_long = test.label.group() == Group::Long;
        let is_on_kubernetes = matches!(test.program.as_str(), "kubernetes-e2e::it" | "chart-tests::it");
        let is_repeated = !NEVER_WITH_A_STORE.iter().any(|module| test.name.starts_with(module));
        match self {
            Self::OneMachine => is_long && !is_on_kubernetes,
            Self::Store => test.program.starts_with("e2e::") && is_repeated,
            Self::Kubernetes => is_long && is_on_kubernetes,
        }
    }

    fn of_path(path: &str) -> Option<Self> {
        let found = PATHS.iter().find(|(start, _)| path.starts_with(start));
        found.map(|(_, area)| *area)
    }
}

#[derive(Debug)]
pub(super) struct Share<'a> {
    pub(super) area: Area,
    pub(super) tests: Vec<&'a Test>,
    seconds: u32,
}

impl Share<'_> {
    pub(super) fn empty(area: Area) -> Self {
        Self {
            area,
            tests: Vec::new(),
            seconds: 0,
        }
    }

    /// Whether CI has time for this share. It has none to build the first release.
    fn fits_into_ci(&self, are_releases_built: bool) -> bool {
        self.seconds <= SHARE_SECONDS && (are_releases_built || !self.needs_release())
    }

    fn needs_release(&self) -> bool {
        self.tests.iter().any(|test| needs_release(test))
    }
}

fn needs_release(test: &Test) -> bool {
    test.label.needs.contains(&Need::Releases)
}

impl fmt::Display for Share<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let area = match self.area {
            Area::OneMachine => "on one machine",
            Area::Store => "with an object store",
            Area::Kubernetes => "on Kubernetes",
        };
        write!(f, "{area}, about {} min", self.seconds.div_ceil(60))
    }
}

/// Puts each test into the first share of its area that has time for it. Tests that need the first release have shares of
/// their own, so that they keep no other test out of CI.
pub(super) fn divide(tests: &[Test]) -> Vec<Share<'_>> {
    let mut shares: Vec<Share<'_>> = Vec::new();
    for area in Area::ALL {
        for test in tests.iter().filter(|test| area.contains(test)) {
            let seconds = test.label.seconds.unwrap_or(SHORT_TEST_SECONDS);
            let has_time = |share: &Share<'_>| {
                share.area == area
                    && share.needs_release() == needs_release(test)
                    && share.seconds + seconds <= SHARE_SECONDS
            };
            let index = shares.iter().position(has_time).unwrap_or(shares.len());
            if index == shares.len() {
                shares.push(Share::empty(area));
            }
            shares[index].tests.push(test);
            shares[index].seconds += seconds;
        }
    }
    shares
}

/// Returns the index of the share for a commit. The shares of the area with the most changed paths take turns; all
/// shares do if no path has an area.
pub(super) fn choose(
    shares: &[Share<'_>],
    changed: &[String],
    n_commits: usize,
    are_releases_built: bool,
) -> Option<usize> {
    let n_changed = |area: &Area| changed.iter().filter(|path| Area::of_path(path) == Some(*area)).count();
    let area = Area::ALL
        .into_iter()
        .filter(|area| n_changed(area) > 0)
        .max_by_key(n_changed);
    let takes_turns = |index: &usize| {
        let share = &shares[*index];
        share.fits_into_ci(are_releases_built) && area.is_none_or(|area| share.area == area)
    };
    let candidates: Vec<usize> = (0..shares.len()).filter(takes_turns).collect();
    candidates.get(n_commits.checked_rem(candidates.len())?).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::label::Label;
    use super::*;
    use crate::workspace::workspace_root;

    fn catalogue() -> Vec<Test> {
        let test = |(program, name, seconds): (&str, &str, Option<u32>)| Test {
            program: program.to_owned(),
            name: name.to_owned(),
            label: Label {
                seconds,
                needs: Vec::new(),
            },
        };
        let tests = [
            ("kubernetes-e2e::it", "full::a", Some(200)),
            ("kubernetes-e2e::it", "full::b", Some(200)),
            ("kubernetes-e2e::it", "full::c", Some(40)),
            ("kubernetes-e2e::it", "short::d", None),
            ("meta", "e", None),
            ("e2e::it", "object_store::f", Some(60)),
            ("e2e::it", "pull::g", None),
            ("e2e::it", "turnover::hour", Some(3600)),
        ];
        tests.map(test).to_vec()
    }

    fn names(share: &Share<'_>) -> String {
        let names: Vec<&str> = share.tests.iter().map(|test| test.name.as_str()).collect();
        names.join(" ")
    }

    #[test]
    fn long_tests_and_repetitions_with_a_store_fill_shares() {
        let tests = catalogue();
        let shares: Vec<_> = divide(&tests).iter().map(|share| (share.area, names(share))).collect();
        let expected = [
            (Area::OneMachine, "object_store::f"),
            (Area::OneMachine, "turnover::hour"),
            (Area::Store, "pull::g"),
            (Area::Store, "turnover::hour"),
            (Area::Kubernetes, "full::a full::c"),
            (Area::Kubernetes, "full::b"),
        ];
        assert_eq!(shares, expected.map(|(area, names)| (area, names.to_owned())));
    }

    #[test]
    fn shares_of_the_changed_area_take_turns() {
        let tests = catalogue();
        let shares = divide(&tests);
        let chosen = |changed: &[&str]| -> BTreeSet<usize> {
            let changed: Vec<String> = changed.iter().map(ToString::to_string).collect();
            (0..10)
                .filter_map(|commit| choose(&shares, &changed, commit, true))
                .collect()
        };
        assert_eq!(chosen(&["README.md"]), [0, 2, 4, 5].into());
        assert_eq!(chosen(&["cache-node/src/object_store_client.rs"]), [2].into());
        assert_eq!(chosen(&["charts/a", "webhook/b", "raft/c", "README.md"]), [4, 5].into());
    }

    #[test]
    fn share_that_needs_a_release_takes_its_turn_only_once_that_is_built() {
        let mut tests = catalogue();
        tests[1].label.needs.push(Need::Releases);
        let (shares, changed) = (divide(&tests), ["charts/a".to_owned()]);
        let chosen = |is_built| [0, 1].map(|commit| choose(&shares, &changed, commit, is_built).unwrap());
        assert_eq!((chosen(true), chosen(false)), ([4, 5], [4, 4]));
    }

    #[test]
    fn test_that_needs_a_release_is_not_packed_with_others() {
        let mut tests = catalogue();
        tests[0].label.needs.push(Need::Releases);
        let shares: Vec<String> = divide(&tests).iter().skip(4).map(names).collect();
        assert_eq!(shares, ["full::a", "full::b full::c"]);
    }

    #[test]
    fn paths_of_the_areas_exist() {
        for (path, _) in PATHS {
            let path = workspace_root().join(path);
            assert!(path.exists() || path.with_extension("rs").exists(), "{path:?}");
        }
    }
}
