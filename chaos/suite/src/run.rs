//! One run: starts a cluster, injects faults while clients pull, heals it, and reads back everything that it acknowledged.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{FIRST_RELEASE, current_programs, isolation, released, wait};
use fastrand::Rng;

use crate::acknowledged::AcknowledgedImages;
use crate::checks::{self, Promise};
use crate::clients::{ClientContext, N_CLIENTS};
use crate::configuration::GRPC_PORT;
use crate::control::{self, UNEVEN_ZONES};
use crate::fault::{Fault, Kind, Scope};
use crate::held_tags;
use crate::history::{FailedStep, InjectedFault, Recorder};
use crate::injection::{self, Injection, Targets};
use crate::last_write::LastWrite;
use crate::moving_tag;
use crate::observer::{CONVERGENCE_DEADLINE, Observer};
use crate::options::Options;
use crate::outlooks;
use crate::plan::{Plan, PlanOptions, Round};
use crate::private_image::PrivateImage;
use crate::prober::Prober;
use crate::processes::Processes;
use crate::recalled_images::{self, RecalledImages};
use crate::report::{Report, Summary};
use crate::site::Site;
use crate::source::Published;
use crate::turnover::Turnover;
use crate::workers::Workers;

/// How often processes that ended by themselves are restarted during a fault.
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout for the first commit after all nodes are ready and know a leader, on a busy machine.
const COMMIT_DEADLINE: Duration = Duration::from_secs(30);

/// A proxy asks for the list of nodes every five seconds. Until then, it cannot fall back to a node that was just added.
const NODES_DISCOVERED_WITHIN: Duration = Duration::from_secs(6);

/// Checks that the programs exist, and builds those of the first release if they are needed, which takes the network.
///
/// # Errors
/// If programs are missing or do not build.
pub fn prepare(upgrade: bool) -> Result<()> {
    programs(upgrade).map(|_| ())
}

/// Returns the directories of the programs: the current ones, and those of the first release for upgrades.
fn programs(upgrade: bool) -> Result<Vec<PathBuf>> {
    let mut programs = vec![current_programs()?];
    if upgrade {
        programs.push(released(FIRST_RELEASE)?);
    }
    Ok(programs)
}

/// Runs the suite in the namespaces of this process.
///
/// # Errors
/// If the cluster cannot be started. Everything later is in the report.
pub fn run(options: &Options) -> Result<Report> {
    let directory = isolation::mount_directory()?;
    let site = Site::create(directory, options)?;
    let mut processes = Processes::start(&site, programs(options.upgrade)?).context("start the cluster")?;
    let has_workers = options.kinds().iter().any(|kind| kind.scope() == Scope::Peer);
    let run = Run {
        turnover: options
            .is_full()
            .then(|| Turnover::fill(&site))
            .transpose()
            .context("fill the cache")?,
        workers: has_workers.then(|| Workers::start(&site, options.seed)).transpose()?,
        options,
        site: &site,
        acknowledged: AcknowledgedImages::default(),
        recorder: Recorder::start(),
    };
    if let Err(error) = run.all_phases(&mut processes) {
        let (at, error) = (run.recorder.now(), format!("{error:#}"));
        run.recorder.history().failed_steps.push(FailedStep { at, error });
    }
    let promise = run.promise();
    let n_acknowledged = run.acknowledged.complete().len();
    let history = run.recorder.finish();
    let violations = checks::violations(&history, promise);
    if !violations.is_empty() {
        keep_logs(directory, &options.logs)?;
    }
    let summary = Summary {
        promise,
        n_acknowledged,
        exits: std::mem::take(&mut processes.exits),
    };
    Ok(Report::new(options, &history, violations, summary))
}

impl Options {
    fn kinds(&self) -> Vec<Kind> {
        let is_included = |kind: &Kind| match kind {
            _ if !self.faults.is_empty() => self.faults.contains(kind),
            _ if self.upgrade => kind.suits_first_release(),
            Kind::WipedMajority => self.lose_quorum,
            Kind::StoreLies => self.object_store,
            _ => true,
        };
        Kind::all().into_iter().filter(is_included).collect()
    }
}

struct Run<'site> {
    options: &'site Options,
    site: &'site Site,
    workers: Option<Workers>,
    turnover: Option<Turnover<'site>>,
    acknowledged: AcknowledgedImages,
    recorder: Recorder,
}

impl<'site> Run<'site> {
    fn all_phases(&self, processes: &mut Processes<'site>) -> Result<()> {
        self.inject_faults(processes)?;
        if let Some(turnover) = &self.turnover {
            let n_pulls = turnover.check()?;
            let now = self.recorder.now().as_secs_f64();
            println!("{now:7.1} s  the full cache still makes room after {n_pulls} large images");
        }
        // A cluster with a defect may never converge, and the images that it has lost are the better finding.
        let deadline = self
            .options
            .defect
            .as_ref()
            .map_or(CONVERGENCE_DEADLINE, |_| CONVERGENCE_DEADLINE / 12);
        let converged = self.observer().wait_converged(deadline);
        if converged.is_ok() && !self.options.upgrade {
            // Several lost disks in a row may have taken all its replicas.
            outlooks::cache_moved_image(self.site)?;
        }
        self.read_back().and(converged)?;
        // The first release does not notice lost replicas in its list.
        if !self.options.upgrade {
            let n_served = outlooks::check(self.site)?;
            println!(
                "{:7.1} s  pulled all {n_served} images that are listed as served",
                self.recorder.now().as_secs_f64()
            );
        }
        processes.kill_all()?;
        self.check_states(processes.programs())
    }

    /// Injects faults while clients pull.
    fn inject_faults(&self, processes: &mut Processes<'site>) -> Result<()> {
        let ended = AtomicBool::new(false);
        thread::scope(|scope| {
            let (site, recorder, ended) = (self.site, &self.recorder, &ended);
            let client = |client| {
                let random = Rng::with_seed(self.options.seed.wrapping_add(client as u64));
                scope.spawn(move || self.clients().pull_until(ended, random))
            };
            let mut threads: Vec<_> = (0..N_CLIENTS).map(client).collect();
            threads.push(scope.spawn(|| self.prober().write_until(ended)));
            threads.extend(
                self.turnover
                    .as_ref()
                    .map(|turnover| scope.spawn(|| turnover.pull_until(ended))),
            );
            scope.spawn(|| self.observer().observe_until(ended));
            let mut run = || {
                // The first release has no rules for tags, and checks no logins.
                if !self.options.upgrade {
                    self.wait_votes_in_zones()?;
                    moving_tag::pull_first_version(site)?;
                    held_tags::hold(site, &self.acknowledged)?;
                    outlooks::cache_moved_image(site)?;
                    let private = PrivateImage::cache(site)?;
                    threads.push(scope.spawn(move || private.request_until(site, recorder, ended)));
                    let recalled = RecalledImages::recall(site)?;
                    threads.push(scope.spawn(move || recalled.request_until(site, recorder, ended)));
                    threads.push(scope.spawn(|| recalled_images::change_until(site, ended)));
                    threads.push(scope.spawn(|| moving_tag::read_until(site, recorder, ended)));
                }
                self.follow_plan(processes)
            };
            let result = run();
            ended.store(true, Ordering::Relaxed);
            let results = threads
                .into_iter()
                .map(|thread| thread.join().expect("a client does not panic"));
            result.and(results.collect())
        })
    }

    fn follow_plan(&self, processes: &mut Processes<'site>) -> Result<()> {
        let options = PlanOptions {
            n_nodes: self.options.nodes,
            kinds: self.options.kinds(),
        };
        for (number, round) in Plan::new(self.options.seed, options).enumerate() {
            self.wait_commit(processes)?;
            if self.recorder.now() >= self.options.duration || self.has_found_defect() {
                break;
            }
            let names: Vec<String> = round.faults.iter().map(ToString::to_string).collect();
            let names = names.join(", ");
            println!("{:7.1} s  {names}", self.recorder.now().as_secs_f64());
            self.run_round(number, &round, processes)
                .with_context(|| format!("round {number}: {names}"))?;
        }
        Ok(())
    }

    /// Returns a rolling restart if the nodes of a full cache may have learned a rate limit in this round. They would
    /// obey that limit for an hour, and could not check images as fast as the suite needs them evicted.
    fn restart_after(&self, round: &Round) -> Option<Round> {
        let has_limit = round.faults.iter().any(|fault| fault.kind == Kind::SourceLimits);
        (has_limit && self.options.is_full()).then(|| Round {
            faults: vec![Fault {
                kind: Kind::RollingRestart,
                nodes: (0..self.options.nodes).collect(),
            }],
            lasts: Duration::ZERO,
        })
    }

    /// Waits until a write is committed, so that a time without a commit belongs to the faults of one round.
    fn wait_commit(&self, processes: &mut Processes<'site>) -> Result<()> {
        let began = self.recorder.now();
        wait::until(COMMIT_DEADLINE, "a commit", || {
            processes.restart_ended()?;
            let last = self.recorder.history().commits.last().copied();
            Ok((last > Some(began)).then_some(()))
        })
    }

    /// Prepares the images of a round, and injects its faults.
    fn run_round(&self, number: usize, round: &Round, processes: &mut Processes<'site>) -> Result<()> {
        let has_peer = round.faults.iter().any(|fault| fault.kind.scope() == Scope::Peer);
        let workers = self.workers.as_ref().filter(|_| has_peer);
        let newest = self.cache_one_image()?;
        let mut targets = Targets {
            clients: self.clients(),
            newest: &newest,
            random: Rng::with_seed(self.options.seed.wrapping_add(number as u64)),
            site: self.site,
            processes,
            acknowledged: &self.acknowledged,
            rollouts: workers.map(|workers| workers.prepare(self.site, number)).transpose()?,
        };
        self.inject(number, round, &mut targets)?;
        self.restart_after(round)
            .map_or(Ok(()), |restart| self.inject(number, &restart, &mut targets))
    }

    /// Injects the faults of a round, ends them, and waits until the cluster has recovered.
    fn inject(&self, number: usize, round: &Round, targets: &mut Targets<'_, 'site>) -> Result<()> {
        // The first release has no rules for tags.
        let cuts_all = round.faults.iter().any(|fault| fault.kind == Kind::PowerCutAll) && !self.options.upgrade;
        let last_write = cuts_all.then(|| LastWrite::commit(self.site, number)).transpose()?;
        let mut injected = Vec::new();
        for (position, fault) in round.faults.iter().enumerate() {
            let began = self.recorder.now();
            let injection = Injection::begin(fault, number * 2 + position, targets)?;
            injected.push((began, injection));
        }
        let end = self.recorder.now() + round.lasts;
        while self.recorder.now() < end {
            sleep(SUPERVISION_INTERVAL);
            targets.processes.restart_ended()?;
        }
        // Each fault ends and is recorded even if another one cannot end, so that its effects have their explanation.
        let (mut faults, mut result) = (Vec::new(), Ok(()));
        for (began, injection) in injected {
            let fault = injection.fault.clone();
            let evidence = injection.end(targets).with_context(|| format!("end the {fault}"));
            let ended = self.recorder.now();
            faults.push(InjectedFault {
                fault,
                began,
                ended,
                recovered: ended,
                evidence: evidence.as_deref().unwrap_or("not proven").to_owned(),
            });
            result = result.and(evidence.map(drop));
        }
        let recovered = result.and_then(|()| targets.processes.wait_ready());
        let recovered = recovered.and_then(|()| self.wait_votes());
        let now = self.recorder.now();
        faults.iter_mut().for_each(|fault| fault.recovered = now);
        self.recorder.history().faults.extend(faults);
        recovered?;
        if round.faults.iter().any(|fault| fault.kind == Kind::Resize) {
            sleep(NODES_DISCOVERED_WITHIN);
        }
        last_write.map_or(Ok(()), |write| write.check(self.site))
    }

    /// Caches an image that no client pulls again. Its writes are the newest ones when the next faults begin, and only the
    /// cache can bring it to the end of the run.
    fn cache_one_image(&self) -> Result<Arc<Published>> {
        let image = self.site.source.publish_for_one_pull();
        // A node that is not the leader may drop the record of a pull during an election.
        wait::until(COMMIT_DEADLINE, &format!("{} to be cached", image.name), || {
            self.clients().pull_now(&image)?;
            let is_cached = || Ok(self.acknowledged.complete().contains(&image.number).then_some(()));
            wait::until(COMMIT_DEADLINE / 6, "its record", is_cached).map(Some)
        })?;
        Ok(image)
    }

    /// Waits for the votes of nodes whose disks were replaced, so that the next fault cannot cost the quorum.
    fn wait_votes(&self) -> Result<()> {
        if self.options.upgrade {
            Ok(())
        } else {
            self.observer().wait_votes()?;
            self.wait_votes_in_zones()
        }
    }

    /// Puts four nodes into uneven zones, and waits until the loss of any zone would keep the quorum.
    fn wait_votes_in_zones(&self) -> Result<()> {
        let nodes = &self.site.nodes;
        if nodes.len() != UNEVEN_ZONES.len() {
            return Ok(());
        }
        wait::until(CONVERGENCE_DEADLINE, "a vote in each zone", || {
            let mut zones = BTreeSet::new();
            for (node, zone) in nodes.iter().zip(UNEVEN_ZONES) {
                control::set_uneven_zones(&node.host, (node.host.address, GRPC_PORT).into(), &self.site.controller)?;
                let status = node.status()?;
                zones.extend(status.node_id.filter(|id| status.voters.contains(id)).map(|_| zone));
            }
            Ok((zones == BTreeSet::from(UNEVEN_ZONES)).then_some(()))
        })
    }

    /// Pulls all acknowledged images without the source, and from the object store alone if there is one.
    fn read_back(&self) -> Result<()> {
        let acknowledged = self.acknowledged.complete();
        ensure!(!acknowledged.is_empty(), "the cluster acknowledged no image");
        println!(
            "{:7.1} s  reading back {} images",
            self.recorder.now().as_secs_f64(),
            acknowledged.len()
        );
        self.site.source.stop_with_mirror();
        let mut images = self.site.source.images().clone();
        images.retain(|image| acknowledged.contains(&image.number));
        if self.site.store.is_some() {
            images
                .iter()
                .try_for_each(|image| injection::delete_replicas(self.site, &image.blobs))?;
        }
        let pulls = thread::scope(|scope| {
            let parts = images.chunks(images.len().div_ceil(N_CLIENTS));
            let clients = parts.map(|part: &[Arc<_>]| scope.spawn(move || self.clients().pull_all(part)));
            let clients: Vec<_> = clients.collect();
            let pulls = clients
                .into_iter()
                .map(|client| client.join().expect("a client does not panic"));
            pulls.collect::<Result<Vec<_>>>()
        })?;
        self.recorder.history().read_back.extend(pulls.into_iter().flatten());
        Ok(())
    }

    /// Checks the replicated state on every disk with the product's own `fsck`.
    fn check_states(&self, programs: &Path) -> Result<()> {
        for node in &self.site.nodes {
            let mut fsck = Command::new(programs.join("kuik-cache-node"));
            let output = fsck
                .arg("fsck")
                .arg("--data")
                .arg(&node.data)
                .output()
                .context("start fsck")?;
            let text = String::from_utf8_lossy(&output.stdout);
            ensure!(output.status.success(), "fsck of {}: {text}", node.host.name);
        }
        Ok(())
    }

    fn has_found_defect(&self) -> bool {
        self.options.defect.is_some() && !checks::violations(&self.recorder.history(), self.promise()).is_empty()
    }

    fn promise(&self) -> Promise {
        Promise {
            n_copies: self.site.n_copies(),
            n_nodes: self.site.nodes.len(),
            has_mirror: !self.options.upgrade,
            is_timed: !self.options.upgrade,
        }
    }

    fn observer(&self) -> Observer<'_> {
        Observer {
            site: self.site,
            acknowledged: &self.acknowledged,
            recorder: &self.recorder,
        }
    }

    fn prober(&self) -> Prober<'_> {
        Prober {
            site: self.site,
            recorder: &self.recorder,
        }
    }

    fn clients(&self) -> ClientContext<'_> {
        ClientContext {
            site: self.site,
            acknowledged: &self.acknowledged,
            recorder: &self.recorder,
            total: self.options.duration,
        }
    }
}

/// Copies all logs out of the run's own file system.
fn keep_logs(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to).with_context(|| format!("create {}", to.display()))?;
    for entry in std::fs::read_dir(from).context("list the logs")? {
        let path = entry.context("list the logs")?.path();
        if let Some(name) = path
            .file_name()
            .filter(|_| path.extension().is_some_and(|extension| extension == "log"))
        {
            std::fs::copy(&path, to.join(name)).context("copy a log")?;
        }
    }
    Ok(())
}
