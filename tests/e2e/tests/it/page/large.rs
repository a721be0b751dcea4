//! The page on a cluster with 100 000 images.

use std::fs::File;
use std::io::{BufReader, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use e2e::wait;
use meta::{Command, Envelope, MemoryState, PromoteTag, RequestId, SetCandidate, snapshot};
use serde_json::json;
use testkit::Image;

use super::browser::{Browser, Input};
use super::scene::sized;
use crate::faults::world::{HOST, World};
use crate::terminal::Terminal;

const N_REPOSITORIES: u64 = 20;
const N_IMAGES: u64 = 100_000;
const DEADLINE: Duration = Duration::from_secs(600);
/// Notes when the overview first has its verdict, in milliseconds since the navigation began.
const NOTE_FIRST_VIEW: &str = "new MutationObserver(() => {
    const verdict = document.querySelector('.hero h1');
    if (verdict) window.firstView ??= [performance.now(), verdict.textContent];
}).observe(document, {childList: true, subtree: true})";

/// Prints the time of the first view.
#[test]
#[ignore = "long: 135 s, needs a browser and tmux"]
fn first_view_does_not_wait_for_the_list_and_the_list_is_paged() {
    let mut world = World::start(|builder, _| builder.nodes(1).restart(true));
    let images: Vec<Image> = (0..N_REPOSITORIES)
        .map(|number| sized(&format!("{HOST}/team/app-{number}:0"), 1, number))
        .collect();
    for image in &images {
        world.source.push(image);
        world.cache(image);
    }
    let backup = world.cluster.data().join("backup");
    world.cluster.kuik_text(&["backup", backup.to_str().unwrap()]).unwrap();
    add_tags(&backup, &images);
    let terminal = Terminal::start();
    terminal.kuik(&world.cluster, &format!("restore --force {backup:?}"));
    terminal.expect(&["sending the backup [="]);
    terminal.expect(&["exit-0"]);
    world.cluster.wait_restarted(0).unwrap();

    let browser = Browser::start(Input::Mouse);
    browser.devtools(
        "Page.addScriptToEvaluateOnNewDocument",
        &json!({"source": NOTE_FIRST_VIEW}),
    );
    browser.open(world.cluster.page_url());
    browser.expect(&["If every registry went down now"]);
    let first_view = browser.run("return window.firstView", &[]);
    println!("first view, in ms: {first_view}");
    assert!(first_view[1].as_str().unwrap().contains("Checking"), "{first_view}");

    let is_listed = || {
        Ok(browser
            .text()
            .contains("All 100,000 images would still be served")
            .then_some(()))
    };
    wait::until(DEADLINE, "the whole list", is_listed).unwrap();
    browser.open(world.cluster.page_url());
    browser.expect(&["All 100,000 images"]);
    println!(
        "view with the whole list, in ms: {}",
        browser.run("return window.firstView", &[])
    );
    browser.choose("Images");
    browser.choose("Next");
    browser.expect(&["51–100 of 100,000", "team/app-0 50 images on this page"]);
    assert_eq!(
        browser.run("return document.querySelectorAll('[data-row]').length", &[]),
        50
    );
    browser.search("app-19:4999");
    browser.expect(&["1 of 100,000 images"]);
    terminal.kuik(&world.cluster, &format!("backup {backup:?}"));
    terminal.expect(&["saving the state of node-0: "]);
    let listed = world.cluster.kuik(&["images", "app-19:"]).unwrap();
    assert_eq!(
        (listed["images"].as_array().unwrap().len(), &listed["truncated"]),
        (5000, &json!(false))
    );
}

/// Gives the images of a backup more tags, which is much faster than pulling them.
fn add_tags(backup: &Path, images: &[Image]) {
    let mut state = MemoryState::new();
    let store = |mutation| {
        state.apply_mutations([mutation]);
        Ok(())
    };
    snapshot::read(&mut BufReader::new(File::open(backup).unwrap()), store).unwrap();
    let (now_ms, mut sequence) = (reports::text::now_ms(), 0);
    for (number, image) in (N_REPOSITORIES..N_IMAGES).zip(images.iter().cycle()) {
        let repository: oci::Repository = format!("{HOST}/{}", image.repository()).parse().unwrap();
        let tag: oci::Tag = (number / N_REPOSITORIES).to_string().parse().unwrap();
        let candidate = SetCandidate {
            repository: repository.clone(),
            tag: tag.clone(),
            digest: image.root().clone(),
            upstream_etag: None,
            expected_serving: None,
        };
        let promotion = PromoteTag {
            repository,
            tag,
            candidate: image.root().clone(),
            children: Vec::new(),
            versions_kept: None,
        };
        for command in [Command::SetCandidate(candidate), Command::PromoteTag(promotion)] {
            sequence += 1;
            let request = RequestId { client: 1, sequence };
            let (_, mutations) = meta::apply(
                &state,
                &Envelope {
                    request,
                    now_ms,
                    command,
                },
            )
            .unwrap();
            state.apply_mutations(mutations);
        }
    }
    let mut file = BufWriter::new(File::create(backup).unwrap());
    snapshot::write(&state, &mut file).unwrap();
    file.flush().unwrap();
}
