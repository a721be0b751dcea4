//! The steps that stop and start installs.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::Instant;

use super::{Scenario, run_noted};
use crate::control::UNEVEN_ZONES;
use crate::operator::install::{Install, Start};
use crate::operator::journal::Journal;
use crate::operator::status::recovery_advice;
use crate::operator::step::{Change, Origin, Setup, Volumes};

/// Timeout of a start, which may remove nodes or include a recovery, on a busy machine.
const START_DEADLINE: Duration = Duration::from_secs(180);
/// The operator looks into a start that takes longer, and again after each such period.
const SLOW_START: Duration = Duration::from_secs(20);
const START_INTERVAL: Duration = Duration::from_millis(200);

impl Scenario<'_> {
    pub(super) fn start_first(&mut self) -> Result<()> {
        if let Some(output) = start(&mut self.first, &self.journal, self.setup)? {
            bail!("kuik up has ended: {output}");
        }
        self.settle()
    }

    /// Restarts with another setting, or with the old one if `kuik up` refuses it.
    pub(super) fn restart(&mut self, change: Change) -> Result<()> {
        let wanted = self.setup.with(change);
        if wanted.has_expiry {
            self.model.expired();
        }
        self.first.stop()?;
        let Some(output) = start(&mut self.first, &self.journal, wanted)? else {
            self.setup = wanted;
            return self.settle();
        };
        self.journal.note(&format!("kuik up refuses: {output}"))?;
        self.report.n_refused += 1;
        self.first.stop()?;
        self.start_first()
    }

    pub(super) fn take_snapshot(&mut self) -> Result<()> {
        self.first.stop()?;
        self.first.take_snapshot(&self.snapshot())?;
        self.n_snapshot_nodes = self.setup.n_nodes;
        self.model.snapshot_taken();
        self.start_first()
    }

    pub(super) fn replace(&mut self, volumes: Volumes) -> Result<()> {
        match volumes {
            Volumes::AllEmpty => {}
            Volumes::AllFromSnapshot => self.setup.n_nodes = self.n_snapshot_nodes,
            Volumes::OnlyRemoved => self.setup.n_nodes = 3,
            _ if self.setup.n_nodes == 3 => {}
            _ => {
                return self
                    .journal
                    .note("left out, because the cluster does not have three nodes");
            }
        }
        self.first.stop()?;
        self.first.replace(volumes, &self.snapshot())?;
        self.model.replaced(volumes);
        self.without_source(Self::start_first)
    }

    pub(super) fn start_second(&mut self, origin: Origin) -> Result<()> {
        let (volumes, n_nodes) = match origin {
            Origin::Empty => (Volumes::AllEmpty, self.setup.n_nodes),
            Origin::Snapshot => (Volumes::AllFromSnapshot, self.n_snapshot_nodes),
        };
        self.second.replace(volumes, &self.snapshot())?;
        match start(&mut self.second, &self.journal, Setup { n_nodes, ..self.setup })? {
            Some(output) => bail!("the second kuik up has ended: {output}"),
            None => Ok(()),
        }
    }

    pub(super) fn switch_to_second(&mut self) -> Result<()> {
        self.first.stop()?;
        std::mem::swap(&mut self.first, &mut self.second);
        self.model.replaced(Volumes::AllEmpty);
        Ok(())
    }

    fn snapshot(&self) -> PathBuf {
        self.directory.join("snapshot")
    }
}

/// Starts an install and waits until pulls work. Returns the output of `kuik up` if it ends instead.
fn start(install: &mut Install<'_>, journal: &Journal, setup: Setup) -> Result<Option<String>> {
    journal.note(&format!("{} starts with {setup:?}", install.host.name))?;
    install.start(setup)?;
    let began = Instant::now();
    let mut looked_at = began;
    while began.elapsed() < START_DEADLINE {
        match install.progress()? {
            Start::Ready if usize::from(setup.n_nodes) == UNEVEN_ZONES.len() => {
                return install.set_uneven_zones().map(|()| None);
            }
            Start::Ready => return Ok(None),
            Start::Ended(output) => return Ok(Some(output)),
            Start::UnderWay if looked_at.elapsed() < SLOW_START => sleep(START_INTERVAL),
            Start::UnderWay => {
                recover(install, journal)?;
                looked_at = Instant::now();
            }
        }
    }
    run_noted(install, journal, &["status"])?;
    bail!("kuik up is not ready after {START_DEADLINE:?} with {setup:?}")
}

/// Recovers a cluster without a quorum in the way that `kuik recover` recommends.
pub(super) fn recover(install: &Install<'_>, journal: &Journal) -> Result<()> {
    if install.status()?.is_some_and(|status| status.quorum) {
        return Ok(());
    }
    let answer = run_noted(install, journal, &["recover"])?;
    if let Some(command) = recovery_advice(&answer.text) {
        run_noted(install, journal, &command)?;
    }
    Ok(())
}
