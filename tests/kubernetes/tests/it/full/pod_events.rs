//! A waiting pod says what it waits for, and a started pod says that it got an older image.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use kubernetes_e2e::pods::is_ready;
use kubernetes_e2e::{Fixture, Pod, Source, pull_secret, wait, wait_ready};
use serde_json::Value;

use crate::full::{CACHED, READY, RUNNING, cached_image};

/// With this bandwidth, an image takes 25 seconds.
const MEGABYTES: u32 = 48;
const MEGABITS: u32 = 16;

/// Returns the events of a pod with this reason.
fn events(fixture: &Fixture, pod: &str, reason: &str) -> Result<Vec<Value>> {
    let selector = format!("--field-selector=involvedObject.name={pod},reason={reason}");
    fixture.cluster().list(&["events", &selector])
}

/// Starts a pod, and checks the messages of its event against the bytes that `sender`, a host and its device, had sent by then.
/// Returns a frame of `kuik top` from that time.
fn follow_pull(fixture: &Fixture, pod: &Pod, sender: (&str, &str), limit: &str) -> Result<String> {
    let (cluster, manifest) = (fixture.cluster(), pod.manifest());
    let name = manifest["metadata"]["name"].as_str().context("a name")?;
    let sent = || fixture.infra().bytes_sent(sender.0, sender.1);
    let (before, mut counts, mut messages, mut top) = (sent()?, BTreeMap::new(), BTreeMap::new(), String::new());
    cluster.apply(&manifest)?;
    wait::until(READY, "the pod to run", || {
        for _ in 0..4 {
            counts.insert(Timestamp::now(), sent()? - before);
        }
        let events = events(fixture, name, "PullProgress")?;
        assert!(events.len() <= 1, "{events:?}");
        for event in events {
            let at: Timestamp = event["lastTimestamp"].as_str().context("a time")?.parse()?;
            messages.insert(at, event["message"].as_str().context("a message")?.to_owned());
        }
        if top.is_empty() && !messages.is_empty() {
            top = cluster.kubectl_kuik(&["top", "--once"])?;
        }
        Ok(is_ready(&cluster.pod(pod)?).then_some(()))
    })?;
    counts.insert(Timestamp::now() + SignedDuration::from_secs(1), sent()? - before);
    // The last message may be from after the download.
    let messages = Vec::from_iter(
        messages
            .into_iter()
            .filter(|(_, text)| mebibytes(text) < f64::from(MEGABYTES)),
    );
    ensure!(messages.len() >= 2, "{messages:?}");
    let mut is_close = false;
    for (at, message) in messages {
        // The time of an event has whole seconds.
        let (low, high) = (
            sent_at(&counts, at)?,
            sent_at(&counts, at + SignedDuration::from_secs(1))?,
        );
        let report = format!("{message} (the sender has sent {low:.1} to {high:.1} MiB in that second)");
        println!("{report}");
        ensure!(message.ends_with(&format!("the {limit} is the limit")), "{report}");
        is_close = (low * 0.9..=high * 1.1).contains(&mebibytes(&message));
    }
    // Buffers on the way can hold a few megabytes, which is more than a tenth at first.
    ensure!(is_close, "the last message is not within a tenth of the sender's count");
    Ok(top)
}

fn mebibytes(message: &str) -> f64 {
    message.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Returns the mebibytes that were sent until `at`.
#[expect(clippy::cast_precision_loss, reason = "far less than 2^52 bytes")]
fn sent_at(counts: &BTreeMap<Timestamp, u64>, at: Timestamp) -> Result<f64> {
    let around = counts.range(..at).next_back().zip(counts.range(at..).next());
    let ((early, low), (late, high)) = around.context("no counts around the time of the event")?;
    let share = at.duration_since(*early).div_duration_f64(late.duration_since(*early));
    Ok((*low as f64 + (high - low) as f64 * share) / f64::from(1 << 20))
}

#[test]
#[ignore = "long: 170 s, needs the test cluster"]
fn event_of_a_waiting_pod_names_the_slow_registry_and_then_the_slow_cache() {
    let fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let public = fixture.must(infra.publish_sized(Source::Public, "large:1", MEGABYTES));
    let private = fixture.must(infra.publish_sized(Source::Private, "confidential:1", MEGABYTES));
    fixture.must(cluster.apply(&pull_secret("login", "default")));
    fixture.must(cluster.start(&Pod::new("granted", &private).on("n1").pull_secret("login"), RUNNING));
    fixture.must(cluster.wait_cached(&private, CACHED));
    // No cache node runs on this node, so all bytes cross its link.
    let node = fixture.must(infra.add_node());
    fixture.must(wait_ready(cluster, READY));

    fixture.must(infra.limit_sources(Some(MEGABITS)));
    let pod = Pod::new("slow-registry", &public).on("n2");
    let top = fixture.must(follow_pull(&fixture, &pod, ("sources", "eth0"), "registry"));
    assert!(top.contains(&format!("n2 pulls {public}")), "{top}");
    fixture.must(infra.limit_sources(None));

    fixture.must(infra.limit_node(&node, MEGABITS));
    let link = format!("to-{node}");
    let pod = Pod::new("slow-cache", &private).on(&node).pull_secret("login");
    let top = fixture.must(follow_pull(&fixture, &pod, ("switch", &link), "cache"));
    assert!(top.contains(&format!("{node} pulls (private)")), "{top}");

    // The response to a first pull says that the layer comes from the registry, which has long sent it.
    let uncached = fixture.must(infra.publish_sized(Source::Public, "large:2", MEGABYTES));
    let pod = Pod::new("slow-cache-first-pull", &uncached).on(&node);
    fixture.must(follow_pull(&fixture, &pod, ("switch", &link), "cache"));
    fixture.must(cluster.kubectl(&["delete", "pods,secrets,cachedimages,repositories", "--all"]));
    fixture.must(infra.remove_node());
}

#[test]
#[ignore = "long: 60 s, needs the test cluster"]
fn pod_learns_that_a_freeze_or_an_outage_gave_it_an_older_image() {
    let mut fixture = Fixture::own_with_kuik();
    let (cluster, infra) = (fixture.cluster(), fixture.infra());
    let [frozen, stale] = ["held", "unconfirmed"].map(|name| cached_image(&fixture, name));
    let message = |name: &str, image: &str, reason: &str| {
        fixture.must(cluster.start(&Pod::new(name, image).always().on("n2"), RUNNING));
        let found = || Ok(events(&fixture, name, reason)?.pop());
        let message = fixture.must(wait::until(RUNNING, reason, found)).0["message"].to_string();
        println!("{message}");
        message
    };
    fixture.must(cluster.kubectl_kuik(&["freeze", &frozen]));
    assert!(message("got-frozen", &frozen, "ImageHeldBack").contains("the tag is frozen at"));

    fixture.must(infra.stop_sources());
    assert!(message("got-stale", &stale, "ImageStale").contains("has not confirmed since"));
    fixture.must(cluster.kubectl_kuik(&["unfreeze", &frozen]));
    fixture.must(cluster.kubectl(&["delete", "pods", "--all"]));
    // This cache takes the registry for down, so the next test's pods would not be rewritten.
    fixture.remove_kuik();
}
