//! A CachedImage expires only if its registry still has the image, and events announce the exception to that rule.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Fixture, Pod, Source, wait};
use serde_json::{Value, json};

use crate::full::CACHED;
use crate::full::freshness::digest_run;
use crate::full::tag_rules::delete_at_source;

/// Timeout for an event. With short timers, the warning precedes the eviction by two minutes.
const ANNOUNCED: Duration = Duration::from_secs(300);
const SMALLEST_QUOTA: &str = "--set=registry.persistence.quota=192Mi";
/// Size of a layer of which the smallest quota holds one, but not two.
const LARGE_MEGABYTES: u32 = 100;

#[test]
#[ignore = "long: 300 s, needs the test cluster"]
fn only_copy_outlives_its_expiry_and_makes_room_for_a_pod_after_a_warning() {
    let mut fixture = Fixture::own_with_values(&[
        SMALLEST_QUOTA,
        "--set=registry.env[0].name=KUIK_SHORT_TIMERS,registry.env[0].value=short",
    ]);
    fixture.must(expire_and_evict(&fixture));
    fixture.must(fixture.cluster().kubectl(&["delete", "pods", "--all"]));
    // With `--all`, kubectl would take minutes for the thousands of events that earlier tests may have left.
    let events = "--raw=/api/v1/namespaces/default/events";
    fixture.must(fixture.cluster().kubectl(&["delete", events]));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn warm_fails_early_for_an_image_that_is_larger_than_the_cache() {
    let mut fixture = Fixture::own_with_values(&[SMALLEST_QUOTA]);
    let model = fixture.must(fixture.infra().publish_sized(Source::Public, "oversized:1", 220));
    let warmed = fixture.cluster().kubectl_kuik(&["warm", "--timeout=50s", &model]);
    let said = format!("{:#}", warmed.unwrap_err());
    assert!(said.contains("the whole cache only"), "{said}");
    fixture.remove_kuik();
}

fn expire_and_evict(fixture: &Fixture) -> Result<()> {
    let cluster = fixture.cluster();
    let publish = |name, megabytes| fixture.infra().publish_sized(Source::Public, name, megabytes);
    let lost = publish("lost:1", LARGE_MEGABYTES)?;
    let replaceable = publish("replaceable:1", 1)?;
    cluster.kubectl_kuik(&["warm", &lost, &replaceable])?;
    let explained: Value = serde_json::from_str(&cluster.kubectl_kuik(&["explain", "--output=json", &lost])?)?;
    delete_at_source(fixture, "lost", explained["digest"].as_str().context("a digest")?)?;

    let is_gone = |image: &str| Ok(cluster.cached_image(image)?.is_none().then_some(()));
    expire(fixture, &lost)?;
    expire(fixture, &replaceable)?;
    wait::until(CACHED, "the expiry", || is_gone(&replaceable))?;
    wait_for_event(fixture, "GoneAtSource", "lost")?;

    let needed = publish("needed:1", LARGE_MEGABYTES)?;
    digest_run(cluster, &Pod::new("needed", &needed))?;
    wait_for_event(fixture, "OnlyCopiesAtRisk", "kuik images --only only-copy")?;
    ensure!(cluster.cached_image(&lost)?.is_some(), "{lost} went before the warning");
    wait_for_event(fixture, "OnlyCopyEvicted", &lost)?;
    wait::until(CACHED, "the eviction", || is_gone(&lost))?;
    cluster.wait_cached(&needed, ANNOUNCED).map(drop)
}

/// Makes the CachedImage of an image look as if nothing had used it for years.
fn expire(fixture: &Fixture, image: &str) -> Result<()> {
    let cluster = fixture.cluster();
    let object = cluster.wait_cached(image, CACHED)?;
    let patch = format!("--patch={}", json!({"status": {"unusedSince": "2020-01-01T00:00:00Z"}}));
    let name = format!("cachedimage/{}", name_of(&object)?);
    cluster.kubectl(&["patch", &name, "--subresource=status", "--type=merge", &patch])?;
    Ok(())
}

fn wait_for_event(fixture: &Fixture, reason: &str, text: &str) -> Result<()> {
    let selector = format!("--field-selector=reason={reason}");
    let has_event = || {
        let events = fixture
            .cluster()
            .kubectl(&["get", "events", "--all-namespaces", &selector])?;
        Ok(events.contains(text).then_some(events))
    };
    println!("{}", wait::until(ANNOUNCED, reason, has_event)?.0);
    Ok(())
}
