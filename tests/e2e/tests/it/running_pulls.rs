//! `kuik top` and the page show the pulls that are running, and what each waits for.

use std::io::Write;
use std::net::TcpStream;

use e2e::{http, wait};
use serde_json::Value;
use testkit::{Image, image};

use crate::faults::world::{HOST, RECOVERY_MAX, World, blob_url, name};
use crate::page::browser::{Browser, Input};

/// More than the buffers of a connection hold.
const LAYER_BYTES: usize = 24 << 20;

/// Starts a cluster, and pulls the manifest of a large image.
fn begin_pull() -> (World, Image) {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let image = image("large").tag("1").random_layer(LAYER_BYTES, 1).build();
    world.source.push(&image);
    world.pull_manifest(&image);
    (world, image)
}

/// Requests the layer, and never reads it.
fn request_layer(world: &World, image: &Image) -> TcpStream {
    let mut client = TcpStream::connect(world.cluster.authority()).unwrap();
    let path = blob_url("", image, image.largest_blob().0);
    write!(client, "GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n").unwrap();
    client
}

/// Waits until the running pulls have these limits, and returns the first pull.
fn wait_limited_by(world: &World, limits: &[&str]) -> Value {
    let url = format!(
        "{}/api/v1/running-pulls",
        world.cluster.page_url().trim_end_matches('/')
    );
    let listed = || {
        let document: Value = serde_json::from_slice(&http::get_bytes(&url)?)?;
        let pulls = document["pulls"].as_array().unwrap();
        let is_so =
            pulls.iter().map(|pull| &pull["limit"]).eq(limits) && pulls.iter().all(|pull| pull["bytes_done"] != 0);
        Ok(is_so.then(|| document["pulls"][0].clone()))
    };
    wait::until(RECOVERY_MAX, &format!("pulls that are limited by {limits:?}"), listed).unwrap()
}

#[test]
fn pull_is_limited_by_the_registry_and_then_by_its_client() {
    let (world, image) = begin_pull();
    world.source.limit_rate(Some(50_000));
    let client = request_layer(&world, &image);
    let pull = wait_limited_by(&world, &["registry"]);
    assert_eq!(pull["image"], name(&image));
    assert!(pull["bytes_done"].as_u64().unwrap() <= world.source.bytes_sent(image.largest_blob().0));
    assert!(
        pull["bytes_total"].as_u64().unwrap().abs_diff(LAYER_BYTES as u64) < 100_000,
        "{pull}"
    );

    world.source.limit_rate(None);
    wait_limited_by(&world, &["node"]);
    let top = String::from_utf8(world.cluster.kuik_text(&["top", "--once"]).unwrap()).unwrap();
    let has_lines = top.contains(&format!("a client pulls {}", name(&image))) && top.contains("of at most 24.0 MiB");
    assert!(has_lines && top.contains("the node is the limit"), "{top}");
    drop(client);
    wait_limited_by(&world, &[]);
}

#[test]
#[ignore = "needs a browser"]
fn overview_lists_a_running_pull() {
    let (world, image) = begin_pull();
    world.source.limit_rate(Some(50_000));
    let _client = request_layer(&world, &image);
    wait_limited_by(&world, &["registry"]);
    let browser = Browser::start(Input::Mouse);
    browser.open(world.cluster.page_url());
    browser.expect(&["Running pulls", &name(&image), "of at most 24", "the registry"]);
}
