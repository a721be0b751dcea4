//! `kuik chaos`: a fire drill against a running cluster. The crate [`drill`] decides and reports; these modules act.
//!
//! | module | job |
//! |---|---|
//! | [`images`] | chooses the images for the probes, and finds lost images afterwards |
//! | [`probe`] | pulls these images from the cache alone, and checks every byte |
//! | [`steps`] | takes the steps of the plan on a [`site::Site`], and waits for each recovery |
//! | [`recorder`] | keeps the timeline |
//! | [`machine`], [`kubernetes`] | the two sites |

mod images;
mod kubernetes;
mod machine;
pub(crate) mod probe;
mod recorder;
mod site;
mod steps;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use daemon::runtime::{Failure, one_line};
use daemon::shutdown::{Ended, Phase, Shutdown};
use drill::finding::{self, Finding};
use drill::install::Install;
use drill::plan::{Plan, Step};
use drill::preview::Preview;
use drill::report::{Heading, Report, Verdict};
use drill::timeline::Timeline;
use oci::ImageReference;
use proto::report::SourceTrouble;
use reports::images::Catalog;
use reports::text::{count, now_ms};
use tokio::time::{Instant, sleep};

use crate::args::{QueryArguments, duration};
use crate::output::console::{self, Console};
use crate::target::query::{self, RunningCluster};
use kubernetes::{KubernetesSite, Settings};
use machine::MachineSite;
use probe::Sample;
use recorder::Recorder;
use site::Site;
use steps::{EarlyEnd, Steps};

/// The exit code if the drill fails or is refused.
const EXIT_NOT_PASSED: u8 = 3;
/// How long a drill waits for a cache that is not whole. A busy cache often copies a new blob.
const WHOLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct ChaosArguments {
    /// Begin without asking
    #[arg(long, short)]
    yes: bool,
    /// Only print the plan and the advice
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Only clean up after an earlier drill that was killed
    #[arg(long, conflicts_with = "dry_run")]
    clean: bool,
    /// Include all steps even if real pulls would then fail, or would bypass a recall, a freeze or a cool-down
    #[arg(long)]
    force: bool,
    /// HTML file for the report
    #[arg(long, value_name = "FILE", default_value = "kuik-drill.html")]
    report: PathBuf,
    /// Cached public image for the probes; may be repeated [default: the five smallest]
    #[arg(long, value_name = "IMAGE")]
    image: Vec<ImageReference>,
    /// How long the cache may take to recover from a fault, such as 90s or 1h
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = positive_duration)]
    timeout: Duration,
    /// On Kubernetes: also cut off a follower with a NetworkPolicy
    #[arg(long)]
    cut_network: bool,
    /// On Kubernetes: also cordon the leader's node, and evict kuik's pods from it
    #[arg(long)]
    drain: bool,
    /// On Kubernetes: also add a cache node, and remove it again
    #[arg(long)]
    scale: bool,
    /// On Kubernetes: also delete the volume of a follower
    #[arg(long)]
    replace_volume: bool,
    /// On Kubernetes: number of nodes with a probe
    #[arg(long, value_name = "NUMBER", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=20))]
    probes: u8,
    /// On Kubernetes: namespace for the pods that start during the faults
    #[arg(long, value_name = "NAME", default_value = "default")]
    pod_namespace: String,
    /// On Kubernetes: start no pods but the probes
    #[arg(long, conflicts_with = "pod_namespace")]
    no_pods: bool,
    #[command(flatten)]
    query: QueryArguments,
}

/// A drill that is about to begin.
struct Drill<'a> {
    arguments: &'a ChaosArguments,
    cluster: &'a RunningCluster,
    shutdown: &'a Shutdown,
    install: Install,
    /// The images before the first fault.
    catalog: Catalog,
}

pub(crate) async fn run(arguments: ChaosArguments) -> Result<Ended, Failure> {
    let shutdown = Shutdown::new();
    let result = if arguments.query.cluster.is_on_kubernetes() {
        on_kubernetes(&arguments, &shutdown).await
    } else {
        on_machine(&arguments, &shutdown).await
    };
    shutdown.abort();
    result
}

async fn on_machine(arguments: &ChaosArguments, shutdown: &Shutdown) -> Result<Ended, Failure> {
    if !arguments.optional_steps().is_empty() {
        return Err(Failure::bad_start(
            "--cut-network, --drain, --scale and --replace-volume need Kubernetes: use kubectl kuik chaos",
        ));
    }
    if arguments.clean {
        eprintln!("a drill against kuik up leaves nothing behind");
        return Ok(query::done());
    }
    let cluster = RunningCluster::find(&arguments.query.cluster)
        .await
        .map_err(Failure::failed)?;
    let site = MachineSite::find(&cluster).await?;
    let drill = Drill::new(arguments, &cluster, shutdown).await?;
    drill.run(&site).await
}

async fn on_kubernetes(arguments: &ChaosArguments, shutdown: &Shutdown) -> Result<Ended, Failure> {
    let target = &arguments.query.cluster;
    if !arguments.dry_run {
        // The operator may have adopted a change since, such as the fourth cache node.
        let ask = || {
            if arguments.yes || arguments.clean {
                Ok(())
            } else {
                console::confirm("Repair?")
            }
        };
        let has_repaired = kubernetes::repair_earlier_drill(target, ask).await?;
        if arguments.clean {
            eprintln!(
                "{}",
                if has_repaired {
                    "nothing is left now"
                } else {
                    "no drill has left anything"
                }
            );
            return Ok(query::done());
        }
    }
    eprintln!("checking the installation and your permissions");
    let following = RunningCluster::follow(target, shutdown.tasks(Phase::Work));
    let cluster = following.await.map_err(Failure::failed)?;
    let settings = Settings {
        n_probes: arguments.probes.into(),
        pod_namespace: (!arguments.no_pods).then(|| arguments.pod_namespace.clone()),
        optional_steps: arguments.optional_steps(),
        step_timeout: arguments.timeout,
    };
    let site = KubernetesSite::find(&cluster, settings).await?;
    let mut drill = Drill::new(arguments, &cluster, shutdown).await?;
    drill.install.kubernetes = Some(site.facts());
    drill.run(&site).await
}

impl ChaosArguments {
    fn optional_steps(&self) -> Vec<Step> {
        let flags = [
            (self.cut_network, Step::Network),
            (self.drain, Step::Drain),
            (self.scale, Step::Scale),
            (self.replace_volume, Step::Volume),
        ];
        flags
            .into_iter()
            .filter_map(|(is_set, step)| is_set.then_some(step))
            .collect()
    }
}

impl<'a> Drill<'a> {
    async fn new(
        arguments: &'a ChaosArguments,
        cluster: &'a RunningCluster,
        shutdown: &'a Shutdown,
    ) -> Result<Self, Failure> {
        let deadline = Instant::now() + WHOLE_TIMEOUT;
        let mut install = loop {
            let install = Install::of(&cluster.status().await.map_err(Failure::failed)?);
            if install.weakness.is_none() || install.n_cache_nodes < 3 || Instant::now() >= deadline {
                break install;
            }
            sleep(recorder::POLL_INTERVAL).await;
        };
        let catalog = images::list(cluster).await.map_err(Failure::failed)?;
        install.n_images_at_risk = catalog.tally().at_risk();
        Ok(Self {
            arguments,
            cluster,
            shutdown,
            install,
            catalog,
        })
    }

    fn skip_harmful_steps(&self, plan: &mut Plan, failing: &[SourceTrouble]) {
        let with_advice = |reason: String| format!("{reason}; --force accepts that");
        if let Some(reason) = images::why_cache_is_needed(&self.catalog, failing).map(with_advice) {
            plan.keep_replicas(&self.install, &reason);
        }
        if let Some(reason) = images::why_cache_must_refuse(&self.catalog).map(with_advice) {
            // New pods are not rewritten during these steps.
            let bypassed = plan
                .steps
                .extract_if(.., |step| matches!(step, Step::All | Step::Webhook));
            plan.skipped.extend(bypassed.map(|step| step.skipped(&reason)));
        }
    }

    async fn run(&self, site: &impl Site) -> Result<Ended, Failure> {
        if let Some(lack) = self.install.lack_of_redundancy() {
            let mut report = self.report(self.heading(site, &[]), Timeline::default(), vec![lack]);
            report.verdict = Verdict::Refused;
            return self.publish(&report);
        }
        let samples = images::choose(self.cluster, &self.catalog, &self.arguments.image).await?;
        let mut plan = Plan::new(&self.install, &self.arguments.optional_steps());
        let failing = self.cluster.status().await.map_err(Failure::failed)?.sources;
        if !self.arguments.force {
            self.skip_harmful_steps(&mut plan, &failing);
        }
        check_writable(&self.arguments.report)?;
        let preview = Preview::new(self.heading(site, &samples), &plan, &self.install);
        if self.arguments.dry_run {
            return query::print(&preview, self.arguments.query.output);
        }
        eprintln!("{}", crate::output::screen::fitted(&preview));
        if !self.arguments.yes {
            console::confirm("Begin the drill?")?;
        }
        // From now on, Ctrl-C ends the faults and leads to the repair.
        self.shutdown.begin_on_signals().map_err(Failure::failed)?;
        let console = Console::new();
        let report = self.execute(site, &samples, plan, &console).await;
        console.awaiting("removing the probes");
        let repaired = site.repair().await;
        console.clear_spinner();
        let published = report.and_then(|report| self.publish(&report));
        if let (Err(failure), Err(_)) = (&published, &repaired) {
            eprintln!("error: {}", one_line(failure));
        }
        repaired.and(published)
    }

    async fn execute(
        &self,
        site: &impl Site,
        samples: &[Sample],
        plan: Plan,
        console: &Console,
    ) -> Result<Report, Failure> {
        let (heading, recorder) = (self.heading(site, samples), Recorder::start(console.clone()));
        let steps = Steps {
            site,
            cluster: self.cluster,
            recorder: &recorder,
            install: &self.install,
            timeout: self.arguments.timeout,
        };
        let (mut findings, mut has_ended_early) = (Vec::new(), false);
        let all = steps.take(&plan.steps, samples, &self.catalog, |early_end| {
            has_ended_early = true;
            match early_end {
                EarlyEnd::Failure(finding) => findings.push(finding),
                // Ctrl-C also ends the calls of kubectl, whose errors are no findings.
                EarlyEnd::Trouble(text) if !self.shutdown.is_begun() => {
                    console.note(&text);
                    findings.push(Finding::advice(text));
                }
                _ => {}
            }
        });
        let ended = self.shutdown.begun_token().run_until_cancelled_owned(all).await;
        if !self.shutdown.is_begun() {
            ended.transpose()?;
        }
        let is_interrupted = has_ended_early || self.shutdown.is_begun();
        let (timeline, skipped) = recorder.finish();
        findings.extend(finding::of_timeline(&timeline));
        let mut report = self.report(heading, timeline, findings);
        report.skipped = plan.skipped.into_iter().chain(skipped).collect();
        if is_interrupted && report.verdict == Verdict::Passed {
            report.verdict = Verdict::Interrupted;
        }
        Ok(report)
    }

    fn heading(&self, site: &impl Site, samples: &[Sample]) -> Heading {
        let Install {
            n_cache_nodes,
            replicas_per_blob,
            ..
        } = self.install;
        let blobs = if self.install.has_object_store {
            "an object store".to_owned()
        } else {
            format!("{} of each blob", count(replicas_per_blob as u64, "replica"))
        };
        let mut subject = vec![format!(
            "The cache has {} and {blobs}.",
            count(n_cache_nodes as u64, "cache node")
        )];
        if !samples.is_empty() {
            let names: Vec<&str> = samples.iter().map(|sample| sample.name.as_str()).collect();
            subject.push(format!(
                "Probes pull from the cache alone, never from a source registry: {}.",
                names.join(", ")
            ));
            subject.extend(site.describe(samples));
        }
        Heading {
            title: format!("Fire drill of {}", site.name()),
            subject,
            began_at_ms: now_ms(),
        }
    }

    fn report(&self, heading: Heading, timeline: Timeline, mut findings: Vec<Finding>) -> Report {
        findings.extend(self.install.findings());
        Report::new(heading, timeline, findings)
    }

    fn publish(&self, report: &Report) -> Result<Ended, Failure> {
        let done = query::print(report, self.arguments.query.output)?;
        if !self.arguments.dry_run {
            let file = &self.arguments.report;
            std::fs::write(file, report.to_html()).map_err(|error| unwritable(file, &error))?;
            eprintln!("the report is in {}", file.display());
        }
        match report.verdict {
            Verdict::Passed => Ok(done),
            Verdict::Failed | Verdict::Refused => Err(Failure::ExitCode(EXIT_NOT_PASSED)),
            Verdict::Interrupted => Err(Failure::failed("interrupted")),
        }
    }
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    let parsed = duration(text).map_err(|error| error.to_string())?;
    (!parsed.is_zero())
        .then_some(parsed)
        .ok_or_else(|| "no cache recovers in no time: write 90s or 1h".to_owned())
}

/// Checks that the report can be written, and leaves an earlier report as it is.
fn check_writable(file: &Path) -> Result<(), Failure> {
    let existed = file.exists();
    let opened = std::fs::File::options().create(true).append(true).open(file);
    let checked = opened.and_then(|_| if existed { Ok(()) } else { std::fs::remove_file(file) });
    checked.map_err(|error| unwritable(file, &error))
}

fn unwritable(file: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!(
        "cannot write {} ({error}): choose another file with --report",
        file.display()
    ))
}
