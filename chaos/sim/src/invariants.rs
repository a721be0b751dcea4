//! The invariants that are checked after every step, one per file.

mod committed;
mod election;
mod fatal;
mod state;

use crate::node::Host;

/// A violated invariant.
pub(crate) type Violation = String;

/// All invariants, with their data of earlier steps.
#[derive(Default)]
pub(crate) struct Invariants {
    election: election::OneLeaderPerTerm,
    committed: committed::CommittedEntriesStay,
    state: state::SameStateAtSameIndex,
}

impl Invariants {
    pub(crate) fn check(&mut self, hosts: &[Host]) -> Result<(), Violation> {
        fatal::no_fatal_errors(hosts)?;
        for host in hosts {
            let Some(handle) = host.handle() else { continue };
            let status = handle.status();
            let status = status.borrow();
            if status.is_leader() {
                self.election.check(&host.name, status.term)?;
            }
            self.committed.check(host, &status, hosts)?;
            self.state.check(&host.name, &handle)?;
            if status.state_differs {
                return Err(format!(
                    "{} reports that its state differs from the other nodes'",
                    host.name
                ));
            }
        }
        Ok(())
    }

    /// Returns the index of the last committed entry. A leader applies and acknowledges an entry before its status reports
    /// the entry as committed, and may crash in between.
    pub(crate) fn committed(&self) -> u64 {
        self.committed.last().max(self.state.last_applied())
    }

    /// Returns all leaders so far, by term.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = (u64, &str)> {
        self.election.leaders()
    }
}
