//! The steps that pull, and judge the results.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use tokio::time::Instant;

use super::{Scenario, run_noted};
use crate::operator::client::{self, Failure, SourceIs};
use crate::operator::item::{Image, Item, Part, list};
use crate::operator::report::Rule;

/// Time in which a pull must succeed. It covers an election, and the pause of a node after the source was down.
const WAIT_MAX: Duration = Duration::from_secs(40);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Most elections after which a pull is repeated. On a machine that is not overloaded, there is none.
const N_ELECTIONS_MAX: usize = 3;
/// One advice may lead to another: a store is only found to have another owner once the blobs move there.
const N_ADVICES_MAX: usize = 2;
/// Interval of the pulls during an outage: a small part of the short expiry.
const BUSY_INTERVAL: Duration = Duration::from_secs(5);
/// Tags whose claims are checked: the oldest ones of each shape, whose copies are evicted first.
const N_CLAIMS_PER_SHAPE: usize = 2;

type Failures = BTreeMap<Item, Failure>;

impl Scenario<'_> {
    /// Pulls items while the source is up. From then on, the cache owes them.
    pub(super) fn pull(&mut self, items: &[Item]) -> Result<()> {
        let failures = self.pull_with_leader(items)?;
        for item in items {
            if failures.contains_key(item) {
                self.model.asked_for(item.image, self.room)
            } else {
                self.model.pulled(*item, self.room)
            }
        }
        self.report_failures(failures)
    }

    /// Pulls items, and once more after each election meanwhile: without a leader, a pull is served but not recorded.
    fn pull_with_leader(&mut self, items: &[Item]) -> Result<Failures> {
        let (mut term, mut n_elections) = (self.term()?, 0);
        loop {
            let failures = self.pull_patiently(items, SourceIs::Up)?;
            self.settle()?;
            let before = std::mem::replace(&mut term, self.term()?);
            if (term.is_some() && term == before) || !failures.is_empty() || n_elections == N_ELECTIONS_MAX {
                return Ok(failures);
            }
            n_elections += 1;
        }
    }

    /// Returns the term of the leader, or `None` if there is no quorum.
    fn term(&mut self) -> Result<Option<u64>> {
        Ok(self
            .observe()?
            .filter(|status| status.quorum)
            .and_then(|status| status.term))
    }

    pub(super) fn warm(&mut self, image: Image) -> Result<()> {
        let item = image.item(Part::Tag);
        self.source.target(item);
        let is_cached = self.operate(&["warm", "--timeout=60s", &image.reference()])?;
        self.settle()?;
        if is_cached {
            self.model.pulled(item, self.room)
        } else {
            self.model.asked_for(image, self.room)
        }
        Ok(())
    }

    /// Gives the second install something of its own to record. The model does not describe that install.
    pub(super) fn pull_at_second(&mut self, item: Item) -> Result<()> {
        match client::pull(&self.second, &self.source.target(item), SourceIs::Up)? {
            Some(failure) => self.journal.note(&failure.detail),
            None => Ok(()),
        }
    }

    /// Pulls all that the cache owes. If something is missing, the operator follows the advice, and waits again.
    pub(super) fn audit(&mut self) -> Result<()> {
        self.settle()?;
        let owed = self.model.owed();
        self.journal.note(&format!("the cache owes {}", list(&owed)))?;
        self.report.n_audited += owed.len();
        self.without_source(|scenario| {
            let mut failures = scenario.pull_patiently(&owed, SourceIs::Down)?;
            for _ in 0..N_ADVICES_MAX {
                if failures.is_empty() || !scenario.may_improve()? {
                    break;
                }
                let repeated = take_repeatable(&mut failures);
                failures.extend(scenario.pull_patiently(&repeated, SourceIs::Down)?);
            }
            scenario.model.audited();
            scenario.report_failures(failures)
        })
    }

    /// Follows the advice, and returns whether there was any, or the cluster is still busy.
    fn may_improve(&mut self) -> Result<bool> {
        let is_calm = self
            .observe()?
            .is_some_and(|status| status.is_idle() && !status.has_store_problem());
        Ok(self.follow_advice()? || !is_calm)
    }

    /// Stops the source, and keeps pulling one item if the cache owes it.
    pub(super) fn outage(&mut self, lasts: Duration, busy: Item) -> Result<()> {
        let began = Instant::now();
        self.without_source(|scenario| {
            while began.elapsed() < lasts {
                if scenario.model.owed().contains(&busy) {
                    let failures = scenario.pull_patiently(&[busy], SourceIs::Down)?;
                    scenario.report_failures(failures)?;
                }
                sleep(BUSY_INTERVAL);
            }
            Ok(())
        })?;
        if self.setup.has_expiry {
            // The next step may take longer than the expiry, so the busy item is no longer safe either.
            self.model.expired();
        }
        Ok(())
    }

    /// Asks `kuik warm` about some tags while the source is down, and pulls those that it calls cached.
    pub(super) fn check_claims(&mut self) -> Result<()> {
        let mut tags: Vec<Item> = self.model.owed();
        tags.retain(|item| item.part == Part::Tag);
        tags.sort();
        let shapes = tags.chunk_by(|a, b| a.image.shape == b.image.shape);
        let asked = shapes.flat_map(|tags| tags.iter().take(N_CLAIMS_PER_SHAPE));
        self.without_source(|scenario| {
            let mut claimed = Vec::new();
            for item in asked {
                let warm = ["warm", "--timeout=10s", &item.image.reference()];
                claimed.extend(
                    run_noted(&scenario.first, &scenario.journal, &warm)?
                        .is_success
                        .then_some(*item),
                );
            }
            let failures = scenario.pull_patiently(&claimed, SourceIs::Down)?;
            match failures.values().next() {
                Some(first) => scenario.violated(Rule::FalseClaim, failures.keys().copied().collect(), &first.detail),
                None => Ok(()),
            }
        })
    }

    pub(super) fn without_source(&mut self, action: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.source.stop();
        action(self)?;
        self.source.resume()
    }

    /// Pulls items, and repeats failed pulls for a while.
    fn pull_patiently(&mut self, items: &[Item], source: SourceIs) -> Result<Failures> {
        let mut failures = self.pull_once(items, source)?;
        let began = Instant::now();
        while began.elapsed() < WAIT_MAX {
            let repeated = take_repeatable(&mut failures);
            if repeated.is_empty() {
                break;
            }
            sleep(RETRY_INTERVAL);
            failures.extend(self.pull_once(&repeated, source)?);
        }
        Ok(failures)
    }

    fn pull_once(&mut self, items: &[Item], source: SourceIs) -> Result<Failures> {
        let mut failures = Failures::new();
        for item in items {
            let failure = client::pull(&self.first, &self.source.target(*item), source)?;
            failures.extend(failure.map(|failure| (*item, failure)));
        }
        Ok(failures)
    }

    /// Reports one violation for each rule that was broken.
    fn report_failures(&mut self, failures: Failures) -> Result<()> {
        let mut by_rule: BTreeMap<Rule, (String, Vec<Item>)> = BTreeMap::new();
        for (item, Failure { rule, detail }) in failures {
            self.model.forget(item);
            by_rule.entry(rule).or_insert((detail, Vec::new())).1.push(item);
        }
        let mut violations = by_rule.into_iter();
        violations.try_for_each(|(rule, (detail, items))| self.violated(rule, items, &detail))
    }
}

/// Takes the items whose pulls get another try. Wrong bytes count at once.
fn take_repeatable(failures: &mut Failures) -> Vec<Item> {
    let taken = failures.extract_if(.., |_, failure| failure.rule != Rule::WrongBytes);
    taken.map(|(item, _)| item).collect()
}
