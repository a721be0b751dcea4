//! A full cache of the last release is upgraded, rolled back and upgraded again, while pods start and new images arrive.
//!
//! Its operator changes nothing else: the values file, the scripts and the plugin are still those of the last release.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::{Fixture, Installer, Kuik, Release, Source, wait};
use serde_json::Value;

use crate::full::backup::wait_complete;
use crate::full::object_store::{self, Store};
use crate::full::releases::FOURTH_RELEASE;
use crate::full::tag_rules::delete_at_source;
use crate::full::{READY, traffic};

/// The quota of [`object_store::VALUES`], which holds eight images of [`MEGABYTES`].
const SMALL_VOLUMES: &str = "registry.persistence.enabled=true,registry.persistence.quota=256Mi";
const MEGABYTES: u32 = 25;
/// More images than the disks can hold.
const N_IMAGES: usize = 10;

#[test]
#[ignore = "long: 800 s, needs the test cluster and earlier releases"]
fn full_volumes_are_upgraded_rolled_back_and_upgraded_again() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let upgraded = fixture.must(upgrade_twice(&fixture, SMALL_VOLUMES, None));
    let n_others = |listed: &[String]| upgraded.others.iter().filter(|image| listed.contains(image)).count();
    let (n_before, n_after) = (n_others(&upgraded.listed_before), n_others(&upgraded.listed));
    println!("{n_before} unpinned images before the upgrades, and {n_after} after them");
    assert!(n_before < N_IMAGES - 2, "the cache was not full");
    // Three images are pinned meanwhile. Each may evict one image, and the traffic's small image may evict another.
    assert!(n_after > 0 && n_after + 4 >= n_before, "{:?}", upgraded.listed);
    fixture.must(pull_without_sources(
        &fixture,
        &[upgraded.kept, upgraded.listed].concat(),
    ));
    fixture.remove_kuik();
}

#[test]
#[ignore = "long: 800 s, needs the test cluster, an object store and earlier releases"]
fn full_disks_with_an_object_store_are_upgraded_rolled_back_and_upgraded_again() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    let (cluster, store) = (fixture.cluster(), fixture.must(Store::new(&fixture)));
    let upgraded = fixture.must(upgrade_twice(&fixture, object_store::VALUES, Some(&store)));
    fixture.must(pull_without_sources(
        &fixture,
        &[upgraded.kept, upgraded.others].concat(),
    ));
    fixture.must(Store::remove(cluster));
    fixture.remove_kuik();
}

/// The images of a test, after its last upgrade.
struct Upgraded {
    /// The pinned images and an only copy, which must stay.
    kept: Vec<String>,
    /// The images that have filled the cache. Their registry still has them.
    others: Vec<String>,
    /// The images that `kuik images` lists as complete.
    listed: Vec<String>,
    /// The same before the first upgrade.
    listed_before: Vec<String>,
}

fn upgrade_twice(fixture: &Fixture, settings: &str, store: Option<&Store>) -> Result<Upgraded> {
    let cluster = fixture.cluster();
    let release = Release::of(FOURTH_RELEASE)?;
    // Many users begin their values file as a copy of the chart's.
    let file = release.chart().join("values.yaml");
    let values = ["--values", &file.to_string_lossy(), "--set", settings];
    let values = [&values[..], &traffic::BUSY_NODES].concat();
    let kuik = Kuik::install_released(cluster, fixture.image(), (FOURTH_RELEASE, Installer::Helm3), &values)?;
    if let Some(store) = store {
        store.install(fixture)?;
    }
    let mut kept = vec![pin(fixture, &release, "pinned")?, only_copy(fixture, &release)?];
    let fill = (0..N_IMAGES).map(|number| pull(fixture, &format!("old-{number}")));
    let others = fill.collect::<Result<Vec<_>>>()?;
    let released_fields = json_fields(&kept[0], |arguments| cluster.kuik_of(&release, arguments))?;
    let list = || complete_images(&cluster.kuik_of(&release, &["images", "--output=json"])?);
    let listed_before = list()?;

    let tally = traffic::during(fixture, "steady", || {
        kuik.upgrade(cluster, &values, READY)?;
        kept.push(pin(fixture, &release, "upgraded")?);
        kuik.rollback(cluster, READY)?;
        kept.push(pin(fixture, &release, "rolled-back")?);
        kuik.upgrade(cluster, &values, READY)?;
        cluster.kubectl_kuik(&["finalize-upgrade"])?;
        kept.push(pin(fixture, &release, "finalized")?);
        Ok(())
    })?;
    tally.check()?;
    tally.check_speed()?;
    tally.check_all_rewritten()?;
    // The traffic ends by deleting all pods, including the object store's. Its data stays on the node, but the images that
    // only the object store has are not listed as complete until it is back.
    if let Some(store) = store {
        cluster.kubectl(&["delete", "pod", "store", "--ignore-not-found"])?;
        store.start(cluster)?;
        object_store::wait_saved(cluster)?;
        // Each cache node notices by itself that the object store is back.
        wait::until(READY, "the images in the object store to be listed", || {
            let listed = list()?;
            ensure!(kept.iter().all(|image| listed.contains(image)), "{listed:?}");
            Ok(Some(()))
        })?;
    }

    let fields = json_fields(&kept[0], |arguments| cluster.kubectl_kuik(arguments))?;
    let missing: Vec<_> = released_fields.difference(&fields).collect();
    ensure!(missing.is_empty(), "scripts no longer find {missing:?}");
    let listed = list()?;
    ensure!(kept.iter().all(|image| listed.contains(image)), "{listed:?}");
    Ok(Upgraded {
        kept,
        others,
        listed,
        listed_before,
    })
}

fn publish(fixture: &Fixture, name: &str) -> Result<String> {
    let tag = format!("{name}:1");
    fixture.infra().publish_sized(Source::Public, &tag, MEGABYTES)
}

/// Caches a new image by a pull.
fn pull(fixture: &Fixture, name: &str) -> Result<String> {
    let images = [publish(fixture, name)?];
    object_store::pull_all(fixture, &fixture.cluster().nodes()?[0], &images)?;
    let [image] = images;
    wait_complete(fixture.cluster(), &image)?;
    Ok(image)
}

/// Caches a new image with the plugin of the `release`. A pin makes room even among recently used images.
fn pin(fixture: &Fixture, release: &Release, name: &str) -> Result<String> {
    let image = publish(fixture, name)?;
    for command in ["pin", "warm"] {
        fixture.cluster().kuik_of(release, &[command, &image])?;
    }
    Ok(image)
}

/// Caches a new image, and deletes it at its registry.
fn only_copy(fixture: &Fixture, release: &Release) -> Result<String> {
    let image = pull(fixture, "lost")?;
    let explained = fixture
        .cluster()
        .kuik_of(release, &["explain", "--output=json", &image])?;
    let explained: Value = serde_json::from_str(&explained)?;
    delete_at_source(fixture, "lost", explained["digest"].as_str().context("a digest")?)?;
    Ok(image)
}

fn complete_images(json: &str) -> Result<Vec<String>> {
    let list: Value = serde_json::from_str(json)?;
    let images = list["images"].as_array().context("a list of images")?.iter();
    let complete = images.filter(|image| image["complete"] == true);
    let name = |image: &Value| Some(format!("{}:{}", image["repository"].as_str()?, image["tag"].as_str()?));
    complete.map(|image| name(image).context("a name")).collect()
}

fn pull_without_sources(fixture: &Fixture, images: &[String]) -> Result<()> {
    fixture.infra().stop_sources()?;
    object_store::pull_all(fixture, &fixture.cluster().nodes()?[1], images)
}

/// Returns the fields that a script can read in the JSON output of `kuik`, each with its command and its type.
fn json_fields(image: &str, kuik: impl Fn(&[&str]) -> Result<String>) -> Result<BTreeSet<String>> {
    let commands: [&[&str]; 4] = [&["status"], &["images"], &["explain", image], &["history", image]];
    let mut fields = BTreeSet::new();
    for command in commands {
        let output = kuik(&[command, &["--output=json"]].concat())?;
        add_fields(&mut fields, command[0], &serde_json::from_str(&output)?);
    }
    Ok(fields)
}

fn add_fields(fields: &mut BTreeSet<String>, path: &str, value: &Value) {
    let kind = match value {
        Value::Object(object) => {
            let add = |(key, value)| add_fields(fields, &format!("{path}.{key}"), value);
            return object.iter().for_each(add);
        }
        Value::Array(items) => {
            let add = |item| add_fields(fields, &format!("{path}[]"), item);
            return items.iter().for_each(add);
        }
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    fields.insert(format!("{path}: {kind}"));
}
