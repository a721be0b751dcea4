//! One scenario: carries out the steps of a plan, and tells the model about them.

mod checks;
mod starts;
mod waits;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use proto::object_store::Home;

use super::Stage;
use super::action::Action;
use super::clock::Clock;
use super::install::{Answer, Install, Surroundings};
use super::item::{Image, Item, SOURCE_HOST};
use super::journal::Journal;
use super::model::{Model, Room};
use super::plan::Plan;
use super::report::{Rule, ScenarioReport, Violation};
use super::services::{Source, Store};
use super::step::{Setup, Step};

/// The directory in that of a scenario that has all its logs.
pub(super) const LOGS: &str = "logs";

pub(super) struct Scenario<'stage> {
    /// The install that the model describes.
    first: Install<'stage>,
    second: Install<'stage>,
    source: Source<'stage>,
    store: Store,
    clock: Clock,
    directory: PathBuf,
    setup: Setup,
    /// The number of nodes in the snapshot.
    n_snapshot_nodes: u8,
    /// The circumstances at the last status.
    room: Room,
    model: Model,
    journal: Journal,
    report: ScenarioReport,
}

impl<'stage> Scenario<'stage> {
    /// Starts the source and the store, and keeps all files in `directory`.
    pub(super) fn new(seed: u64, plan: &Plan, stage: &'stage Stage, directory: &Path) -> Result<Self> {
        let logs = directory.join(LOGS);
        fs::create_dir_all(&logs).context("create the directory of a scenario")?;
        let (source, store) = (Source::start(&stage.services, seed)?, Store::start(&stage.services)?);
        let (clock, journal) = (Clock::create(directory)?, Journal::create(seed, &logs)?);
        let surroundings = Surroundings {
            programs: stage.programs.clone(),
            source_url: source.url(),
            store_url: store.url(),
            logs,
            variables: if plan.changes_clock() {
                clock.variables()?
            } else {
                Vec::new()
            },
        };
        Ok(Self {
            first: Install::new(&stage.machines[0], directory, surroundings.clone())?,
            second: Install::new(&stage.machines[1], directory, surroundings)?,
            source,
            store,
            clock,
            directory: directory.to_owned(),
            setup: plan.setup,
            n_snapshot_nodes: plan.setup.n_nodes,
            room: Room {
                is_tight: plan.setup.is_tight,
                home: Home::Nodes,
                is_store_usable: false,
            },
            model: Model::default(),
            journal,
            report: ScenarioReport::new(seed),
        })
    }

    /// Follows the plan to its end, or to a step after which the scenario cannot go on.
    pub(super) fn run(mut self, plan: &Plan) -> Result<ScenarioReport> {
        let followed = self.follow(plan);
        if let Err(error) = followed.and(self.first.stop()).and(self.second.stop()) {
            self.violated(Rule::Stuck, Vec::new(), &format!("{error:#}"))?;
        }
        self.report.seconds = self.journal.seconds();
        Ok(self.report)
    }

    fn follow(&mut self, plan: &Plan) -> Result<()> {
        self.start_first()?;
        for round in &plan.rounds {
            self.report.actions.push(round.action);
            self.journal.announce(&round.action.to_string())?;
            for step in &round.steps {
                self.journal.note(&format!("{step:?}"))?;
                self.take(step)?;
            }
        }
        Ok(())
    }

    fn take(&mut self, step: &Step) -> Result<()> {
        let backup = self.directory.join("kuik.backup").display().to_string();
        match step {
            Step::Pull(items) => self.pull(items)?,
            Step::Warm(image) => self.warm(*image)?,
            Step::Save(image) => self.save(*image)?,
            Step::Load(image) => self.load(*image)?,
            Step::MoveTag(image) => self.source.publish(*image),
            Step::Lose(image) => {
                self.source.lose(*image);
                self.model.lost_by_source(*image);
            }
            Step::Expire(seconds) => {
                sleep(Duration::from_secs(*seconds));
                self.model.expired();
            }
            Step::Pin(images) => self.pin(images)?,
            Step::Unpin(image) => {
                self.model.unpinned(*image);
                self.operate_on("unpin", &[*image])?;
            }
            Step::Remove(images) => {
                // A command that fails may have removed some of them.
                self.model.removed(images);
                self.operate_on("remove", images)?;
            }
            Step::Gc => drop(self.operate(&["gc"])?),
            Step::MoveBlobs(home) => drop(self.operate(&["blobs", "move", "--to", home.name()])?),
            Step::Backup => drop(self.operate(&["backup", &backup])?),
            Step::Restore => drop(self.operate(&["restore", &backup])?),
            Step::Restart(change) => self.restart(*change)?,
            Step::Secure => self.secure()?,
            Step::Snapshot => self.take_snapshot()?,
            Step::Replace(volumes) => self.replace(*volumes)?,
            Step::StartSecond(origin) => self.start_second(*origin)?,
            Step::PullAtSecond(item) => self.pull_at_second(*item)?,
            Step::TakeOverAtSecond => drop(run_noted(&self.second, &self.journal, &["blobs", "take-over"])?),
            Step::StopSecond => self.second.stop()?,
            Step::SwitchToSecond => self.switch_to_second()?,
            Step::Store(condition) => self.store.set(*condition),
            Step::Clock(offset_s) => self.clock.set(*offset_s)?,
            Step::Outage(seconds, busy) => self.outage(Duration::from_secs(*seconds), *busy)?,
            Step::Wait(seconds) => self.without_source(|_| {
                sleep(Duration::from_secs(*seconds));
                Ok(())
            })?,
            Step::Complete(seconds) => sleep(Duration::from_secs(*seconds)),
            Step::ReadGrace => self.read_grace()?,
            Step::CheckClaims => self.check_claims()?,
            Step::Audit => self.audit()?,
        }
        Ok(())
    }

    fn archive(&self, image: Image) -> String {
        self.directory.join(format!("{image}.tar")).display().to_string()
    }

    fn save(&mut self, image: Image) -> Result<()> {
        self.source.publish(image);
        let settings = self.directory.join("save.toml").display().to_string();
        fs::write(
            &settings,
            format!("upstream.hosts.{SOURCE_HOST:?}.url = {:?}", self.source.url()),
        )?;
        let is_saved = self.operate(&[
            "save",
            "--config",
            &settings,
            "-o",
            &self.archive(image),
            &image.reference(),
        ])?;
        anyhow::ensure!(is_saved, "kuik save has failed");
        Ok(())
    }

    fn load(&mut self, image: Image) -> Result<()> {
        if self.operate(&["load", &self.archive(image)])? {
            self.model.loaded(image);
        }
        Ok(())
    }

    fn pin(&mut self, images: &[Image]) -> Result<()> {
        if self.operate_on("pin", images)? {
            self.model.pinned(images);
        }
        Ok(())
    }

    fn operate_on(&mut self, command: &str, images: &[Image]) -> Result<bool> {
        let references: Vec<String> = images.iter().map(|image| image.reference()).collect();
        let arguments = [command].into_iter().chain(references.iter().map(String::as_str));
        self.operate(&arguments.collect::<Vec<_>>())
    }

    /// Runs a command that changes the first install, and returns whether it succeeded. kuik may refuse any of them.
    fn operate(&mut self, arguments: &[&str]) -> Result<bool> {
        let answer = run_noted(&self.first, &self.journal, arguments)?;
        self.report.n_refused += usize::from(!answer.is_success);
        self.observe()?;
        Ok(answer.is_success)
    }

    /// Reports a violation, with the status of that moment in the journal.
    fn violated(&mut self, rule: Rule, items: Vec<Item>, detail: &str) -> Result<()> {
        let violation = Violation {
            action: self.action(),
            rule,
            items,
            detail: detail.to_owned(),
        };
        self.journal.announce(&format!("VIOLATION: {violation}"))?;
        self.journal.note(detail)?;
        self.report.violations.push(violation);
        if self.first.is_running() {
            run_noted(&self.first, &self.journal, &["status"])?;
            run_noted(&self.first, &self.journal, &["images"])?;
        }
        Ok(())
    }

    fn action(&self) -> Option<Action> {
        self.report.actions.last().copied()
    }
}

fn run_noted(install: &Install<'_>, journal: &Journal, arguments: &[&str]) -> Result<Answer> {
    let answer = install.run(arguments)?;
    let result = if answer.is_success { "" } else { " (failed)" };
    journal.note(&format!("$ kuik {}{result}\n{}", arguments.join(" "), answer.text))?;
    Ok(answer)
}
