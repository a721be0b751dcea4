//! The page answers the questions that people bring to it, and its actions work: by clicks, and by keys alone.

use fantoccini::key::Key;

use super::browser::{Browser, Input};
use super::scene::{self, BROKEN, NGINX, REDIS, sized, wait_listed};
use crate::faults::world::{CHECK_EXPIRED, World};
use crate::object_store::world::Store;

#[test]
#[ignore = "needs a browser"]
fn questions_are_answered_by_clicks() {
    answer_questions(Input::Mouse);
}

#[test]
#[ignore = "needs a browser"]
fn questions_are_answered_by_keys() {
    answer_questions(Input::Keyboard);
}

fn answer_questions(input: Input) {
    let (world, browser) = (scene::start(|builder| builder), Browser::start(input));
    browser.open(world.cluster.page_url());

    // What breaks if the registry fails now, and why is that image not ready?
    browser.expect(&["If every registry went down now 1 of 3 images would break"]);
    browser.choose(BROKEN);
    browser.expect(&[
        "would fail",
        "1 of 2 stored",
        "Missing",
        "Its registry failed",
        "status 500",
    ]);

    // Are we near the rate limit, and what does the cache save?
    browser.choose("Sources");
    browser.expect(&["34 of 100 pulls left", &format!("requests {} of", scene::saved(&world))]);
    browser.choose("1 of 3 images would break");
    browser.expect(&["1 of 3 images", &format!("{BROKEN} Would fail")]);

    // May this cache node go?
    browser.choose("Nodes");
    browser.expect(&["node-2", "free of", "Yes The other nodes have a quorum"]);

    find_an_image(&browser, input);
    change_images(&world, &browser);
    // The page has asked to remove a pinned image.
    let errors = browser.messages();
    assert!(errors.len() == 1 && errors[0].contains("409"), "{errors:?}");
}

fn find_an_image(browser: &Browser, input: Input) {
    browser.choose("Images");
    browser.choose("Size");
    browser.expect(&["Size", "3 images"]);
    browser.search("library");
    browser.expect(&["2 of 3 images"]);
    // The address has the whole state of the view.
    browser.open(&browser.url());
    browser.expect(&["2 of 3 images"]);
    assert!(
        browser.text().find(NGINX) < browser.text().find(REDIS),
        "{}",
        browser.text()
    );
    match input {
        Input::Mouse => browser.choose(REDIS),
        Input::Keyboard => browser.press(&format!("jjkj{}", Key::Enter)),
    }
    browser.expect(&[REDIS, "would still be served", "source registry"]);
}

/// Begins on the view of redis.
fn change_images(world: &World, browser: &Browser) {
    browser.choose("Pin");
    browser.expect(&["Pinned", "Expires never"]);
    wait_listed(world, REDIS, |row| row["pinned"] == true);
    browser.choose("Remove");
    browser.expect(&["stays, since it is pinned"]);
    browser.choose("Unpin");
    browser.expect(&["is not pinned any more", " Pin "]);

    browser.choose("Check now");
    browser.expect(&["is up to date"]);
    let newer = sized(REDIS, 1, 4);
    world.source.push(&newer);
    std::thread::sleep(CHECK_EXPIRED);
    browser.choose("Check now");
    browser.expect(&["has moved to a new image"]);
    browser.expect(&[&format!("Digest {}", newer.root())]);

    browser.choose("Remove");
    browser.expect(&["Remove this image?"]);
    browser.choose("Remove");
    browser.expect(&["It is deleted after the grace period"]);

    // Why did an image go?
    scene::collect(world, REDIS);
    browser.choose("Removed");
    browser.expect(&[&format!("{REDIS} Removed It was removed by name")]);

    const NEW: &str = "registry.test/team/new:1";
    world.source.push(&sized(NEW, 1, 5));
    browser.choose("Images");
    browser.choose("Warm an image");
    browser.press(&format!("{NEW}{}", Key::Enter));
    browser.expect(&[NEW, "would still be served"]);
    wait_listed(world, NEW, |row| row["complete"] == true);
}

#[test]
#[ignore = "needs a browser"]
fn tag_is_rolled_back_and_its_loss_is_shown() {
    let (world, browser) = (
        World::start(|builder, _| builder.nodes(1)),
        Browser::start(Input::Mouse),
    );
    let [good, bad] = [1, 2].map(|seed| sized(NGINX, 1, seed));
    let short = |image: &testkit::Image| image.root().as_str()[..19].to_owned();
    for image in [&good, &bad] {
        world.source.push(image);
        std::thread::sleep(CHECK_EXPIRED);
        world.assert_pulls(image);
        wait_listed(&world, NGINX, |row| {
            row["digest"] == image.root().as_str() && row["complete"] == true
        });
    }
    browser.open(&format!("{}/#/image?name={NGINX}", world.cluster.page_url()));
    browser.choose("Roll back");
    browser.expect(&[&format!("Pulls get {} until", short(&good))]);
    browser.save_screenshot(&std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("rollback.png"));
    world.assert_pulls(&bad);
    browser.choose("Roll back");
    browser.expect(&["is frozen at", &format!("{} Frozen", short(&good))]);
    world.assert_pulls(&good);

    browser.choose("Cool-down…");
    browser.press(&format!("3d{}", Key::Enter));
    browser.expect(&["has a cool-down of 3d"]);
    browser.choose("Unfreeze");
    browser.expect(&["Pulls follow the registry again"]);
    browser.choose("Unfreeze");
    browser.expect(&["follows its source registry again"]);
    browser.choose("Check now");
    browser.expect(&[&format!("{} Held back", short(&bad)), "still has it in 2 d"]);
    world.assert_pulls(&good);

    world.source.remove(good.repository().as_str());
    std::thread::sleep(CHECK_EXPIRED);
    browser.choose("Check now");
    browser.expect(&[
        "The cache has the only copy. Its registry no longer has it.",
        "a full cache may evict it",
        "to a file: kuik save --cached",
    ]);
    assert_eq!(browser.accessibility_findings(), serde_json::json!([]));
    browser.save_screenshot(&std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("history.png"));
    browser.choose("Overview");
    browser.choose("The cache has the only copy of 1 image");
    browser.expect(&[&format!("{NGINX} Only copy")]);
    browser.choose("Nodes");
    browser.expect(&["1 image (", "MiB) cannot be fetched again."]);
    browser.save_screenshot(&std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("irreplaceable.png"));
}

#[test]
#[ignore = "needs a browser"]
fn pulls_are_searched_and_lead_to_the_reason_of_a_recall() {
    const REASON: &str = "GHSA-test steals <b>tokens</b>";
    let (world, browser) = (scene::start(|builder| builder.nodes(1)), Browser::start(Input::Mouse));
    world.say(&["recall", "--yes", "--reason", REASON, NGINX]);
    browser.open(world.cluster.page_url());
    browser.choose("Pulls");
    browser.expect(&[NGINX, REDIS, "local"]);
    assert_eq!(browser.accessibility_findings(), serde_json::json!([]));
    browser.search("nothing");
    browser.expect(&["No pull matches"]);
    browser.open(&format!("{}/#/pulls?query=nginx", world.cluster.page_url()));
    browser.choose(NGINX);
    browser.expect(&[REASON]);
}

#[test]
#[ignore = "needs a browser"]
fn open_page_follows_the_loss_of_nodes() {
    let world = scene::start(|builder| builder.failover().copies(2));
    let browser = Browser::start(Input::Keyboard);
    let (cluster, page) = (&world.cluster, world.cluster.page_url());
    browser.open(&format!("{page}/#/nodes"));
    browser.expect(&["3 cache nodes; 1 may fail", "Yes The other nodes have a quorum"]);
    browser.press("jj");

    // The first node to go has a replica of the layer of nginx.
    let explained = cluster.kuik(&["explain", NGINX]).unwrap();
    let holders = explained["manifests"][0]["blobs"][1]["held_by"].as_array().unwrap();
    let ordinal = |name: &serde_json::Value| name.as_str().unwrap()["node-".len()..].parse::<usize>().unwrap();
    let holders: Vec<usize> = holders.iter().map(ordinal).collect();
    cluster.pause(holders[0]).unwrap();
    browser.expect(&["1 cache node down", "Unreachable no response"]);
    cluster.kill(holders[0]).unwrap();
    browser.expect(&[
        "1 cache node down",
        "Unreachable",
        "No The other nodes would have no quorum",
    ]);
    let focused = browser.run("return document.activeElement.textContent", &[]);
    assert_eq!(focused, "node-1", "the focus stays while the page changes");

    // Enter waits for the results of the search.
    browser.press(&format!("/nginx{}", Key::Enter));
    browser.expect(&["1 of 3 images"]);
    let focused = || Ok((browser.run("return document.activeElement.textContent", &[]) == NGINX).then_some(()));
    e2e::wait::until(std::time::Duration::from_secs(30), "the focus", focused).unwrap();
    cluster.kill(holders[1]).unwrap();
    browser.expect(&["No quorum", "2 cache nodes down"]);
    let survivor = (0..3).find(|node| !holders[..2].contains(node)).unwrap();
    let has_layer = cluster.kuik(&["explain", NGINX]).unwrap()["cached"] == true;
    browser.expect(&[&format!(
        "{NGINX} {}",
        if has_layer { "One replica" } else { "Would fail" }
    )]);

    cluster.kill(survivor).unwrap();
    browser.expect(&["No data", "start it with kuik up"]);
    assert!(!browser.text().contains(NGINX));
}

#[test]
#[ignore = "long: 60 s, needs a browser and an object store"]
fn object_store_is_shown_and_stops_counting_while_it_is_down() {
    let store = Store::start();
    let world = scene::start(|builder| builder.nodes(1).settings(&store.settings("cache")));
    let (browser, page) = (Browser::start(Input::Mouse), world.cluster.page_url());
    browser.open(&format!("{page}/#/images"));
    browser.expect(&[&format!("{NGINX} Served object store")]);
    browser.choose("Nodes");
    browser.expect(&[
        "Object store OK",
        &store.server.location("cache"),
        "the disks are a cache",
    ]);
    assert_eq!(browser.accessibility_findings(), serde_json::json!([]));

    store.relay.set_fault(e2e::Fault::Reset);
    browser.expect(&["Object store unreachable"]);
    browser.choose("Images");
    browser.expect(&[&format!("{NGINX} Served 1")]);
    browser.choose(NGINX);
    browser.expect(&["2 of 2 stored"]);
    assert_eq!(
        world.cluster.kuik(&["explain", NGINX]).unwrap()["manifests"][0]["blobs"][1]["held_by"],
        serde_json::json!(["node-0"])
    );
}
