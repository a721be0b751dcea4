//! `kuik recall`: stops the cache from supplying an image, and shows who has the image (ADR 55).
//!
//! On Kubernetes the command changes Recall objects, from which the controllers set the recalls. Otherwise it sets them
//! itself. It succeeds only once every cache node and every proxy has confirmed the change.

pub(crate) mod advisory;
mod damage;
mod reach;
mod report;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::extended::{Recall, SetRecallsRequest};
use proto::recall::{Inspection, REASON_CHARS_MAX, Subject};
use reports::text::count;
use tokio::time::{Instant, sleep};

use self::damage::Damage;
use self::report::{Action, Report};
use crate::args::{Output, QueryArguments};
use crate::output::console::{self, Console};
use crate::target::extended::Extended;
use crate::target::kubectl::Kubectl;
use crate::target::query::{self, RunningCluster};
use crate::target::recall_objects;

/// The exit code if the change is not in force everywhere, or not for all images.
const EXIT_INCOMPLETE: u8 = 3;
/// How long the controllers get to pass a change on. It covers the election of a new leader.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct RecallArguments {
    /// Digests, or images as in a pod's spec. A tag stands for the digest that it has now
    #[arg(value_name = "IMAGE", value_parser = advisory::parse_argument, required_unless_present_any = ["file", "list"])]
    images: Vec<String>,
    /// File with such images, or the text of an advisory with their digests; - for standard input (repeatable)
    #[arg(long, short, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Why the images are recalled. Every client that requests one of them gets this text in its error
    #[arg(long, value_name = "TEXT", value_parser = reason, required_unless_present_any = ["list", "lift", "dry_run"])]
    reason: Option<String>,
    /// End the recall of the images
    #[arg(long, conflicts_with = "reason")]
    lift: bool,
    /// List the recalls, and show who still has their images
    #[arg(long, conflicts_with_all = ["images", "file", "reason", "lift", "dry_run"])]
    list: bool,
    /// Only show who has the images
    #[arg(long)]
    dry_run: bool,
    /// Do not ask first
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    query: QueryArguments,
}

/// The cluster of the command.
struct Target {
    running: RunningCluster,
    cache: Extended,
    /// `None` without Kubernetes.
    kubectl: Option<Kubectl>,
}

pub(crate) async fn run(arguments: RecallArguments) -> Result<Ended, Failure> {
    let (cluster, output) = (&arguments.query.cluster, arguments.query.output);
    let names = advisory::read(&arguments.images, &arguments.file).map_err(Failure::bad_start)?;
    let running = RunningCluster::find(cluster).await.map_err(Failure::failed)?;
    reach::check_versions(&running).await?;
    let names = advisory::without_proxy(names, running.nodes().proxy());
    let target = Target {
        cache: Extended::open(&running, cluster).await?,
        kubectl: cluster.is_on_kubernetes().then(|| Kubectl::new(cluster)),
        running,
    };
    let inspection = target.cache.inspect(&names).await?;
    let damage = Damage::find(&target, &inspection.subjects).await;
    let action = match (arguments.list, arguments.lift) {
        (true, _) => Action::List,
        (_, true) => Action::Lift,
        _ => Action::Recall,
    };
    let mut report = Report::new(inspection.clone(), damage, action);
    if output != Output::Json {
        query::print_text(&report.preview(), output)?;
    }
    if arguments.list {
        report.not_in_force = Some(reach::confirm(&target, &inspection).await);
    } else if !arguments.dry_run && report.subjects.iter().any(|subject| subject.digest.is_some()) {
        change(&target, &arguments, &mut report).await?;
    }
    let done = query::print(&report, output)?;
    if report.is_incomplete() {
        return Err(Failure::ExitCode(EXIT_INCOMPLETE));
    }
    Ok(done)
}

/// Asks, makes the change, and waits until it is in force.
async fn change(target: &Target, arguments: &RecallArguments, report: &mut Report) -> Result<(), Failure> {
    let is_due = |subject: &&Subject| subject.digest.is_some() && subject.reason.is_some() == arguments.lift;
    let n_due = BTreeSet::from_iter(report.subjects.iter().filter(is_due).map(|subject| &subject.digest)).len();
    if n_due > 0 && !arguments.yes {
        let verb = if arguments.lift { "Lift the recall of" } else { "Recall" };
        console::confirm(&format!("{verb} {}?", count(n_due as u64, "image")))?;
    }
    let console = Console::new();
    console.awaiting("waiting for the cache nodes and the proxies");
    report.objects = apply(target, &report.subjects, arguments.reason.as_deref()).await?;
    if arguments.lift && n_due == 0 && report.objects.is_empty() {
        return Err(Failure::failed(
            "nothing is lifted, because no recall names exactly these digests: see kuik recall --list",
        ));
    }
    let names = Vec::from_iter(report.subjects.iter().filter_map(exact_name));
    let after = recorded(target, &names, arguments.lift).await?;
    let gaps = reach::confirm(target, &after).await;
    console.clear_spinner();
    if after.subjects.iter().any(|subject| subject.reason != arguments.reason) {
        eprintln!("note: an image that was recalled before keeps its reason; to change it, edit its Recall object");
    }
    report.complete(after, gaps);
    Ok(())
}

/// Recalls the subjects, or without a `reason` lifts their recalls. Returns the names of the changed Recall objects.
async fn apply(target: &Target, subjects: &[Subject], reason: Option<&str>) -> Result<Vec<String>, Failure> {
    let digests = subjects.iter().filter_map(|subject| subject.digest.clone());
    let mut request = SetRecallsRequest::default();
    match (&target.kubectl, reason) {
        (Some(kubectl), Some(reason)) => {
            return recall_objects::create(kubectl, subjects.iter().filter_map(exact_name).collect(), reason).await;
        }
        (Some(kubectl), None) => return recall_objects::lift(kubectl, &digests.collect()).await,
        (None, Some(reason)) => {
            let mut recall = Recall::default();
            (recall.reason, recall.images) = (reason.to_owned(), subjects.iter().filter_map(exact_name).collect());
            request.put.push(recall);
        }
        (None, None) => request.lift = digests.map(|digest| digest.to_string()).collect(),
    }
    target.cache.set_recalls(request).await.map(|()| Vec::new())
}

/// Waits until the cache nodes have recorded the change.
async fn recorded(target: &Target, names: &[String], is_lift: bool) -> Result<Inspection, Failure> {
    let deadline = Instant::now() + CONTROLLER_TIMEOUT;
    loop {
        let inspection = target.cache.inspect(names).await?;
        if inspection
            .subjects
            .iter()
            .all(|subject| subject.reason.is_none() == is_lift)
        {
            return Ok(inspection);
        }
        match &target.kubectl {
            Some(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Some(kubectl) => {
                let silent = || "no controller has reacted, or a GitOps tool has undone it".to_owned();
                let why = recall_objects::problem(kubectl).await.unwrap_or_else(silent);
                return Err(Failure::failed(format!(
                    "the change is NOT in force yet, although the Recall objects have it: {why}"
                )));
            }
            None => {
                return Err(Failure::failed(
                    "another command has undone the change: see kuik recall --list",
                ));
            }
        }
    }
}

/// Returns `NAME@DIGEST` or `DIGEST`, which cannot move as a tag can.
fn exact_name(subject: &Subject) -> Option<String> {
    let digest = subject.digest.as_ref()?;
    let named = subject
        .name
        .parse::<oci::ImageReference>()
        .ok()
        .filter(|_| subject.name != digest.as_str());
    Some(named.map_or_else(|| digest.to_string(), |image| format!("{}@{digest}", image.repository)))
}

fn reason(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.is_empty() || text.chars().count() > REASON_CHARS_MAX || text.contains(char::is_control) {
        return Err(format!(
            "write one line of at most {REASON_CHARS_MAX} characters, such as the id of an advisory"
        ));
    }
    Ok(text.to_owned())
}
