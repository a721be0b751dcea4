//! `kubectl kuik prefetch`: creates a Prefetch, and waits until the nodes have its images.

mod selector;

use std::time::Duration;

use admin_commands::parse_name;
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::{Ended, Shutdown};
use oci::ImageReference;
use proto::object_names::object_name;
use proto::prefetch::{
    IMAGES_MAX, PHASE_DISABLED, PHASE_INCOMPLETE, PHASE_INVALID_SPEC, PHASE_PULLING, REASON_NO_NODES, REASON_PREFETCHED,
};
use reports::prefetches::{Prefetch, REASON_LAYERS_ONLY};
use reports::{ApiReason, ReportError};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::{Output, QueryArguments, duration};
use crate::output::console::{self, Console};
use crate::target::cached_images::PREFETCHES;
use crate::target::kubectl::Kubectl;
use crate::target::query;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the controllers may take to write the first status. It covers the election of a new leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(45);
/// How long only problems may be left before the wait fails. It covers the first retry of a pull, and the restart of
/// the controllers after prefetching was turned on.
const STUCK_MAX: Duration = Duration::from_secs(20);
/// How long the API server may fail before the wait does.
const UNREACHABLE_MAX: Duration = Duration::from_secs(60);
/// How long the Prefetch may be missing, because the same command elsewhere replaces it.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// Length of the image's part in the name of the object.
const NAME_CHARS_MAX: usize = 40;
/// Length of the hash that `object_name` appends, with its dash.
const HASH_CHARS: usize = 17;

#[derive(Debug, Args)]
pub(crate) struct PrefetchArguments {
    /// Images as in a pod's spec
    #[arg(value_name = "IMAGE", required = true, num_args = 1..=IMAGES_MAX, value_parser = parse_written)]
    images: Vec<String>,
    /// Label selector for the nodes, such as pool=gpu [default: all nodes with a proxy, except for the control plane]
    #[arg(long, value_name = "SELECTOR", value_parser = selector::parse)]
    nodes: Option<Value>,
    /// Do not fill a node's disk beyond this percentage [default: 75]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=95))]
    max_disk_percent: Option<u8>,
    /// Wait until the nodes have the images, and fail if they cannot get them
    #[arg(long)]
    wait: bool,
    /// Wait like --wait, and then delete the Prefetch, so that nodes that join later do not get the images
    #[arg(long)]
    once: bool,
    /// How long to wait, such as 90s or 1h
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    query: QueryArguments,
}

/// Keeps the spelling, because a node finds an image only under the name that the pod has.
fn parse_written(text: &str) -> Result<String, String> {
    if text.contains(',') {
        return Err("separate images with spaces".to_owned());
    }
    let image = parse_name(text)?;
    Ok(match text.parse::<ImageReference>() {
        Ok(_) => text.to_owned(),
        Err(_) => image.canonical(),
    })
}

pub(crate) async fn run(arguments: PrefetchArguments) -> Result<Ended, Failure> {
    if !arguments.query.cluster.is_on_kubernetes() {
        return Err(Failure::failed(
            "only Kubernetes has nodes to prefetch to: use kubectl kuik prefetch, or kuik warm to fill the cache",
        ));
    }
    let kubectl = Kubectl::new(&arguments.query.cluster);
    let mut object = object(&arguments.images, arguments.nodes.as_ref());
    if let Some(percent) = arguments.max_disk_percent {
        object["spec"]["maxDiskPercent"] = json!(percent);
    }
    // After Ctrl-C, the Prefetch is still deleted or named.
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    let name = &create(&kubectl, object, arguments.once).await?;
    let (console, waits) = (Console::new(), arguments.wait || arguments.once);
    let watching = watch(&kubectl, name, waits.then_some(arguments.timeout), &console);
    let watched = shutdown.begun_token().run_until_cancelled_owned(watching).await;
    let watched = watched.unwrap_or_else(|| Err(ReportError::new("interrupted")));
    console.clear_spinner();
    match &watched {
        _ if arguments.once => drop(delete(&kubectl, name).await?),
        Ok(prefetch) if is_rejected(prefetch) => drop(delete(&kubectl, name).await?),
        Err(error) if is_not_found(error) => return Err(Failure::failed(format!("Prefetch {name} was deleted"))),
        _ => console.note(&format!(
            "Prefetch {name} stays for new nodes and moved tags; to end it: kubectl delete prefetch {name}"
        )),
    }
    let prefetch = watched.map_err(Failure::failed)?;
    for image in prefetch.images.iter().filter(|image| image.stale) {
        console.note(&format!(
            "warning: its registry did not confirm {}, so the tag may have moved",
            image.image
        ));
    }
    let done = if waits || arguments.query.output == Output::Json {
        query::print(&prefetch, arguments.query.output)?
    } else {
        query::done()
    };
    let Some(problem) = problem(&prefetch) else {
        return Ok(done);
    };
    if waits || prefetch.phase.is_empty() || is_rejected(&prefetch) {
        return Err(Failure::failed(problem));
    }
    if prefetch.phase == PHASE_INCOMPLETE {
        console.note(&format!("warning: {problem}"));
    }
    Ok(done)
}

/// Says why the nodes do not have the images after a wait; `None` if they do.
fn problem(prefetch: &Prefetch) -> Option<String> {
    let message = &prefetch.message;
    Some(match (prefetch.phase.as_str(), prefetch.reason.as_str()) {
        (_, REASON_PREFETCHED) => return None,
        ("", _) => "no controller has reported on the Prefetch: check the pods of kuik's controllers".to_owned(),
        (PHASE_PULLING, _) => format!("timed out: {message}"),
        (_, REASON_NO_NODES) => format!("{message}: --nodes takes labels, such as kubernetes.io/hostname=NAME"),
        (_, "NoRoom") => format!("{message}; see --max-disk-percent"),
        _ => message.clone(),
    })
}

/// Returns the Prefetch. The same images and nodes give the same name.
fn object(images: &[String], nodes: Option<&Value>) -> Value {
    let mut spec = json!({"images": images});
    if let Some(nodes) = nodes {
        spec["nodeSelector"] = nodes.clone();
    }
    let first = images
        .first()
        .and_then(|image| image.split('@').next()?.rsplit('/').next());
    let first: String = first.unwrap_or_default().chars().take(NAME_CHARS_MAX).collect();
    let hashed = object_name(&spec.to_string(), |_| true);
    let name = object_name(&format!("{first}{}", &hashed[hashed.len() - HASH_CHARS..]), |_| false);
    json!({"apiVersion": "kuik.enix.io/v1alpha1", "kind": "Prefetch", "metadata": {"name": name}, "spec": spec})
}

/// Creates the Prefetch, and returns its name. A new object makes the cache check the tags, so the same command after a
/// push waits for the pushed image.
async fn create(kubectl: &Kubectl, mut object: Value, is_temporary: bool) -> Result<String, Failure> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let mut is_replacement = false;
    if is_temporary {
        // Its deletion must not take away the Prefetch of another command.
        object["metadata"] = json!({"generateName": format!("{name}-")});
    } else if let Some(existing) = kubectl.find(None, PREFETCHES, &name).await? {
        object = renewed(&existing, &object).map_err(Failure::failed)?;
        delete(kubectl, &name).await?;
        is_replacement = true;
        eprintln!("note: Prefetch {name} exists: it keeps its settings, and its tags are checked again");
    }
    match kubectl.create::<Prefetch>(&object).await {
        Ok(created) => Ok(created.name),
        // The same command is running elsewhere.
        Err(error) if error.reason() == Some(ApiReason::AlreadyExists) => Ok(name),
        Err(error) => {
            if is_replacement {
                eprintln!("Prefetch {name} is deleted; to restore it, give this to kubectl create -f -\n{object}");
            }
            Err(Failure::failed(error))
        }
    }
}

/// Returns the replacement of an `existing` Prefetch, which keeps what users have edited.
fn renewed(existing: &Value, requested: &Value) -> Result<Value, String> {
    let name = requested["metadata"]["name"].as_str().unwrap_or_default();
    let refuse = |why| {
        Err(format!(
            "Prefetch {name} {why}: change that with kubectl edit prefetch {name}, or delete it"
        ))
    };
    let spec = &existing["spec"];
    if spec["paused"] == true {
        return refuse("is paused");
    }
    if ["images", "nodeSelector"]
        .iter()
        .any(|field| spec[field] != requested["spec"][field])
    {
        return refuse("was edited to select other images or nodes");
    }
    if existing["status"]["phase"] == PHASE_INVALID_SPEC {
        return refuse("has an invalid setting");
    }
    let mut object = requested.clone();
    for (field, value) in spec.as_object().into_iter().flatten() {
        if object["spec"][field].is_null() {
            object["spec"][field] = value.clone();
        }
    }
    for field in ["labels", "annotations"] {
        if let Some(values) = existing["metadata"].get(field) {
            object["metadata"][field] = values.clone();
        }
    }
    Ok(object)
}

/// Whether the controllers do nothing for the Prefetch.
fn is_rejected(prefetch: &Prefetch) -> bool {
    [PHASE_INVALID_SPEC, PHASE_DISABLED].contains(&prefetch.phase.as_str())
}

fn is_not_found(error: &ReportError) -> bool {
    error.reason() == Some(ApiReason::NotFound)
}

/// Returns the first status, or with a `timeout` the last one.
async fn watch(
    kubectl: &Kubectl,
    name: &str,
    timeout: Option<Duration>,
    console: &Console,
) -> Result<Prefetch, ReportError> {
    let quiet = kubectl.quiet();
    let began = Instant::now();
    let (mut answered_at, mut progress_at, mut logged) = (began, began, (None, None));
    loop {
        let prefetch = match quiet
            .get::<Prefetch>(None, PREFETCHES, name)
            .await
            .map_err(ReportError::from)
        {
            Ok(prefetch) => prefetch,
            Err(error) => {
                let is_deleted = is_not_found(&error);
                if answered_at.elapsed() >= if is_deleted { REPLACED_WITHIN } else { UNREACHABLE_MAX } {
                    return Err(error);
                }
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        answered_at = Instant::now();
        let phase = prefetch.phase.as_str();
        if ![PHASE_INCOMPLETE, PHASE_DISABLED].contains(&phase) {
            progress_at = answered_at;
        }
        let is_stuck = progress_at.elapsed() >= STUCK_MAX;
        let is_over = match (phase, timeout) {
            ("", _) => began.elapsed() >= STATUS_TIMEOUT,
            (PHASE_DISABLED, _) => is_stuck,
            (PHASE_PULLING | PHASE_INCOMPLETE, Some(timeout)) => {
                is_stuck
                    || began.elapsed() >= timeout
                    || [REASON_NO_NODES, REASON_LAYERS_ONLY].contains(&prefetch.reason.as_str())
            }
            _ => true,
        };
        if is_over {
            return Ok(prefetch);
        }
        let (done, total) = prefetch.progress();
        let detail = match total {
            0 => prefetch.message.clone(),
            _ => format!("{}/{} nodes, {}", prefetch.nodes_ready, prefetch.nodes, prefetch.reason),
        };
        console.progressing("prefetching", (done, total), &detail);
        // The log of a pipeline gets a line for each tenth, and a terminal one for each problem.
        let problem = (phase == PHASE_INCOMPLETE).then(|| prefetch.reason.clone());
        let news = (
            (done * 10).checked_div(total).filter(|_| !console::is_watched()),
            problem,
        );
        if logged != news && news != (None, None) {
            let retrying = if news.1.is_some() { "; waiting for a retry" } else { "" };
            console.note(&format!("{done} of {total} pulls done; {}{retrying}", prefetch.message));
        }
        logged = news;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the Prefetch existed.
async fn delete(kubectl: &Kubectl, name: &str) -> Result<bool, Failure> {
    Ok(kubectl.delete(None, &[PREFETCHES, name]).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_shows_the_first_image_and_differs_with_images_and_nodes() {
        let name = |images: &[&str], nodes: Option<Value>| {
            let images: Vec<String> = images.iter().map(|image| parse_written(image).unwrap()).collect();
            object(&images, nodes.as_ref())["metadata"]["name"]
                .as_str()
                .unwrap()
                .to_owned()
        };
        let plain = name(&["a.test/team/web_app:V1.2"], None);
        assert!(plain.starts_with("web-app-v1.2-") && plain.len() == 29, "{plain}");
        assert_eq!(plain, name(&["a.test/team/web_app:V1.2"], None));
        assert_ne!(plain, name(&["b.test/team/web_app:V1.2"], None));
        assert_ne!(plain, name(&["a.test/team/web_app:V1.2"], selector::parse("a=b").ok()));
        assert_eq!(parse_written("nginx").unwrap(), "nginx");
    }

    #[test]
    fn repeated_command_undoes_no_edit() {
        let requested = object(&["nginx".to_owned()], None);
        for (field, value, refusal) in [
            ("nodesAtOnce", json!(1), None),
            ("paused", json!(true), Some("is paused")),
            ("nodeSelector", json!({"matchLabels": {"a": "b"}}), Some("was edited")),
        ] {
            let mut existing = requested.clone();
            existing["spec"][field] = value;
            match refusal {
                None => assert_eq!(renewed(&existing, &requested).unwrap(), existing),
                Some(why) => assert!(renewed(&existing, &requested).unwrap_err().contains(why)),
            }
        }
    }
}
