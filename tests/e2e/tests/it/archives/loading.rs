//! Loading into a cache whose registries are offline.

use std::fs;
use std::time::Duration;

use e2e::http;
use oci::{Digest, MediaType};
use serde_json::json;
use testkit::On;

use super::*;

#[test]
fn air_gap_serves_an_archive_with_its_signatures_and_hands_it_back() {
    let (multi, app) = (multi_platform(), app("1", 3));
    let signature = signature_of(&multi);
    let laptop = Laptop::with(&[&multi, &app, &signature]);
    laptop.sh(0, &format!("save -o a.tar {HOST}/app:1 {HOST}/multi:1"));
    laptop.source.forget_requests();
    let (cluster, load) = (
        laptop.air_gap("").with_copies().start().unwrap(),
        format!("load {}", laptop.path("a.tar").display()),
    );
    expect(&cluster, &format!("{load} --dry-run"), (3, "multi:1 is absent"));

    expect(&cluster, &load, (0, "multi:1 is loaded"));

    for node in 0..3 {
        assert_eq!(
            cluster
                .stored_copies(node, app.largest_blob().0.as_str())
                .unwrap()
                .len(),
            1
        );
    }
    let get = |path: String| http::get_bytes(&format!("{}/v2/{HOST}/app/{path}", cluster.proxy_url()));
    for typo in 0..10 {
        assert_has(
            &get(format!("manifests/typo{typo}")).unwrap_err().to_string(),
            "it is offline (upstream.offline), so images that are not cached need kuik load [Offline]",
        );
    }
    let fails_within_a_second = |typo: u8| {
        let url = format!("{}/v2/{HOST}/typo{typo}/manifests/1", cluster.proxy_url());
        http::get_bytes_within(Duration::from_secs(1), &url)
            .is_err_and(|error| error.to_string().contains("it is offline"))
    };
    assert!((0..3).any(fails_within_a_second));
    assert_has(
        &get(format!("manifests/{}", signature_of(&app).tag()))
            .unwrap_err()
            .to_string(),
        ": 404: ",
    );
    let listed = cluster.kuik(&["images"]).unwrap();
    assert_eq!(
        ["pinned", "offline", "stale"].map(|mark| listed["images"][0][mark] == true),
        [true, true, false]
    );
    assert!(listed["by_digest"][0].is_null(), "{listed}");
    expect(&cluster, "check", (0, "3 offline"));
    expect(&cluster, &load, (0, "sent 0 B"));
    laptop.sh(
        0,
        &format!(
            "kuik save -o b.tar --cached --only only-copy --data {:?}; cmp a.tar b.tar",
            cluster.data()
        ),
    );
    [&multi, &app, &signature]
        .iter()
        .for_each(|image| assert_serves(&cluster, image));
    assert_eq!(laptop.source.count(&On::everything()), 0);
    for node in cluster.nodes() {
        let metrics = http::get_bytes(&format!("{}/metrics", node.admin)).unwrap();
        assert_has(&String::from_utf8(metrics).unwrap(), "node_stale_answers_total 0");
    }
}

#[test]
fn damaged_archive_names_the_image_and_the_blob_and_leaves_no_tag() {
    let (laptop, app) = (Laptop::with(&[]), app("1", 1));
    let (archive, cluster) = (laptop.archive(&app), laptop.air_gap("").nodes(1).start().unwrap());
    let (whole, layer) = (fs::read(&archive).unwrap(), app.largest_blob().0);
    let mut flipped = whole.clone();
    flipped[100_000] ^= 1;
    for (bytes, error) in [
        (
            &flipped[..],
            format!("{HOST}/app:1 failed: blob {layer}: its bytes do not match"),
        ),
        (
            &whole[..100_000],
            format!("truncated at blobs/sha256/{}", layer.encoded()),
        ),
        (&whole[..100_000], format!("{HOST}/app:1 failed: blob ")),
        (b"", "it is empty".to_owned()),
        (b"registry.test/app:1\n", "no tar file".to_owned()),
        (b"\x28\xb5\x2f\xfd", "is truncated".to_owned()),
    ] {
        fs::write(&archive, bytes).unwrap();
        expect(&cluster, &format!("load {archive}"), (1, &error));
    }
    assert_eq!(cluster.images().unwrap(), []);
}

#[test]
fn platform_without_its_own_layers_is_left_out_but_half_a_platform_is_damage() {
    let amd64 = image("app").platform("linux/amd64").layer("shared").layer("amd");
    let app = amd64
        .platform("linux/arm64")
        .layer("shared")
        .layer("arm 1")
        .layer("arm 2")
        .build();
    let laptop = Laptop::with(&[&app]);
    let cluster = laptop.air_gap("").nodes(1).start().unwrap();
    laptop.sh(0, &format!("save -o a/ {}", name(&app)));
    for (layer, expected) in [
        (b"arm 1", (1, "is not in the archive")),
        (b"arm 2", (0, "B, linux/amd64\n")),
    ] {
        fs::remove_file(laptop.path("a/blobs/sha256").join(Digest::sha256(layer).encoded())).unwrap();
        expect(&cluster, &format!("load {}", laptop.path("a").display()), expected);
    }
}

#[test]
fn archives_of_skopeo_load_in_every_form() {
    let twice: &[(&str, &[u8])] = &[("file", b"the same layer is a link in Docker's format")];
    let (laptop, app) = (Laptop::with(&[]), image("app").files(twice).files(twice).build());
    let (archive, cluster) = (laptop.archive(&app), laptop.air_gap("").nodes(1).start().unwrap());
    let start = format!(
        "copy() {{ skopeo --insecure-policy copy -q oci-archive:{archive} $1; }}; load() {{ kuik load --data {:?} \"$@\"; }}",
        cluster.data()
    );
    for (number, script) in (0..).zip([
        "copy oci-archive:a.tar:$name; load a.tar",
        "gzip a.tar; load a.tar.gz --name $name",
        "cat a.tar.gz | load - --name $name",
        "copy oci:layout:latest; load layout 2>&1 | grep -e --name; load layout --name $name",
        "tar -cf nested.tar ./layout; load nested.tar --name $name",
        "copy dir:files; load files --name $name",
        "copy docker-archive:docker.tar:$name; load docker.tar 2>&1 | grep 'digests are new'; load docker.tar --dry-run",
    ]) {
        let name = format!("{HOST}/app:form-{number}");
        laptop.sh(0, &format!("name={name}; {start}; {script}"));
        let digest = pulled(cluster.proxy_url(), &name).unwrap().top;
        assert_eq!(digest == app.root().as_str(), !script.contains("docker"), "{script}");
    }
    expect(
        &cluster,
        &format!("load {archive} --name localhost/app:1"),
        (1, "rename it"),
    );
    expect(
        &cluster,
        &format!("load {archive} --name {HOST}/app@{}", Digest::sha256(b"")),
        (1, "another digest"),
    );
}

#[test]
fn referrer_and_large_manifest_travel_from_cache_to_cache() {
    let (laptop, signed) = (Laptop::with(&[]), app("1", 1));
    let referrer = app("referrer", 2).written_as(|mut manifest| {
        manifest["subject"] = json!({"mediaType": MediaType::OCI_MANIFEST, "digest": signed.root(), "size": 1});
        manifest["artifactType"] = "application/vnd.test.signature".into();
        manifest.to_string() + &" ".repeat(100_000)
    });
    let [first, second] = [(); 2].map(|()| laptop.air_gap("").nodes(1).start().unwrap());
    for image in [&signed, &referrer] {
        expect(&first, &format!("load {}", laptop.archive(image)), (0, "is loaded"));
    }
    let both = laptop.path("both.tar").display().to_string();
    expect(
        &first,
        &format!("save --cached -o {both} {HOST}/app:1"),
        (0, "1 attachment"),
    );
    expect(&second, &format!("load {both}"), (0, "1 attachment"));

    let list = http::get_bytes(&format!(
        "{}/v2/{HOST}/app/referrers/{}",
        second.proxy_url(),
        signed.root()
    ))
    .unwrap();
    assert_has(&String::from_utf8(list).unwrap(), "application/vnd.test.signature");
    e2e::image::fetch_manifest_and_blobs(second.proxy_url(), &format!("{HOST}/app"), referrer.root().as_str()).unwrap();
}

#[test]
fn signatures_and_platforms_are_never_dropped_silently() {
    let (multi, for_amd) = (multi_platform(), image("multi").tag("1").layer("amd").build());
    let laptop = Laptop::with(&[&multi, &signature_of(&multi)]);
    let cluster = laptop.air_gap("").nodes(1).start().unwrap();
    let damage = format!(
        "echo damaged! >a/blobs/sha256/{}",
        Digest::sha256(b"signature").encoded()
    );
    laptop.sh(0, &format!("save -o a/ {}; {damage}", name(&multi)));
    expect(
        &cluster,
        &format!("load {}", laptop.path("a").display()),
        (1, "do not match"),
    );
    assert_eq!(cluster.images().unwrap(), []);

    expect(
        &cluster,
        &format!("load {}", laptop.archive(&signature_of(&multi))),
        (0, "is loaded"),
    );
    expect(
        &cluster,
        &format!("save --cached -o {}", laptop.path("b.tar").display()),
        (0, ".sig is saved"),
    );

    expect(
        &cluster,
        &format!("load {}", laptop.archive(&for_amd)),
        (0, "is loaded"),
    );
    expect(
        &cluster,
        &format!("load {} --missing", laptop.archive(&multi)),
        (0, "for linux/arm64, so keep the archive"),
    );
}
