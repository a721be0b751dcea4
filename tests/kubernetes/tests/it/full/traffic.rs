//! Generates pulls and pods during a change, and counts the failed ones.
//!
//! Each second, every node fetches a complete image, as a runtime does; the test checks this rate. Each second a pod
//! that has to pull also starts on every node, unless its last pods have not finished: a small machine cannot start so
//! many.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Cluster, Fixture, Pod, Recording, Source, wait};
use serde_json::Value;

use crate::full::{CACHED, RUNNING};

/// Interval of pulls and pods on every node.
const INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of unfinished pods per node; more would only overload the machine.
const N_UNFINISHED_MAX: usize = 2;

/// Minimum number of pulls, in percent of the expected one per second and node.
const PULLS_PERCENT_MIN: usize = 70;

/// Minimum number of pods, in percent of the expected one per second and node. A busy machine with two cores needs
/// several seconds for each.
const PODS_PERCENT_MIN: usize = 3;

/// The longest time that a pull of a cached image may take during a planned change.
const CACHED_PULL_MAX: Duration = Duration::from_secs(10);

/// The manual's setting for nodes whose cores are all busy, as they are here. With the default request, a proxy gets a
/// twentieth of the CPU time of the cache node beside it, and cannot keep [`CACHED_PULL_MAX`].
pub(crate) const BUSY_NODES: [&str; 2] = ["--set", "proxy.resources.requests.cpu=100m"];

/// A slower pull is printed, so that it can be found in the logs.
const SLOW: Duration = Duration::from_secs(3);

/// Timeout for the last pods to finish. A kubelet that cannot keep up is late, which is no failed pull.
const FINISHED: Duration = Duration::from_secs(120);

/// The output format of the watch: a line for each state of a pod.
const STATE: &str = concat!(
    r#"jsonpath={.metadata.name}{" "}{.status.phase}{" "}{.status.containerStatuses[*].state.waiting.reason}"#,
    r#"{" "}{.spec.containers[0].image}{"\n"}"#
);

/// The number of pulls and pods during a change, and the failures.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Expected number of pulls, and of pods: one per second and node.
    n_expected: usize,
    n_pulls: usize,
    slowest: Duration,
    /// The node, the time and the requests of each pull that took more than [`SLOW`].
    slow: Vec<String>,
    n_pods: usize,
    n_rewritten: usize,
    failures: Vec<String>,
}

impl Tally {
    /// Fails if a pull failed, or if there were too few pulls or pods for a meaningful result.
    pub(crate) fn check(&self) -> Result<()> {
        self.check_pulls()?;
        self.check_number("pods", self.n_pods, PODS_PERCENT_MIN)
    }

    /// As [`Tally::check`], where no pods were started.
    pub(crate) fn check_pulls(&self) -> Result<()> {
        println!("{self}");
        ensure!(self.failures.is_empty(), "pulls failed: {:#?}", self.failures);
        self.check_number("pulls", self.n_pulls, PULLS_PERCENT_MIN)
    }

    /// Fails if a pull was slower than a planned change allows.
    pub(crate) fn check_speed(&self) -> Result<()> {
        ensure!(self.slowest <= CACHED_PULL_MAX, "a pull took {:?}", self.slowest);
        Ok(())
    }

    fn check_number(&self, what: &str, n: usize, percent: usize) -> Result<()> {
        let n_expected = self.n_expected;
        ensure!(
            n * 100 >= n_expected * percent,
            "only {n} {what}, expected {n_expected}"
        );
        Ok(())
    }

    /// Fails if a pod was not rewritten.
    pub(crate) fn check_all_rewritten(&self) -> Result<()> {
        ensure!(
            self.n_rewritten == self.n_pods,
            "{} of {} rewritten",
            self.n_rewritten,
            self.n_pods
        );
        Ok(())
    }

    fn add_pulls(&mut self, lines: &str) -> Result<()> {
        for line in lines.lines() {
            let [took, result, description] = line.splitn(3, '\t').collect::<Vec<_>>()[..] else {
                bail!("a pull: {line}");
            };
            let took = Duration::from_millis(took.parse()?);
            self.n_pulls += 1;
            self.slowest = self.slowest.max(took);
            if took > SLOW {
                self.slow.push(format!("{took:?} on {description}"));
            }
            if result != "ok" {
                self.failures.push(format!("{result} on {description}"));
            }
        }
        Ok(())
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} expected: {} pulls, the slowest took {} ms; {} pods, {} of them rewritten; {} failed",
            self.n_expected,
            self.n_pulls,
            self.slowest.as_millis(),
            self.n_pods,
            self.n_rewritten,
            self.failures.len()
        )?;
        self.slow.iter().try_for_each(|pull| write!(f, "\n  {pull}"))
    }
}

/// Runs `change` while pulls and pods keep coming, and counts them.
pub(crate) fn during(fixture: &Fixture, name: &str, change: impl FnOnce() -> Result<()>) -> Result<Tally> {
    let (cluster, nodes) = (fixture.cluster(), fixture.cluster().nodes()?);
    let image = fixture.infra().publish(Source::Public, &format!("{name}:1"))?;
    let first = Pod::new(name, &image);
    cluster.start(&first, RUNNING)?;
    cluster.wait_cached(&image, CACHED)?;
    cluster.delete(&first)?;
    let under_pods = || under_pods(cluster, &nodes, name, &image, change);
    let ((n_ticks, mut states), mut tally) = under_pulls(fixture, &image, under_pods)?;
    wait_succeeded(cluster, name)?;
    // Kubernetes has deleted most of the pods by now.
    states.resume()?;
    let states = states.stop()?;
    let pods = succeeded(&states);
    tally.n_expected = n_ticks * nodes.len();
    tally.n_pods = pods.len();
    tally.n_rewritten = pods.values().filter(|rest| rest.contains(" localhost:7439/")).count();
    tally.failures.extend(failed_states(&states, name));
    tally.failures.extend(failed_events(cluster, name)?);
    cluster.kubectl(&["delete", "pods", "--all", "--wait=false"])?;
    Ok(tally)
}

/// Runs `change` while every node fetches the image each second, without any pods.
pub(crate) fn under_pulls<T>(fixture: &Fixture, image: &str, change: impl FnOnce() -> Result<T>) -> Result<(T, Tally)> {
    let nodes = fixture.cluster().nodes()?;
    let pulls = nodes.iter().map(|node| fixture.infra().keep_pulling(node, image));
    let pulls = pulls.collect::<Result<Vec<_>>>()?;
    let started = wait::now();
    let changed = change()?;
    let mut tally = Tally {
        n_expected: usize::try_from(started.elapsed().as_secs())? * nodes.len(),
        ..Tally::default()
    };
    for pull in pulls {
        tally.add_pulls(&pull.finish()?)?;
    }
    Ok((changed, tally))
}

/// Runs `change` while pods start. Returns the number of intervals that it took, and the recorded states of the pods.
fn under_pods(
    cluster: &Cluster,
    nodes: &[String],
    name: &str,
    image: &str,
    change: impl FnOnce() -> Result<()>,
) -> Result<(usize, Recording)> {
    let mut states = cluster.watch(&["pods", "--output", STATE])?;
    let is_over = AtomicBool::new(false);
    let pod = |tick: usize, node: &str| Pod::new(&pod_name(name, tick, node), image).on(node).always().ending();
    let (changed, n_ticks) = thread::scope(|scope| {
        let ticks = scope.spawn(|| start_pods(cluster, nodes, &mut states, &is_over, &pod));
        let changed = change();
        is_over.store(true, Ordering::Relaxed);
        (changed, ticks.join())
    });
    changed?;
    let n_ticks = n_ticks.map_err(|_panic| anyhow!("the thread that starts pods panicked"))??;
    Ok((n_ticks, states))
}

/// Starts a pod on every node that is not busy at each interval, with one request for all of them. The next interval
/// does not wait for the request.
fn start_pods(
    cluster: &Cluster,
    nodes: &[String],
    states: &mut Recording,
    is_over: &AtomicBool,
    pod: &dyn Fn(usize, &str) -> Pod,
) -> Result<usize> {
    #[expect(clippy::disallowed_methods, reason = "the pods come at a rate of the real clock")]
    let began = Instant::now();
    let mut started = vec![0; nodes.len()];
    let mut n_ticks = 0;
    thread::scope(|scope| {
        let mut requests = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            states.resume()?;
            let ended = states.so_far()?;
            let mut batch = Vec::new();
            for (node, n_started) in nodes.iter().zip(&mut started) {
                if *n_started < n_ended(&ended, node) + N_UNFINISHED_MAX {
                    batch.push(pod(n_ticks, node).manifest());
                    *n_started += 1;
                }
            }
            if !batch.is_empty() {
                requests.push(scope.spawn(move || cluster.create(&batch)));
            }
            n_ticks += 1;
            let next = INTERVAL * u32::try_from(n_ticks)?;
            thread::sleep(next.saturating_sub(began.elapsed()));
        }
        for request in requests {
            request.join().map_err(|_panic| anyhow!("a request panicked"))??;
        }
        Ok(n_ticks)
    })
}

fn pod_name(name: &str, tick: usize, node: &str) -> String {
    format!("{name}-{tick}-{node}")
}

/// Returns the number of a node's pods that have succeeded, from the output of the watch.
fn n_ended(states: &str, node: &str) -> usize {
    let suffix = format!("-{node}");
    succeeded(states).keys().filter(|name| name.ends_with(&suffix)).count()
}

/// Returns the names of the pods that have succeeded, and the rest of their lines.
fn succeeded(states: &str) -> HashMap<&str, &str> {
    states
        .lines()
        .filter_map(|line| line.split_once(" Succeeded"))
        .collect()
}

/// Waits until all pods have succeeded.
fn wait_succeeded(cluster: &Cluster, name: &str) -> Result<()> {
    wait::until(FINISHED, "the pods to end", || {
        let mut pods = cluster.list(&["pods"])?;
        pods.retain(|pod| is_of(&pod["metadata"]["name"], name));
        let late: Vec<&Value> = pods
            .iter()
            .filter(|pod| pod["status"]["phase"] != "Succeeded")
            .collect();
        match late.first() {
            None => Ok(Some(())),
            Some(pod) => bail!(
                "{} have not succeeded, for example {}: {}",
                late.len(),
                name_of(pod)?,
                pod["status"]
            ),
        }
    })?;
    Ok(())
}

/// Returns the states of pods that failed, or whose image could not be pulled at some time.
fn failed_states(states: &str, name: &str) -> Vec<String> {
    let ours = states.lines().filter(|line| line.starts_with(&format!("{name}-")));
    let failed = ours.filter(|line| line.contains("Image") || line.contains(" Failed"));
    failed.map(str::to_owned).collect()
}

/// Returns the events of failed pulls and of restored original images.
pub(crate) fn failed_events(cluster: &Cluster, name: &str) -> Result<Vec<String>> {
    let events = cluster.list(&["events"])?;
    let ours = events
        .iter()
        .filter(|event| is_of(&event["involvedObject"]["name"], name));
    let failed = ours.filter(|event| match event["reason"].as_str() {
        Some("Failed") => {
            let message = event["message"].as_str().unwrap_or_default();
            message.contains("pull") || message.contains("Image")
        }
        Some("ErrImagePull" | "ImagePullBackOff" | "OriginalImageRestored") => true,
        _ => false,
    });
    Ok(failed.map(|event| event["message"].to_string()).collect())
}

/// Whether an object's name is that of one of these pods.
fn is_of(found: &Value, name: &str) -> bool {
    found
        .as_str()
        .is_some_and(|found| found.starts_with(&format!("{name}-")))
}

#[test]
fn tally_fails_on_a_failed_pull_and_on_too_few_pulls() {
    let good = |n_pulls| Tally {
        n_expected: 10,
        n_pulls,
        n_pods: 5,
        n_rewritten: 5,
        ..Tally::default()
    };
    assert!(good(7).check().is_ok());
    assert!(good(6).check().is_err());
    let mut failed = good(7);
    failed.add_pulls("12\tok\tn1\n30\tfailed: refused\tn2\n").unwrap();
    assert_eq!((failed.n_pulls, failed.slowest), (9, Duration::from_millis(30)));
    assert!(failed.check().unwrap_err().to_string().contains("failed: refused"));
}

#[test]
fn succeeded_pods_and_failed_pulls_are_read_from_the_states() {
    let states = "a-0-n1 Pending ContainerCreating\na-0-n1 Succeeded \na-0-n1 Succeeded \na-1-n1 Succeeded \n\
                  a-0-n2 Pending ErrImagePull\nb-0-n2 Pending ErrImagePull\n";
    assert_eq!((n_ended(states, "n1"), n_ended(states, "n2")), (2, 0));
    assert_eq!(failed_states(states, "a"), ["a-0-n2 Pending ErrImagePull"]);
}
