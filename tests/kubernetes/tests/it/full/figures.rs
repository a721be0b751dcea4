//! Measures an installation and prints the figures: start times and memory. Asserts only documented limits, and only
//! those that every machine can meet.

use std::time::Duration;

use anyhow::{Result, ensure};
use kubernetes_e2e::pods::image_of;
use kubernetes_e2e::{Fixture, Pod, Source};

use crate::full::{CACHED, RUNNING};

/// Size of the pods' image.
const MEGABYTES: u32 = 30;

/// Bandwidth of the link to the source registries, per second.
const MEGABITS: u32 = 50;

/// Number of pods of each kind.
const N_RUNS: usize = 5;

/// Maximum time from `helm install` until all pods are ready.
const READY_MAX: Duration = Duration::from_secs(60);

/// Names of kuik's processes.
const PROGRAMS: [&str; 4] = ["kuik-cache-node", "kuik-proxy", "kuik-webhook", "kuik-controller"];

#[test]
#[ignore = "long: 180 s, needs the test cluster"]
fn figures_of_installation_and_pod_starts() {
    let mut fixture = Fixture::own_with_values(&[]);
    let first = fixture.must(first_pod(&fixture));
    let ready = fixture.kuik().ready_after;
    println!(
        "ready {:.1} s after helm install, the first pod {:.1} s later",
        ready.as_secs_f64(),
        first.as_secs_f64()
    );
    assert!(ready <= READY_MAX, "ready {ready:?} after helm install");
    fixture.must(fixture.infra().limit_sources(Some(MEGABITS)));
    let (warm, direct) = fixture.must(starts(&fixture));
    fixture.must(fixture.infra().limit_sources(None));
    println!("pod starts on a warm cache: {}", seconds(&warm));
    println!(
        "pod starts with a direct pull of {MEGABYTES} MB at {MEGABITS} Mb/s: {}",
        seconds(&direct)
    );
    fixture.must(print_memory(&fixture));
    assert!(median(&warm) < median(&direct), "the cache is slower than its source");
    fixture.remove_kuik();
}

fn first_pod(fixture: &Fixture) -> Result<Duration> {
    let image = fixture.infra().publish(Source::Public, "first:1")?;
    let pod = Pod::new("first", &image);
    let took = fixture.cluster().start(&pod, RUNNING)?;
    fixture.cluster().delete(&pod)?;
    Ok(took)
}

/// Starts pods on a node that does not have their image, alternately through the cache and with a direct pull.
fn starts(fixture: &Fixture) -> Result<(Vec<Duration>, Vec<Duration>)> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let image = infra.publish_sized(Source::Public, "figures:1", MEGABYTES)?;
    let nodes = cluster.nodes()?;
    let filling = Pod::new("filling", &image).on(&nodes[1]);
    cluster.start(&filling, RUNNING)?;
    cluster.wait_cached(&image, CACHED)?;
    let (mut warm, mut direct) = (Vec::new(), Vec::new());
    for run in 0..N_RUNS {
        let pod = Pod::new(&format!("warm-{run}"), &image).on(&nodes[0]);
        warm.push(start_without_image(
            fixture,
            &pod,
            &nodes[0],
            &image,
            &format!("localhost:7439/{image}"),
        )?);
        let pod = Pod::new(&format!("direct-{run}"), &image).on(&nodes[0]).direct();
        direct.push(start_without_image(fixture, &pod, &nodes[0], &image, &image)?);
    }
    cluster.delete(&filling)?;
    Ok((warm, direct))
}

fn start_without_image(fixture: &Fixture, pod: &Pod, node: &str, image: &str, pulled: &str) -> Result<Duration> {
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    infra.remove_image(node, image)?;
    ensure!(
        !infra.images(node)?.iter().any(|name| name.ends_with(image)),
        "{node} has {image} already"
    );
    let took = cluster.start(pod, RUNNING)?;
    let found = cluster.pod(pod)?;
    ensure!(image_of(&found)? == pulled, "it pulled {}", image_of(&found)?);
    cluster.delete(pod)?;
    Ok(took)
}

/// Prints the memory of kuik's processes: all resident memory, and the anonymous part of it.
fn print_memory(fixture: &Fixture) -> Result<()> {
    const SCRIPT: &str = r#"for pid in $(pgrep --full "^/usr/bin/$1( |$)"); do
        awk '/^VmRSS|^RssAnon/ { printf "%s %.1f MiB  ", $1, $2 / 1024 }' "/proc/$pid/status"; echo; done"#;
    for node in fixture.cluster().nodes()? {
        for program in PROGRAMS {
            let text = fixture.infra().exec(&node, &["sh", "-c", SCRIPT, "sh", program])?;
            text.lines().for_each(|line| println!("{node} {program}: {line}"));
        }
    }
    Ok(())
}

fn median(times: &[Duration]) -> Duration {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn seconds(times: &[Duration]) -> String {
    let all: Vec<String> = times.iter().map(|time| format!("{:.1}", time.as_secs_f64())).collect();
    format!("median {:.1} s of {}", median(times).as_secs_f64(), all.join(" "))
}
