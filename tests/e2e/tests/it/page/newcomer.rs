//! A newcomer's first minutes: charts that fit them, tags under their repository, buttons that copy, and the manual.

use std::path::Path;

use serde_json::json;
use testkit::Image;

use super::browser::{Browser, Input};
use super::looks;
use super::scene::{NGINX, REDIS, sized};
use crate::faults::world::World;

const NEWER_NGINX: &str = "registry.test/library/nginx:2";
const COUNT_COLUMNS: &str = "return document.querySelector('.tooltips').children.length";
/// Gives the cache a past: one request in the 20th step from the end of the last 24 hours.
const ADD_OLD_REQUEST: &str = "const original = fetch;
    window.fetch = async (url, options) => {
        const response = await original(url, options);
        if (!String(url).endsWith('traffic?period=24h')) return response;
        const traffic = await response.json();
        traffic.steps.at(-20).hits = 1;
        return Response.json(traffic);
    }";

#[test]
#[ignore = "needs a browser"]
fn charts_fit_the_time_with_requests_unless_a_period_is_chosen() {
    let (world, browser, _) = start(&[NGINX]);
    let n_columns = || browser.run(COUNT_COLUMNS, &[]).as_u64().unwrap();
    browser.open(world.cluster.page_url());
    browser.expect(&["The last 5 minutes"]);
    assert!((12..40).contains(&n_columns()), "{} of 60 steps", n_columns());

    browser.choose("24h");
    browser.expect(&["The last 24 hours"]);
    browser.open(&browser.url());
    browser.expect(&["The last 24 hours"]);
    assert_eq!(n_columns(), 48);

    browser.choose("Auto");
    browser.expect(&["The last 5 minutes"]);
    browser.run(ADD_OLD_REQUEST, &[]);
    browser.expect(&["The last 24 hours"]);
    assert_eq!(n_columns(), 20);
}

#[test]
#[ignore = "needs a browser"]
fn tags_are_grouped_and_names_and_digests_are_copied() {
    let (world, browser, images) = start(&[NGINX, REDIS, NEWER_NGINX]);
    let list = format!("{}/#/images", world.cluster.page_url());
    browser.open(&list);
    browser.expect(&["registry.test/library/nginx 2 images :1 Served", ":2 Served", REDIS]);
    for width in [390, 1280] {
        looks::check(&browser, "grouped", "light", width);
    }

    // The images grow in the order in which they were pulled, so redis is between the tags of nginx.
    browser.choose("Size");
    browser.expect(&[NGINX, NEWER_NGINX]);
    let names = "return [...document.querySelectorAll('[data-row]')].map((link) => link.textContent)";
    assert_eq!(browser.run(names, &[]), json!([NEWER_NGINX, REDIS, NGINX]));

    browser.open(&list);
    browser.choose(&format!("Copy {NEWER_NGINX}"));
    browser.expect(&[&format!("Copied {NEWER_NGINX}")]);
    assert_eq!(browser.clipboard(), NEWER_NGINX);

    browser.choose(NGINX);
    browser.choose("Copy the digest");
    browser.expect(&["Copied sha256:"]);
    assert_eq!(browser.clipboard(), images[0].root().as_str());
}

#[test]
#[ignore = "needs a browser"]
fn each_view_links_to_its_page_of_the_manual() {
    let (world, browser, _) = start(&[NGINX]);
    let image = format!("image?name={NGINX}");
    let views = [
        ("", "docs/guides/page.md"),
        ("images", "docs/guides/page.md"),
        (image.as_str(), "docs/guides/pin-and-remove.md"),
        ("nodes", "docs/guides/scale-and-drain.md"),
        ("sources", "docs/runbooks/outage.md"),
        ("removals", "docs/reference/retention.md"),
        ("prefetches", "docs/guides/prefetch.md"),
    ];
    let has_section = "const section = new URLSearchParams(location.hash.split('?')[1]).get('section');
        return !section || Boolean(document.querySelector(`[data-anchor=${section}]`))";
    for (view, page) in views {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(page)).unwrap();
        let title = text.lines().next().unwrap().replace(['#', '`'], "");
        browser.open(&format!("{}/#/{view}", world.cluster.page_url()));
        browser.expect(&["Updated at"]);
        browser.choose("Manual");
        browser.expect(&[title.trim(), &format!("This is {page} of")]);
        assert_eq!(browser.run(has_section, &[]), true, "{}", browser.url());
        assert!(!browser.text().contains("]("), "{page}: {}", browser.text());
    }
    for width in [390, 1280] {
        looks::check(&browser, "manual", "light", width);
    }
    assert_eq!(browser.messages(), [] as [String; 0]);
}

/// Starts a cache that has these images, each larger than the one before it.
fn start(names: &[&str]) -> (World, Browser, Vec<Image>) {
    let world = World::start(|builder, _| builder.nodes(1));
    let mut images = Vec::new();
    for (at, name) in names.iter().enumerate() {
        let image = sized(name, at + 1, at as u64);
        world.source.push(&image);
        world.cache(&image);
        images.push(image);
    }
    (world, Browser::start(Input::Mouse), images)
}
