//! The lease of an object store, and what a cluster does about the lease that it finds. Pure.

use meta::StoreClaim;
use serde::{Deserialize, Serialize};

/// A new owner keeps the objects of earlier owners for a week of uptime: those clusters may only be switched off.
const INHERITED_FOR_S: u64 = 7 * 24 * 3600;

/// The content of the lease, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    /// The id of the cluster, as `kuik status` shows it.
    pub(super) cluster: String,
    pub(super) epoch: u64,
    /// Differs with each write.
    pub(super) heartbeat: u64,
    /// The cluster counts as ended if the lease stays unchanged for this long.
    pub(super) timeout_seconds: u64,
    /// The cluster's uptime after which it deletes objects of other epochs.
    pub(super) inherited_until_seconds: u64,
    /// The epoch whose state was saved last.
    pub(super) saved_epoch: Option<u64>,
}

/// The cluster of this node.
#[derive(Clone, Debug)]
pub(super) struct Claimant {
    pub(super) cluster: String,
    pub(super) epoch: u64,
    pub(super) uptime_s: u64,
    pub(super) claim: StoreClaim,
}

/// Whether the cluster in the lease still runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    Unknown,
    /// The lease has changed within its timeout.
    Alive,
    /// The lease has stayed unchanged for its timeout, while the object store responded.
    Ended,
}

/// The next step of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// This cluster holds the lease. The leader renews it.
    Keep,
    /// The leader takes the lease for this cluster.
    Take,
    /// It is not known yet whether the owner has ended.
    Watch,
    /// Another cluster keeps the lease, unless an administrator decides otherwise.
    Yield,
    /// The lease that this cluster wrote is missing.
    Miss,
}

impl Claimant {
    pub(super) fn is(&self, owner: &Owner) -> bool {
        self.cluster == owner.cluster && self.epoch == owner.epoch
    }

    pub(super) fn next_step(&self, owner: Option<&Owner>, liveness: Liveness) -> Step {
        let Some(owner) = owner else {
            return match self.claim {
                StoreClaim::Held => Step::Miss,
                StoreClaim::Founded | StoreClaim::Wanted | StoreClaim::TakeOver => Step::Take,
            };
        };
        let may_follow = self.claim == StoreClaim::Founded || owner.cluster == self.cluster;
        match liveness {
            _ if self.is(owner) => Step::Keep,
            _ if self.claim == StoreClaim::TakeOver => Step::Take,
            Liveness::Unknown if may_follow => Step::Watch,
            Liveness::Ended if may_follow => Step::Take,
            _ => Step::Yield,
        }
    }

    /// Returns the lease with which this cluster renews or replaces the lease `before`.
    pub(super) fn file(&self, before: Option<&Owner>, timeout_seconds: u64, heartbeat: u64) -> Owner {
        let own = before.filter(|before| self.is(before));
        Owner {
            cluster: self.cluster.clone(),
            epoch: self.epoch,
            heartbeat,
            timeout_seconds,
            inherited_until_seconds: own.map_or(self.uptime_s + INHERITED_FOR_S, |own| own.inherited_until_seconds),
            saved_epoch: before.and_then(|before| before.saved_epoch),
        }
    }
}

#[cfg(test)]
mod tests {
    use meta::StoreClaim::{Founded, Held, TakeOver, Wanted};

    use super::Liveness::{Alive, Ended, Unknown};
    use super::*;

    fn claimant(claim: StoreClaim) -> Claimant {
        Claimant {
            cluster: "ours".to_owned(),
            epoch: 5,
            uptime_s: 60,
            claim,
        }
    }

    fn owner(cluster: &str, epoch: u64) -> Owner {
        let file = r#"{"cluster":"","epoch":0,"heartbeat":1,"timeout_seconds":120,"inherited_until_seconds":9,"saved_epoch":3}"#;
        Owner {
            cluster: cluster.to_owned(),
            epoch,
            ..serde_json::from_str(file).unwrap()
        }
    }

    #[test]
    fn only_an_administrator_replaces_an_owner_that_runs() {
        for other in [owner("other", 3), owner("ours", 3), owner("ours", 7)] {
            let step = |claim| claimant(claim).next_step(Some(&other), Alive);
            assert_eq!([Founded, Wanted, Held].map(step), [Step::Yield; 3]);
            assert_eq!(step(TakeOver), Step::Take);
        }
    }

    #[test]
    fn only_a_new_cluster_follows_another_one_that_has_ended() {
        let step = |claim, liveness| claimant(claim).next_step(Some(&owner("other", 3)), liveness);
        assert_eq!(
            (step(Founded, Unknown), step(Founded, Ended)),
            (Step::Watch, Step::Take)
        );
        assert_eq!((step(Wanted, Ended), step(Held, Ended)), (Step::Yield, Step::Yield));
    }

    #[test]
    fn epoch_follows_any_other_one_of_its_cluster_that_has_ended() {
        let step = |epoch, liveness| claimant(Held).next_step(Some(&owner("ours", epoch)), liveness);
        assert_eq!([step(3, Unknown), step(3, Ended)], [Step::Watch, Step::Take]);
        assert_eq!([step(5, Unknown), step(7, Ended)], [Step::Keep, Step::Take]);
    }

    #[test]
    fn store_without_the_file_is_the_wrong_one_once_it_was_written() {
        let steps = [Founded, Wanted, TakeOver, Held].map(|claim| claimant(claim).next_step(None, Unknown));
        assert_eq!(steps, [Step::Take, Step::Take, Step::Take, Step::Miss]);
    }

    #[test]
    fn new_owner_keeps_the_saved_state_and_waits_a_week() {
        let file = |before| claimant(Held).file(Some(&before), 120, 2);
        let (taken, renewed) = (file(owner("other", 3)), file(owner("ours", 5)));
        assert_eq!((taken.saved_epoch, taken.inherited_until_seconds), (Some(3), 604_860));
        assert_eq!(renewed.inherited_until_seconds, 9);
    }
}
