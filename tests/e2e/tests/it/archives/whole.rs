//! A load is whole or leaves its tag alone, and `check` and `save` cover what only the cache has.

use std::thread;

use e2e::http;
use oci::MediaType;
use serde_json::json;
use testkit::{Fault, Limits, On, Route};

use super::*;
use crate::faults::world::World;

fn referrer_of(subject: &Image, artifact: Image) -> Image {
    artifact.written_as(|mut manifest| {
        manifest["subject"] = json!({"mediaType": MediaType::OCI_MANIFEST, "digest": subject.root(), "size": 1});
        manifest["artifactType"] = "application/vnd.test.sbom".into();
        manifest.to_string()
    })
}

/// Returns an archive with an image and its referrer.
fn archive_with(laptop: &Laptop, image: &Image, referrer: &Image) -> String {
    let [own, attached] = [image, referrer].map(|image| laptop.archive(image));
    let without_tag = r#"s/"annotations":{[^}]*},\?//; s/,}/}/g"#;
    laptop.sh(
        0,
        &format!(
            "mkdir both; tar -xf {attached} -C both; sed -i '{without_tag}' both/index.json; rm both/manifest.json
                  tar -cf both.tar -C both .; tar -Af both.tar {own}"
        ),
    );
    laptop.path("both.tar").display().to_string()
}

#[test]
fn tag_stays_if_an_attachment_does_not_fit() {
    let (laptop, old, new) = (Laptop::with(&[]), app("1", 1), app("1", 2));
    let sbom = referrer_of(&new, image("app").tag("sbom").random_layer(170 << 20, 3).build());
    let cluster = laptop
        .air_gap("storage.quota_bytes = 201326592")
        .nodes(1)
        .start()
        .unwrap();
    expect(&cluster, &format!("load {}", laptop.archive(&old)), (0, "is loaded"));

    let update = archive_with(&laptop, &new, &sbom);
    expect(
        &cluster,
        &format!("load {update} --replace"),
        (1, "not loaded: registry.test/app:1"),
    );

    assert_serves(&cluster, &old);
}

#[test]
fn artifact_never_replaces_an_image() {
    let (laptop, app) = (Laptop::with(&[]), app("1", 1));
    let cluster = laptop.air_gap("").nodes(1).start().unwrap();
    expect(&cluster, &format!("load {}", laptop.archive(&app)), (0, "is loaded"));
    let chart = image("app").tag("1").layer("chart").build().written_as(|mut manifest| {
        manifest["config"] = manifest["layers"][0].clone();
        manifest.to_string()
    });

    expect(
        &cluster,
        &format!("load {} --replace", laptop.archive(&chart)),
        (1, "artifact cannot replace"),
    );

    assert_serves(&cluster, &app);
}

#[test]
fn loaded_referrer_is_listed_although_the_registry_has_lost_its_image() {
    let (laptop, signed) = (Laptop::with(&[]), app("1", 1));
    let sbom = referrer_of(&signed, app("sbom", 2));
    let archive = archive_with(&laptop, &signed, &sbom);
    let world = World::start(|cluster, _| cluster.nodes(1));
    // The registry knows the repository, and so answers with an empty list.
    world.source.push(&app("other", 3));
    expect(&world.cluster, &format!("load {archive}"), (0, "1 attachment"));

    let url = format!(
        "{}/v2/{HOST}/app/referrers/{}",
        world.cluster.proxy_url(),
        signed.root()
    );
    // The cached list must also outlast a moment in which the registry does not say whether it has the image.
    let unclear = world
        .source
        .fault(On::manifest(signed.root().as_str()), Fault::Status(400));
    http::get_bytes(&url).unwrap();
    assert!(unclear.hits() > 0);
    unclear.lift();
    for _ in 0..2 {
        assert_has(
            &String::from_utf8(http::get_bytes(&url).unwrap()).unwrap(),
            sbom.root().as_str(),
        );
    }
    assert!(
        world
            .source
            .requests()
            .iter()
            .any(|request| matches!(request.route, Route::Referrers(_)))
    );
}

#[test]
fn of_two_loads_only_one_gets_a_tag_and_check_finds_all_offline_images_cached() {
    const N_IMAGES: u64 = 40;
    let laptop = Laptop::with(&[]);
    let cluster = laptop.air_gap("").nodes(1).start().unwrap();
    for side in ["a", "b"] {
        let push = |number| {
            let image = image(&format!("app{number}"))
                .tag("1")
                .layer(format!("{side}{number}"))
                .build();
            laptop.source.push(&image);
            name(&image)
        };
        laptop.sh(
            0,
            &format!(
                "save -o {side}.tar {}",
                Vec::from_iter((0..N_IMAGES).map(push)).join(" ")
            ),
        );
    }

    let load = |file| {
        cluster
            .kuik_output(&["load", laptop.path(file).to_str().unwrap()])
            .unwrap()
            .stdout
    };
    let printed = thread::scope(|scope| {
        ["a.tar", "b.tar"]
            .map(|file| scope.spawn(move || load(file)))
            .map(|load| load.join().unwrap())
    });

    let printed = String::from_utf8(printed.concat()).unwrap();
    assert_eq!(printed.matches(" is loaded").count() as u64, N_IMAGES, "{printed}");
    expect(&cluster, "check", (0, "checked 40 images: 40 offline"));
}

#[test]
fn versions_that_only_the_cache_has_are_checked_saved_and_not_dropped_silently() {
    let laptop = Laptop::with(&[]);
    let cluster = laptop.air_gap("").nodes(1).start().unwrap();
    let versions = [1, 2, 3, 4].map(|seed| app("1", seed));
    let [first, second, third, fourth] = versions
        .each_ref()
        .map(|version| format!("load --replace {}", laptop.archive(version)));
    let run = |command: &str| text(0, cluster.kuik_output(&Vec::from_iter(command.split(' '))).unwrap());
    for load in [first, second, third] {
        assert!(!run(&load).contains("earlier version"));
    }
    let [oldest, older] = [0, 1].map(|at| format!("{HOST}/app@{}", versions[at].root()));

    let checked = run("check");
    let saved = run(&format!(
        "save --cached --only only-copy -o {}",
        laptop.path("all.tar").display()
    ));
    for version in [&oldest, &older] {
        assert_has(
            &checked,
            &format!(
                "only the cache has this earlier version of a tag: {}",
                &version[..version.len() - 52]
            ),
        );
        assert_has(&saved, &format!("{version} is saved"));
    }

    let advice = format!("first run kuik pin {oldest}");
    let planned = cluster
        .kuik_output(&Vec::from_iter(format!("{fourth} --dry-run").split(' ')))
        .unwrap();
    assert_has(&text(3, planned), &advice);
    run(&format!("pin {oldest}"));
    assert!(!run(&fourth).contains("earlier version"));
    e2e::image::fetch_manifest_and_blobs(cluster.proxy_url(), &format!("{HOST}/app"), versions[0].root().as_str())
        .unwrap();

    let fifth = run(&format!("load --replace {}", laptop.archive(&app("1", 5))));
    assert_has(&fifth, &format!("first run kuik pin {older}"));
}

#[test]
fn repeated_save_finishes_under_a_limit_on_manifests() {
    let multi = |number| {
        let amd64 = image(&format!("app{number}"))
            .tag("1")
            .platform("linux/amd64")
            .random_layer(100, number);
        amd64.platform("linux/arm64").random_layer(100, number + 10).build()
    };
    let images = [0, 1, 2].map(multi);
    let laptop = Laptop::with(&images.each_ref());
    let save = format!(
        "save -o a.tar --no-signatures {}",
        images.each_ref().map(name).join(" ")
    );
    // The nine manifests need three periods with four pulls each.
    for code in [1, 1, 0] {
        laptop.source.set_limits(Limits {
            pulls: Some(4),
            ..Limits::default()
        });
        laptop.sh(code, &save);
    }
    assert_eq!(laptop.source.n_pulls(), 1);
    assert_eq!(laptop.sh(0, "ls"), "a.tar\nkuik.toml\n");
}

#[test]
fn tags_are_chosen_although_a_registry_refuses_a_request_beyond_its_last_page_but_not_if_it_fails() {
    let images = ["1.0", "1.2", "1.1"].map(|tag| app(tag, 1));
    let laptop = Laptop::with(&images.each_ref());
    let cluster = Cluster::builder()
        .nodes(1)
        .upstream(HOST, &laptop.source.url())
        .start()
        .unwrap();
    // The client reads the first page twice before it asks for the tags after that page.
    let answer_further_pages_with = |status| {
        laptop.source.lift_all();
        laptop.source.fault(On::route(Route::Tags), Fault::Status(status));
        laptop
            .source
            .fault(On::route(Route::Tags).times(2), Fault::SetHeaders(Vec::new()));
    };
    let choice = format!("{HOST}/app --tags 1.* --highest 1");
    answer_further_pages_with(405);
    assert_has(&laptop.sh(0, &format!("save -o a.tar {choice}")), "chose 1.2\n");
    answer_further_pages_with(405);
    expect(&cluster, &format!("warm {choice}"), (0, "chose 1.2\n"));
    answer_further_pages_with(500);
    laptop.sh(1, &format!("save -o b.tar {choice}"));
}
