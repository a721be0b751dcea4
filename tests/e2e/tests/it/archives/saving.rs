//! Saving from registries, without a cache.

use std::time::Duration;

use testkit::{Auth, Fault, On, Stage};

use super::*;

#[test]
fn skopeo_reads_a_tar_and_a_directory_with_unchanged_digests() {
    let multi = multi_platform();
    let laptop = Laptop::with(&[&multi, &signature_of(&multi)]);
    for (output, transport, mode) in [("a.tar", "oci-archive", "600"), ("a/", "oci", "700")] {
        let saved = laptop.sh(0, &format!("save -o {output} {HOST}/multi:1 --platform linux/arm64"));
        assert_has(&saved, "B, linux/arm64, 1 attachment\n");
        let image = format!("{transport}:{output}:{HOST}/multi:1");
        assert_has(
            &laptop.sh(0, &format!("skopeo inspect --raw {image} | sha256sum")),
            multi.root().encoded(),
        );
        laptop.sh(
            0,
            &format!("skopeo --insecure-policy --override-arch arm64 copy {image} dir:copy"),
        );
        assert_eq!(laptop.sh(0, &format!("stat -c %a {output}")).trim(), mode);
    }
    assert!(
        !laptop
            .sh(0, "tar -tf a.tar")
            .contains(multi.child("linux/amd64").encoded())
    );
    assert_has(
        &laptop.sh(1, &format!("save -o b.tar {HOST}/multi:1 --platform amd64,s390x")),
        "linux/s390x is not in",
    );
    assert_eq!(laptop.sh(0, "ls"), "a\na.tar\ncopy\nkuik.toml\n");
}

#[test]
fn image_that_answers_for_the_tag_of_its_referrers_is_no_attachment() {
    let multi = multi_platform();
    let laptop = Laptop::with(&[&multi]);
    for digest in multi.manifests().keys() {
        let tag_of_referrers = digest.as_str().replace(':', "-");
        laptop.source.tag("multi", &tag_of_referrers, digest);
    }
    let saved = laptop.sh(0, &format!("save -o a.tar {HOST}/multi:1 --platform linux/arm64"));
    assert_has(&saved, "B, linux/arm64\n");
    let files = laptop.sh(0, "tar -tf a.tar");
    assert!(!files.contains(multi.child("linux/amd64").encoded()), "{files}");
}

#[test]
fn killed_save_leaves_no_archive_and_its_repetition_fetches_only_the_rest() {
    let image = app("1", 1);
    let (laptop, (layer, _)) = (Laptop::with(&[&image]), image.largest_blob());
    let save = format!("save -o a.tar {HOST}/app:1");
    laptop
        .source
        .fault(On::blob(layer), Fault::Hang(Stage::Body { after_bytes: 150_000 }));
    let (kuik, unfinished) = (
        e2e::program("kuik").unwrap(),
        format!("a.tar.partial/blobs/sha256/{}.partial", layer.encoded()),
    );
    let second = laptop.sh(
        0,
        &format!("{kuik:?} {save} --config kuik.toml & until [ -s {unfinished} ]; do sleep 0.1; done; ! {save}; kill -9 $!; wait"),
    );
    assert_has(&second, "another command is writing it");
    assert!(!laptop.path("a.tar").exists());

    laptop.source.lift_all();
    let sent_before = laptop.source.bytes_sent(layer);
    laptop.sh(0, &save);
    assert!(laptop.source.bytes_sent(layer) - sent_before < 200_000);
    laptop.source.forget_requests();
    laptop.sh(0, &format!("cp a.tar first.tar; {save}; cmp a.tar first.tar"));
    assert_eq!(laptop.source.count(&On::blobs()), 0);
}

#[test]
fn save_continues_past_a_failure_and_drops_nothing_of_an_earlier_archive() {
    let (old, new) = (app("1", 1), app("2", 2));
    let laptop = Laptop::with(&[&old]);
    laptop
        .source
        .fault(On::blob(old.largest_blob().0).times(1), Fault::FlipByte { at: 9 });
    let save = format!("save -o a.tar {HOST}/app:2 {HOST}/app:1");
    assert_has(&laptop.sh(1, &save), &format!("error: not saved: {HOST}/app:2\n"));

    laptop.source.remove("app");
    laptop.source.push(&new);
    assert_has(&laptop.sh(1, &format!("{save} --overwrite")), "the last copy");
    assert_has(
        &laptop.sh(1, &format!("save -o a.tar {HOST}/app:2")),
        &format!("content of {HOST}/app:1 that the new archive would lack"),
    );
    let layer = old.largest_blob().0.encoded();
    assert_has(
        &laptop.sh(0, &format!("tar -xOf a.tar blobs/sha256/{layer} | sha256sum")),
        layer,
    );
    laptop.sh(0, &format!("save -o a.tar {HOST}/app:2 --overwrite"));
    assert_has(
        &laptop.sh(1, &format!("save -o b.tar {HOST}/app:2 --platform arm64")),
        "linux/arm64 is not in",
    );
    assert_has(&laptop.sh(1, &format!("save -o kuik.toml {HOST}/app:2")), "it exists");
    assert_has(&laptop.sh(1, &format!("save -o . {HOST}/app:2")), "has other files");
}

#[test]
fn registry_of_v1_has_the_images_under_their_full_names() {
    let laptop = Laptop::with(&[&image("corp.test-5000/shop/api").tag("41").layer("api").build()]);
    let url = laptop.source.url();
    laptop.sh(
        0,
        &format!("echo corp.test:5000/shop/api:41 | kuik save -o v1.tar --from {url} --file -"),
    );
    assert_has(
        &laptop.sh(0, "tar -xOf v1.tar index.json"),
        "\"corp.test:5000/shop/api:41\"",
    );
}

#[test]
fn logins_come_from_dockers_file_or_its_helper() {
    let auth = Auth::Token {
        account: Some(("robot".into(), "secret".into())),
        lifetime: Duration::from_secs(300),
    };
    let (laptop, save) = (
        Laptop::start(Some(auth), &[&app("1", 1)]),
        format!("save -o a.tar {HOST}/app:1"),
    );
    laptop.sh(1, &save);
    let helper = r#"#!/bin/sh
        [ "$1 $(cat)" = 'get registry.test' ] && echo '{"Username": "robot", "Secret": "secret"}'"#;
    std::fs::write(laptop.path("docker-credential-test"), helper).unwrap();
    for logins in [
        r#"{"auths": {"registry.test": {"username": "robot", "password": "secret"}}}"#,
        r#"{"auths": {"registry.test": {}}, "credsStore": "test"}"#,
    ] {
        laptop.sh(0, &format!("chmod +x docker-*; echo '{logins}' >config.json; {save}"));
    }
}

#[test]
fn save_and_warm_show_the_tags_that_they_choose() {
    let images = ["1.2", "1.9", "1.10", "1.11-rc1", "2.0"].map(|tag| app(tag, 1));
    let (laptop, choice) = (
        Laptop::with(&images.each_ref()),
        format!("{HOST}/app --tags 1.* --highest 2"),
    );
    let saved = laptop.sh(0, &format!("save -o a.tar {choice}"));
    assert!(
        saved.contains("chose 1.10, 1.9\n") && saved.matches("is saved").count() == 2,
        "{saved}"
    );

    let cluster = Cluster::builder()
        .nodes(1)
        .upstream(HOST, &laptop.source.url())
        .start()
        .unwrap();
    expect(&cluster, &format!("warm {choice}"), (0, "chose 1.10, 1.9\n"));
    assert_eq!(
        Vec::from_iter(cluster.images().unwrap().into_iter().map(|image| image.tag)),
        ["1.10", "1.9"]
    );
}

#[test]
fn lost_platform_is_reported_and_its_earlier_archive_stays() {
    let multi = multi_platform();
    let (laptop, save) = (Laptop::with(&[&multi]), format!("save {HOST}/multi:1 --overwrite -o"));
    laptop.sh(0, &format!("{save} whole.tar"));
    let index = multi.manifests()[multi.root()].parse().unwrap();
    laptop
        .source
        .fault(On::manifest(index.children()[0].digest.as_str()), Fault::Status(404));

    // The earlier archive provides the platform.
    assert_has(&laptop.sh(0, &format!("{save} whole.tar")), "linux/amd64, linux/arm64");
    for _ in 0..2 {
        let output = laptop.sh(1, &format!("{save} part.tar"));
        assert_has(&output, "has lost linux/amd64");
        assert_has(&output, "wrote part.tar with 1 image");
    }
}

#[test]
fn name_is_not_dropped_although_another_has_the_same_content() {
    let laptop = Laptop::with(&[&app("1", 1)]);
    laptop.source.tag("app", "prod", app("1", 1).root());
    laptop.sh(0, &format!("save -o a.tar {HOST}/app:1 {HOST}/app:prod"));
    assert_has(
        &laptop.sh(1, &format!("save -o a.tar {HOST}/app:1")),
        "app:prod that the new archive would lack",
    );
}
