//! The banner that every view shows while source registries fail.

use std::time::Duration;

use e2e::{http, wait};
use serde_json::json;
use testkit::{Fault, Image, On};

use super::browser::{Browser, Input};
use super::looks;
use super::scene::{BROKEN, NGINX, sized};
use crate::faults::world::{CHECK_EXPIRED, World, manifest_url};

const DEADLINE: Duration = Duration::from_secs(30);
/// Counts the changes of the banner's live region, each of which a screen reader announces.
const COUNT_ANNOUNCEMENTS: &str = "window.announcements = 0;
    const changes = {childList: true, characterData: true, subtree: true};
    new MutationObserver(() => window.announcements++).observe(document.querySelector('#outage [role=status]'), changes)";
const IS_ON_FIRST_SCREEN: &str = "const {top, bottom} = document.querySelector('#outage').getBoundingClientRect();
    return top >= 0 && bottom > top && bottom <= innerHeight";

#[test]
#[ignore = "needs a browser"]
fn outage_is_on_the_first_screen_of_every_view_until_the_registry_is_back() {
    let (mut world, browser, nginx) = start();
    let missing = sized(BROKEN, 1, 2);
    browser.run(COUNT_ANNOUNCEMENTS, &[]);

    world.stop_source();
    std::thread::sleep(CHECK_EXPIRED);
    (0..3).for_each(|_| world.pull_manifest(&nginx));
    fail_to_pull(&world, &missing);
    browser.expect(&[
        "registry.test is down. In the last hour, the cache rescued 3 pulls in total, and 1 request failed.",
        "Only the 1 cached image would be served",
    ]);
    assert_eq!(
        browser.run("return document.querySelector('.hero.good')", &[]),
        json!(null)
    );
    for (theme, width) in [("light", 390), ("dark", 390), ("dark", 1280), ("light", 1280)] {
        browser.resize(width, 600, 1.0);
        assert_eq!(browser.run(IS_ON_FIRST_SCREEN, &[]), true, "{width}");
        looks::check(&browser, "outage", theme, width);
    }

    fail_to_pull(&world, &missing);
    browser.choose("See which");
    browser.expect(&["registry.test is down.", "connection refused", "3 Show tags 2"]);
    for width in [390, 1280] {
        looks::check(&browser, "outage-sources", "light", width);
    }
    browser.choose("Show tags");
    browser.expect(&["registry.test is down.", &format!("{NGINX} Stale")]);
    assert_eq!(
        browser.run("return window.announcements", &[]),
        1,
        "new counts and other views are not announced"
    );

    world.restart_source();
    world.fresh_answer(&nginx);
    let is_gone = || Ok((browser.run("return document.querySelector('#outage').offsetHeight", &[]) == 0).then_some(()));
    wait::until(DEADLINE, "the end of the banner", is_gone).unwrap();
}

#[test]
#[ignore = "needs a browser"]
fn failing_repository_and_rate_limit_are_not_called_an_outage() {
    let (world, browser, nginx) = start();

    world
        .source
        .fault(On::manifests().repository("team/app"), Fault::Status(500));
    fail_to_pull(&world, &sized(BROKEN, 1, 2));
    browser.expect(&["The last request failed for registry.test/team/app."]);
    assert!(!browser.text().contains("is down"), "{}", browser.text());

    std::thread::sleep(CHECK_EXPIRED);
    world.fresh_answer(&nginx);
    browser.choose("See which");
    browser.expect(&[
        "registry.test has failed for some repositories.",
        "Partly failing registry.test/team/app:",
    ]);

    let too_many = Fault::StatusWith(429, vec![("retry-after", "60".to_owned())]);
    world.source.fault(On::manifests(), too_many);
    std::thread::sleep(CHECK_EXPIRED);
    world.pull_manifest(&nginx);
    browser.expect(&["registry.test is rate limiting."]);
}

/// Starts a cache that has nginx, and opens its overview.
fn start() -> (World, Browser, Image) {
    let world = World::start(|builder, _| builder.nodes(1));
    let nginx = sized(NGINX, 1, 1);
    world.source.push(&nginx);
    world.cache(&nginx);
    let browser = Browser::start(Input::Mouse);
    browser.open(world.cluster.page_url());
    browser.expect(&["The image would still be served"]);
    (world, browser, nginx)
}

fn fail_to_pull(world: &World, image: &Image) {
    let answer = http::get(&manifest_url(world.cluster.proxy_url(), image)).unwrap();
    assert!(answer.status >= 500, "{answer:?}");
}
