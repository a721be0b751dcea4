//! The forms in which people bring archives, and the names that their images get.

use super::*;

/// Returns an air gap, and the start of a script in which `load` loads into it.
fn start(laptop: &Laptop) -> (Cluster, String) {
    let cluster = laptop.air_gap("").nodes(1).start().unwrap();
    let script = format!("load() {{ kuik load --data {:?} \"$@\"; }}", cluster.data());
    (cluster, script)
}

#[test]
fn every_archive_in_an_input_is_loaded_whatever_its_compression() {
    let laptop = Laptop::with(&[]);
    let (cluster, start) = start(&laptop);
    for (number, script) in (0..).zip([
        "load $a $b",
        "cat $a $b | load -",
        "gzip -c $a $b >both; load both",
        "zstd --long=25 -c $a $b | load -",
        "xz -c $a $b >both; load both",
        "bzip2 -c $a $b >both; load both",
        "cp $a both; tar -Af both $b; load both",
        "mkdir -p s/x/a s/x/b; tar -xf $a -C s/x/a; tar -xf $b -C s/x/b; tar -cf both s; load both",
        "mkdir d; cp $a d/a.tar; zstd -qo d/b.tar.zst $b; echo 7 >d/VERSION; load d 2>&1 | grep 'in them: VERSION'",
        "cp $a a.tar; gzip -c $b >b.tgz; tar -czf both a.tar b.tgz; load both",
    ]) {
        let images = [0, 1].map(|side| app(&format!("{number}-{side}"), 2 * number + side));
        let [a, b] = images.each_ref().map(|image| laptop.archive(image));
        laptop.sh(0, &format!("a={a}; b={b}; {start}; {script}"));
        images.iter().for_each(|image| assert_serves(&cluster, image));
    }
}

#[test]
fn input_that_is_not_read_to_its_end_fails_the_load() {
    let (laptop, first) = (Laptop::with(&[]), app("1", 1));
    let (cluster, start) = start(&laptop);
    let [a, b] = [&first, &app("2", 2)].map(|image| laptop.archive(image));
    let run = |script: &str| laptop.sh(1, &format!("a={a}; b={b}; {start}; {script}"));
    assert_has(
        &run("(cat $a; echo more) | load -"),
        "the data that follows an archive: it is no tar",
    );
    assert_has(&run("mkdir d; cp $a d; touch d/b.tar; load d"), "b.tar: it is empty");
    assert_has(&run("load /dev/zero"), "it is no tar file");
    assert_eq!(cluster.images().unwrap(), []);

    assert_has(
        &run("(cat $a; head -c 1100 $b) | load -"),
        "not loaded: the damaged part of the input",
    );
    assert_serves(&cluster, &first);
}

#[test]
fn advice_about_names_works_when_it_is_followed() {
    let images = ["api", "web"].map(|name| image(name).tag("1").files(&[("name", name.as_bytes())]).build());
    let laptop = Laptop::with(&[]);
    let (cluster, start) = start(&laptop);
    let [a, b] = images.each_ref().map(|image| laptop.archive(image));
    let run = |code, script: &str| {
        let copy = "copy() { skopeo --insecure-policy copy -q oci-archive:$1 $2; }";
        laptop.sh(code, &format!("a={a}; b={b}; {start}; {copy}; {script}"))
    };
    // Returns the flags that the messages suggest, each with a name in place of `IMAGE`.
    let advised = |messages: &str, repository: &str| {
        let flags = messages.lines().filter_map(|line| line.split_once("--name ")).zip(1..);
        let flags =
            flags.map(|((_, value), tag)| format!("--name {}", value.replace("IMAGE", &format!("{repository}:{tag}"))));
        flags.collect::<Vec<_>>().join(" ")
    };
    for (input, write, repository) in [
        ("tags", "copy $a oci:tags:1; copy $b oci:tags:2", "site.test/tags"),
        (
            "x.tar y.tar z.tar",
            "copy $a oci-archive:x.tar:a.test/same:1; copy $b oci-archive:y.tar:a.test/same:1
             copy $a oci-archive:z.tar:a.test/same:1.0",
            "site.test/same",
        ),
    ] {
        let refusal = run(1, &format!("{write}; load {input}"));
        assert_has(
            &run(2, &format!("load {input} --name site.test/one:1")),
            "write --name OLD=NEW",
        );
        run(0, &format!("load {input} {}", advised(&refusal, repository)));
        let served = [1, 2].map(|tag| pulled(cluster.proxy_url(), &format!("{repository}:{tag}")).unwrap().top);
        assert_eq!(served, images.each_ref().map(|image| image.root().to_string()));
    }
    assert!(pulled(cluster.proxy_url(), "a.test/same:1").is_err());
    let renamed = format!("load x.tar y.tar z.tar --name {}=a.test/same:old", images[0].root());
    assert_has(&run(0, &renamed), "a.test/same:1.0 is cached already");

    let refusal = run(
        1,
        "copy $a docker-archive:p.tar:localhost/api:1; copy $b docker-archive:q.tar:localhost/web:1; load p.tar q.tar",
    );
    run(0, &format!("load p.tar q.tar {}", advised(&refusal, "")));
    for name in ["builds.internal/api:1", "builds.internal/web:1"] {
        pulled(cluster.proxy_url(), name).unwrap();
    }
    let same = "load p.tar s.tar --name localhost=b.test";
    let refusal = run(1, &format!("copy $b docker-archive:s.tar:localhost/api:1; {same}"));
    let advice = advised(
        refusal.lines().find(|line| line.contains("--name ")).unwrap(),
        "b.test/second",
    );
    assert_has(&run(0, &format!("{same} {advice}")), "b.test/api:1 is loaded");
    assert_has(
        &run(2, "load p.tar --name quay.test=a.test"),
        "no image in the archive matches quay.test",
    );
    assert_has(
        &run(2, "load p.tar --name localhost/api=a.test/api:2"),
        "write --name localhost/api:1=a.test/api:2",
    );
    assert_has(
        &run(
            2,
            "copy $a docker-archive:r.tar:localhost:5000/api:1; load r.tar --name localhost=a.test",
        ),
        "no image in the archive matches localhost",
    );
}

#[test]
#[ignore = "needs oras"]
fn layout_of_oras_loads_as_one_image_with_its_referrer() {
    let (laptop, source) = (Laptop::with(&[]), e2e::SourceRegistry::start().unwrap());
    let (cluster, start) = start(&laptop);
    let at_source = format!("{}/library/docker:1", source.authority());
    let script = format!(
        "{start}; echo sbom >sbom
         oras attach --plain-http --artifact-type application/vnd.test.sbom {at_source} sbom
         oras cp --recursive --from-plain-http --to-oci-layout {at_source} layout:1
         load layout 2>&1 | grep -e '--name IMAGE'
         load layout --name site.test/app:1"
    );
    assert_has(&laptop.sh(0, &script), "1 attachment");
    let digest = pulled(cluster.proxy_url(), "site.test/app:1").unwrap().top;
    let referrers = e2e::http::get_bytes(&format!("{}/v2/site.test/app/referrers/{digest}", cluster.proxy_url()));
    assert_has(
        &String::from_utf8(referrers.unwrap()).unwrap(),
        "application/vnd.test.sbom",
    );
}
