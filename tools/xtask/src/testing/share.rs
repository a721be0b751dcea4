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

/// The end-to-end tests whose result a store cannot change, so that they are not repeated with one.
const NEVER_WITH_A_STORE: [&str; 15] = [
    // Their clusters have a store of their own, or cannot have one.
    "docker::office::",
    "object_store::",
    "packages::",
    "platforms::",
    "releases::",
    // They start no cluster.
    "relay::",
    "source::",
    // They test how something is shown.
    "page::",
    "samples::",
    "terminal::",
    // They test requests that never reach a store.
    "faults::bad_input::",
    "like_direct::lookups::",
    "mirrors::",
    // They test the proxies.
    "rollouts::mirror::",
    "rollouts::peers::",
];

/// The kind of the tests in a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Area {
    /// Clusters on one machine, the chaos suite and simulations.
    OneMachine,
    /// The end-to-end tests of all groups once more, with their blobs in a store.
    Store,
    Kubernetes,
}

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

    /// Whether CI has time for this share. It builds one release for the upgrade on Kubernetes, but not all releases.
    fn fits_into_ci(&self, are_releases_built: bool) -> bool {
        self.seconds <= SHARE_SECONDS && (are_releases_built || !self.needs_release() || self.area == Area::Kubernetes)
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

/// Puts each test into the first share of its area that has time for it. Tests that need an earlier release have shares of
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

/// Returns the index of the share for a commit. The shares take turns.
pub(super) fn choose(shares: &[Share<'_>], n_commits: usize, are_releases_built: bool) -> Option<usize> {
    let takes_turns = |index: &usize| shares[*index].fits_into_ci(are_releases_built);
    let candidates: Vec<usize> = (0..shares.len()).filter(takes_turns).collect();
    candidates.get(n_commits.checked_rem(candidates.len())?).copied()
}

#[cfg(test)]
mod tests {

    use super::super::label::Label;
    use super::*;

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
    fn shares_that_fit_into_ci_take_turns() {
        let tests = catalogue();
        let shares = divide(&tests);
        let chosen = [0, 1, 2, 3, 4].map(|commit| choose(&shares, commit, true).unwrap());
        assert_eq!(chosen, [0, 2, 4, 5, 0]);
    }

    #[test]
    fn only_the_upgrade_on_kubernetes_takes_its_turn_before_the_releases_are_built() {
        let mut tests = catalogue();
        tests[1].label.needs.push(Need::Releases);
        tests[5].label.needs.push(Need::Releases);
        let shares = divide(&tests);
        assert_eq!(
            [0, 1, 2].map(|commit| choose(&shares, commit, false).unwrap()),
            [2, 4, 5]
        );
        assert_eq!(choose(&shares, 0, true), Some(0));
    }

    #[test]
    fn test_that_needs_a_release_is_not_packed_with_others() {
        let mut tests = catalogue();
        tests[0].label.needs.push(Need::Releases);
        let shares: Vec<String> = divide(&tests).iter().skip(4).map(names).collect();
        assert_eq!(shares, ["full::a", "full::b full::c"]);
    }
}
