//! Runs the simulation of one seed: steps, faults, invariants and the final checks.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use turmoil::Sim;

use crate::defect::Defect;
use crate::faults::{Fault, Faults};
use crate::invariants::{Invariants, Violation};
use crate::journal::Journal;
use crate::node::Host;
use crate::oracle::Oracle;
use crate::random::SharedRandom;

const NODES: u32 = 3;
/// Timeout for the nodes to agree after all faults are repaired.
const CONVERGENCE_MAX: Duration = Duration::from_secs(60);
const LATENCY_MIN: Duration = Duration::from_millis(1);
const LATENCY_MAX: Duration = Duration::from_millis(20);
/// Longer than any run; turmoil needs a limit.
const SIMULATION_MAX: Duration = Duration::from_secs(3600);

/// The options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// Duration of the faults, in simulated time.
    pub faults_for: Duration,
    /// A defect to inject.
    pub defect: Option<Defect>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            faults_for: Duration::from_secs(30),
            defect: None,
        }
    }
}

/// The result of a successful run.
#[derive(Debug)]
pub struct Report {
    /// All events in order. They are the same for the same seed and options.
    pub journal: Vec<String>,
    /// Number of acknowledged writes, by kind.
    pub acknowledged: BTreeMap<String, usize>,
    /// Number of committed entries.
    pub committed: u64,
    /// Duration in simulated time.
    pub elapsed: Duration,
}

/// A violated invariant and the events before it.
#[derive(Debug)]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// A description of the violation.
    pub violation: String,
    /// All events before the violation.
    pub journal: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}", self.seed, self.violation)
    }
}

impl std::error::Error for Failure {}

struct World<'a> {
    sim: Sim<'a>,
    hosts: Vec<Host>,
    invariants: Invariants,
    faults: Faults,
    journal: Journal,
    oracle: Oracle,
    leaders_noted: usize,
}

/// Runs the simulation of `seed` on this thread.
///
/// # Errors
/// [`Failure`]: the first violated invariant.
pub fn run(seed: u64, options: &Options) -> Result<Report, Failure> {
    raft::runtime::seed(seed);
    let mut world = World::new(seed, options);
    match world.simulate(options) {
        Ok(()) => Ok(world.report()),
        Err(violation) => Err(Failure {
            seed,
            violation,
            journal: world.journal.lines(),
        }),
    }
}

impl World<'_> {
    fn new(seed: u64, options: &Options) -> Self {
        let random = SharedRandom::new(seed);
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .simulation_duration(SIMULATION_MAX)
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(LATENCY_MAX)
            .enable_random_order()
            .build();
        let oracle = Oracle::default();
        let host = |ordinal| {
            let stores = (
                Defect::log_of(options.defect, ordinal),
                Defect::state_of(options.defect, ordinal),
            );
            Host::new(ordinal, NODES, stores, random.clone())
        };
        let hosts: Vec<Host> = (0..NODES).map(host).collect();
        for host in &hosts {
            let (host, oracle) = (host.clone(), oracle.clone());
            sim.host(host.name.clone(), move || host.clone().run(oracle.clone()));
        }
        let faults = Faults::new(&hosts, random);
        let (invariants, journal) = (Invariants::default(), Journal::default());
        World {
            sim,
            hosts,
            invariants,
            faults,
            journal,
            oracle,
            leaders_noted: 0,
        }
    }

    fn simulate(&mut self, options: &Options) -> Result<(), Violation> {
        self.until(CONVERGENCE_MAX, "the cluster to form", World::has_formed)?;
        self.note("formed".to_owned());
        let end = self.sim.elapsed() + options.faults_for;
        while self.sim.elapsed() < end {
            self.step()?;
            for fault in self.faults.due(self.sim.elapsed()) {
                self.inject(&fault);
            }
        }
        for fault in self.faults.heal() {
            self.inject(&fault);
        }
        self.note("healed".to_owned());
        self.until(CONVERGENCE_MAX, "the nodes to agree", World::agrees)?;
        self.note(format!("agreed on {} entries", self.invariants.committed()));
        self.check_acknowledged_writes()
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.sim.step().map_err(|error| format!("a host failed: {error}"))?;
        self.invariants.check(&self.hosts)?;
        let new: Vec<String> = self
            .invariants
            .leaders()
            .skip(self.leaders_noted)
            .map(|(term, name)| format!("{name} leads term {term}"))
            .collect();
        self.leaders_noted += new.len();
        new.into_iter().for_each(|event| self.note(event));
        Ok(())
    }

    fn until(&mut self, limit: Duration, what: &str, done: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let end = self.sim.elapsed() + limit;
        while !done(self) {
            if self.sim.elapsed() >= end {
                return Err(format!("timed out after {limit:?} waiting for {what}"));
            }
            self.step()?;
        }
        Ok(())
    }

    fn has_formed(&self) -> bool {
        self.hosts.iter().all(|host| {
            let status = host.handle().map(|handle| handle.status());
            status.is_some_and(|status| status.borrow().voters.len() == NODES as usize)
        })
    }

    /// Whether all nodes run and have applied all entries that are committed now.
    fn agrees(&self) -> bool {
        let target = self.invariants.committed();
        self.hosts
            .iter()
            .all(|host| host.handle().is_some_and(|handle| handle.state_hash().0 >= target))
    }

    fn check_acknowledged_writes(&self) -> Result<(), Violation> {
        for host in &self.hosts {
            let handle = host.handle().ok_or_else(|| format!("{} does not run", host.name))?;
            if let Some(missing) = self.oracle.missing_from(&handle.local()) {
                return Err(format!("{} has lost an acknowledged write: {missing:?}", host.name));
            }
        }
        Ok(())
    }

    fn inject(&mut self, fault: &Fault) {
        let name = |at: &usize| self.hosts[*at].name.clone();
        match fault {
            Fault::Crash(host) => {
                self.sim.crash(name(host));
                self.hosts[*host].lose_power();
            }
            Fault::Restart(host) => self.sim.bounce(name(host)),
            Fault::Partition(a, b) => self.sim.partition(name(a), name(b)),
            Fault::PartitionOneWay(a, b) => self.sim.partition_oneway(name(a), name(b)),
            Fault::Repair(a, b) => self.sim.repair(name(a), name(b)),
        }
        self.note(format!("{fault:?}"));
    }

    fn note(&self, event: String) {
        let acknowledged = self.oracle.acknowledged().len();
        let event = format!(
            "{event} (committed {}, acknowledged {acknowledged})",
            self.invariants.committed()
        );
        self.journal.note(self.sim.elapsed(), event);
    }

    fn report(&self) -> Report {
        Report {
            journal: self.journal.lines(),
            acknowledged: self.oracle.summary(),
            committed: self.invariants.committed(),
            elapsed: self.sim.elapsed(),
        }
    }
}
