//! `kuik pulls`, which finds the clients that got an image.

use e2e::{Cluster, http, wait};
use serde_json::json;
use testkit::image;

use super::{cached, recall, with_platforms};
use crate::archives::{app, assert_has};
use crate::faults::world::{HOST, RECOVERY_MAX, World, manifest_url, name};
use crate::share::{LOGIN, TOKEN, port};

#[test]
fn first_pull_is_from_the_registry_whichever_cache_node_owns_the_tag() {
    let world = World::start(|cluster, _| cluster.nodes(2));
    let images = Vec::from_iter((0..12).map(|number| {
        image("app")
            .tag(&format!("v{number}"))
            .layer(format!("{number}"))
            .build()
    }));
    for image in &images {
        world.source.push(image);
        http::get_bytes(&manifest_url(&world.cluster.nodes()[0].url, image)).unwrap();
    }
    let report = world.cluster.kuik(&["pulls", &format!("{HOST}/a*:v*")]).unwrap();
    let origins = Vec::from_iter(report["pulls"].as_array().unwrap().iter().map(|pull| &pull["from"]));
    assert_eq!(origins, [&json!("registry"); 12]);
}

#[test]
fn pulls_name_client_image_digest_and_origin_and_outlive_a_restart() {
    let accounts = tempfile::tempdir().unwrap();
    std::fs::write(accounts.path().join("ci"), TOKEN).unwrap();
    let (shared, settings) = port(&format!("accounts_dir = {:?}", accounts.path()));
    let mut world = World::start(|cluster, _| cluster.nodes(1).restart(true).settings(&settings));
    let (image, direct) = (cached(&world, with_platforms("app", 1)), app("2", 2));
    world.source.push(&direct);
    let url = format!("{shared}/v2/{HOST}/app/manifests/1");
    assert_eq!(
        http::request("GET", &url, &[("Authorization", LOGIN)]).unwrap().status,
        200
    );
    world.cluster.restart().unwrap();
    let fall_back = |cluster: &Cluster| e2e::image::digests(cluster.proxy_url(), &name(&direct)).map(drop);
    world.cluster.without(&[0], fall_back).unwrap();

    let origins = |words: &[&str]| -> anyhow::Result<Vec<String>> {
        let report = world.cluster.kuik(&[&["pulls"], words].concat())?;
        let pulls = report["pulls"].as_array().unwrap().iter();
        Ok(pulls.map(|pull| pull["from"].as_str().unwrap().to_owned()).collect())
    };
    assert_eq!(
        origins(&[&name(&image), image.root().as_str(), "local"]).unwrap(),
        ["registry"]
    );
    assert_eq!(origins(&["account/ci"]).unwrap(), ["cache"]);
    let of_page = format!(
        "{}/api/v1/pulls?query=localhost:7439/{}",
        world.cluster.page_url(),
        name(&image)
    );
    assert_has(
        &String::from_utf8(http::get_bytes(&of_page).unwrap()).unwrap(),
        "account/ci",
    );
    let is_reported = || Ok((origins(&[&name(&direct)])? == ["fallback"]).then_some(()));
    wait::until(RECOVERY_MAX, "the pull from the source", is_reported).unwrap();
    assert_has(&recall(&world.cluster, 0, &[&name(&image)]), "account/ci");

    let log = std::fs::read_to_string(world.cluster.data().join("log/node-0.log")).unwrap();
    let line = log
        .lines()
        .find(|line| line.contains("image served") && line.contains("account/ci"));
    for part in [image.root().as_str(), &name(&image), "cache"] {
        assert_has(line.unwrap(), part);
    }
}
