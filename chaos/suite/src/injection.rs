//! Injects one fault, ends it, and proves that it happened.

mod corruption;
mod delay;
mod disk;
mod load;
mod network;
mod ranges;
mod replacement;
mod system_calls;

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::rollout::PeerFault;
use e2e::wait;
use fastrand::Rng;
use testkit::FaultHandle;
use tokio::time::Instant;

use crate::acknowledged::AcknowledgedImages;
use crate::clients::ClientContext;
use crate::control;
use crate::fault::{Fault, Kind};
use crate::network::PacketFilter;
use crate::processes::Processes;
use crate::site::Site;
use crate::source::Published;
use crate::workers::Rollouts;

pub(crate) use corruption::delete_replicas;
use corruption::{FlippedBlobs, FlippedDatabase};
use delay::Delay;
use disk::PowerCut;
use load::Starvation;
use system_calls::Tampering;

/// Timeout for the proof of a fault, such as the first dropped packet.
const PROOF_DEADLINE: Duration = Duration::from_secs(15);

/// Timeout for a node to join with an empty disk.
const JOIN_DEADLINE: Duration = Duration::from_secs(30);

/// Timeout for the remaining nodes to forget those that left.
const REMOVAL_DEADLINE: Duration = Duration::from_secs(30);

/// Timeout for the others to continue a cluster that has lost the disks of a majority. They wait for five minutes first.
const CONTINUATION_DEADLINE: Duration = Duration::from_secs(480);

/// How the run knows that a fault really happened.
pub(crate) type Evidence = String;

/// A fault in progress.
pub(crate) struct Injection<'site> {
    pub(crate) fault: Fault,
    state: State<'site>,
}

/// The facts that the end of a fault needs.
enum State<'site> {
    /// The process ids of the killed nodes.
    Killed(Vec<u32>),
    Paused,
    Starved(Starvation),
    Blocked(PacketFilter<'site>),
    WithoutPower(Vec<PowerCut>),
    FullDisk(Evidence),
    HungDisk,
    Delayed(Delay<'site>),
    Dripping,
    Tampered(Tampering),
    FlippedBlobs(FlippedBlobs),
    FlippedDatabase(FlippedDatabase),
    SourceStopped,
    SourceLies(FaultHandle),
    StoreLies,
    /// The proof, and the number of the next change of size.
    Removed(Evidence, u64),
    /// The fault is over already.
    Over(Evidence),
}

/// The parts of a run that faults change.
pub(crate) struct Targets<'run, 'site> {
    pub(crate) site: &'site Site,
    pub(crate) processes: &'run mut Processes<'site>,
    pub(crate) acknowledged: &'run AcknowledgedImages,
    pub(crate) clients: ClientContext<'run>,
    /// An image that was cached just before this round.
    pub(crate) newest: &'run Published,
    /// Chooses files and bits.
    pub(crate) random: Rng,
    /// `None` in a round without a fault of a peer.
    pub(crate) rollouts: Option<Rollouts<'run>>,
}

impl Targets<'_, '_> {
    fn roll_out(&self, fault: PeerFault) -> Result<Evidence> {
        self.rollouts.as_ref().context("no rollout was prepared")?.run(fault)
    }
}

impl<'site> Injection<'site> {
    /// Injects a fault. `number` must be unique.
    pub(crate) fn begin(fault: &Fault, number: usize, targets: &mut Targets<'_, 'site>) -> Result<Self> {
        let site = targets.site;
        let state = match fault.kind {
            Kind::Kill | Kind::KillMajority | Kind::KillAll => {
                let killed = fault.nodes.iter().map(|node| targets.processes.kill(*node));
                State::Killed(killed.collect::<Result<_>>()?)
            }
            Kind::Pause => {
                targets.processes.node(fault.nodes[0])?.pause()?;
                State::Paused
            }
            Kind::Isolate | Kind::Separate | Kind::OneWay | Kind::PacketLoss | Kind::SourceUnreachable => {
                State::Blocked(PacketFilter::raise(number, network::blocked_by(fault, site))?)
            }
            Kind::Delay => State::Delayed(Delay::begin(&site.nodes[fault.nodes[0]].host)?),
            Kind::Drip => delay::begin_drip(&site.nodes[fault.nodes[0]].host).map(|()| State::Dripping)?,
            Kind::IoErrors | Kind::SlowFsync => {
                let pid = targets.processes.node(fault.nodes[0])?.pid();
                State::Tampered(Tampering::begin(fault.kind, pid, &site.directory)?)
            }
            Kind::FlippedBlobs => State::FlippedBlobs(FlippedBlobs::begin(fault.nodes[0], targets)?),
            Kind::FlippedDatabase => State::FlippedDatabase(FlippedDatabase::begin(fault.nodes[0], targets)?),
            Kind::FlippedSnapshots => {
                let flipped = corruption::flip_snapshots(fault.nodes[0], targets)?;
                let joined = replacement::wipe_disks(&fault.nodes, JOIN_DEADLINE, targets)?;
                State::Over(format!("{flipped}; {joined}"))
            }
            Kind::PowerCut | Kind::PowerCutAll => {
                let cuts = disk::cut_power(site, &fault.nodes)?;
                for node in &fault.nodes {
                    targets.processes.kill(*node)?;
                }
                State::WithoutPower(cuts)
            }
            Kind::FullDisk => State::FullDisk(disk::fill(&site.nodes[fault.nodes[0]])?),
            Kind::HungDisk => {
                site.nodes[fault.nodes[0]].disk().freeze(true)?;
                State::HungDisk
            }
            Kind::WipedDisk => State::Over(replacement::wipe_disks(&fault.nodes, JOIN_DEADLINE, targets)?),
            Kind::WipedMajority => State::Over(replacement::wipe_disks(&fault.nodes, CONTINUATION_DEADLINE, targets)?),
            Kind::ReplaceAll => State::Over(replacement::replace_all(targets)?),
            Kind::RollingRestart => State::Over(restart_all(targets.processes, site.nodes.len())?),
            Kind::Resize => {
                let change = number as u64 * 2;
                State::Removed(remove(&fault.nodes, change + 1, targets)?, change + 2)
            }
            Kind::SourceStopped => {
                site.source.take_mirror_requests();
                site.source.stop();
                State::SourceStopped
            }
            Kind::SourceLies => {
                let lies = site.source.begin_lying();
                targets.clients.pull_now(&site.source.publish_for_one_pull())?;
                State::SourceLies(lies)
            }
            Kind::StoreLies => corruption::read_from_lying_store(targets).map(|()| State::StoreLies)?,
            Kind::Starved => State::Starved(Starvation::begin(targets.processes.node(fault.nodes[0])?.pid())?),
            Kind::Storm => State::Over(load::storm(targets)?),
            Kind::SourceLimits => State::Over(load::storm_at_a_limit(targets)?),
            Kind::BrokenRanges => State::Over(ranges::break_some(targets)?),
            Kind::PeerDies => State::Over(targets.roll_out(PeerFault::Dies)?),
            Kind::PeerHangs => State::Over(targets.roll_out(PeerFault::Hangs)?),
            Kind::PeerLies => State::Over(targets.roll_out(PeerFault::Lies)?),
        };
        let fault = fault.clone();
        Ok(Self { fault, state })
    }

    /// Ends the fault and returns the proof that it happened.
    pub(crate) fn end(self, targets: &mut Targets<'_, 'site>) -> Result<Evidence> {
        let site = targets.site;
        let nodes = &self.fault.nodes;
        match self.state {
            State::Killed(pids) => {
                let evidence = nodes.iter().zip(pids).map(|(node, old)| {
                    targets.processes.start_node(*node)?;
                    let new = targets.processes.node(*node)?.pid();
                    ensure!(new != old, "process {old} of node {node} still runs");
                    Ok(format!("process {old} killed, {new} started"))
                });
                Ok(evidence.collect::<Result<Vec<_>>>()?.join("; "))
            }
            State::Paused => {
                let process = targets.processes.node(nodes[0])?;
                ensure!(process.is_paused()?, "node {} was not paused", nodes[0]);
                process.resume()?;
                Ok(format!("process {} was stopped until now", process.pid()))
            }
            State::Blocked(barrier) => {
                let dropped = wait::until(PROOF_DEADLINE, "a dropped packet", || {
                    Ok(Some(barrier.n_dropped()?).filter(|n_dropped| *n_dropped > 0))
                });
                barrier.lift()?;
                Ok(format!("{} packets dropped", dropped?))
            }
            State::WithoutPower(cuts) => {
                let evidence = disk::return_power(site, cuts)?;
                nodes.iter().try_for_each(|node| targets.processes.start_node(*node))?;
                Ok(evidence)
            }
            State::FullDisk(evidence) => disk::empty(&site.nodes[nodes[0]]).map(|()| evidence),
            State::HungDisk => {
                let disk = site.nodes[nodes[0]].disk();
                // A frozen file system refuses to be frozen again.
                let was_frozen = disk.freeze(true).is_err();
                disk.freeze(false)?;
                ensure!(was_frozen, "the disk of node {} did not hang", nodes[0]);
                Ok("the disk was frozen until now".to_owned())
            }
            State::Starved(starvation) => starvation.end(),
            State::Delayed(delay) => delay.end(),
            State::Dripping => delay::end_drip(&site.nodes[nodes[0]].host, &site.proxy),
            State::Tampered(tampering) => tampering.end(),
            State::FlippedBlobs(flipped) => flipped.end(targets),
            State::FlippedDatabase(flipped) => flipped.end(targets),
            State::SourceLies(lies) => {
                lies.lift();
                wrong_responses(lies.hits() as u64)
            }
            State::StoreLies => wrong_responses(site.store.as_ref().map_or(0, |store| store.set_lying(false))),
            State::SourceStopped => {
                let refused = site
                    .proxy
                    .enter(|| TcpStream::connect(site.source.address()).is_err())?;
                site.source.resume()?;
                ensure!(refused, "the source registry was not stopped");
                let n_requests = site.source.take_mirror_requests();
                Ok(format!(
                    "connections were refused, and the mirror got {n_requests} requests"
                ))
            }
            State::Removed(evidence, change) => {
                control::set_size(&site.nodes[0].host, &site.controller, site.nodes.len(), change)?;
                nodes.iter().try_for_each(|node| targets.processes.start_node(*node))?;
                Ok(evidence)
            }
            State::Over(evidence) => Ok(evidence),
        }
    }
}

fn wrong_responses(n_responses: u64) -> Result<Evidence> {
    ensure!(n_responses > 0, "no response had a wrong byte");
    Ok(format!("{n_responses} responses had a wrong byte"))
}

/// Reduces the size of the cluster, stops the surplus nodes, and waits until the others no longer count them.
fn remove(nodes: &[usize], change: u64, targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    let site = targets.site;
    let n_left = site.nodes.len() - nodes.len();
    let began = Instant::now();
    control::set_size(&site.nodes[0].host, &site.controller, n_left, change)?;
    targets.processes.remove(nodes)?;
    let stopped = began.elapsed();
    wait::until(REMOVAL_DEADLINE, "the removed nodes to be forgotten", || {
        let status = site.nodes[0].status()?;
        let n_members = status.voters.len() + status.learners.len();
        ensure!(n_members == n_left, "{n_members} nodes are members");
        Ok(Some(()))
    })?;
    Ok(format!(
        "they left in {:.1} s, {n_left} remained",
        stopped.as_secs_f64()
    ))
}

fn restart_all(processes: &mut Processes<'_>, n_nodes: usize) -> Result<Evidence> {
    processes.change_version();
    let mut evidence = Vec::new();
    // From the last to the first, as a StatefulSet does.
    for node in (0..n_nodes).rev() {
        let old = processes.node(node)?.pid();
        processes.restart_node(node)?;
        let new = processes.node(node)?.pid();
        ensure!(new != old, "process {old} of node {node} still runs");
        evidence.push(format!("process {old} replaced by {new}"));
    }
    processes.replace_proxy()?;
    evidence.push(format!("programs of {}", processes.programs().display()));
    Ok(evidence.join("; "))
}
