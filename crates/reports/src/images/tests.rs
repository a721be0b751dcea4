//! Tests of the list of images: where it comes from, the outlooks, and the selection.

use serde_json::{Value, json};

use super::*;
use crate::cached_images::CachedImage;
use crate::client::RequestError;

fn image(name: &str) -> Image {
    let (repository, tag) = name.rsplit_once(':').unwrap();
    Image {
        repository: repository.to_owned(),
        tag: tag.to_owned(),
        digest: "sha256:0123456789abcdef".to_owned(),
        complete: true,
        size_bytes: 1 << 20,
        platforms: vec!["linux/amd64".to_owned()],
        replicas: Some(3),
        ..Image::default()
    }
}

fn page(images: Vec<Image>) -> ImagesReport {
    ImagesReport {
        epoch: Some(1),
        copies_per_blob: Some(3),
        images,
        ..ImagesReport::default()
    }
}

fn answer(node: &str, result: Result<ImagesReport, RequestError>) -> Answer<ImagesReport> {
    let node = node.to_owned();
    Answer { node, result }
}

fn catalog(images: Vec<Image>, objects: Option<Vec<Value>>) -> Catalog {
    let mut listing = Listing::of(vec![answer("node-0", Ok(page(Vec::new())))]);
    listing.add(page(images));
    if objects.is_some() {
        listing.environment = Environment::Kubernetes;
    }
    let objects: Option<Vec<CachedImage>> = objects.map(|all| serde_json::from_value(all.into()).unwrap());
    listing.join(objects.as_deref())
}

fn object(image: &str, status: Value) -> Value {
    json!({"spec": {"sourceImage": image}, "status": status})
}

fn names(catalog: &Catalog, query: &Query) -> Vec<String> {
    let (_, rows) = catalog.select(query, 0, usize::MAX);
    rows.iter().map(|row| row.name.clone()).collect()
}

#[test]
fn node_with_the_newest_metadata_is_asked_first() {
    let at = |epoch, applied_index| {
        Ok(ImagesReport {
            epoch,
            applied_index,
            ..ImagesReport::default()
        })
    };
    let listing = Listing::of(vec![
        answer("before the restore", at(Some(1), 90)),
        answer("behind", at(Some(2), 3)),
        answer("down", Err(RequestError::Unreachable("connection refused".to_owned()))),
        answer("newest", at(Some(2), 5)),
    ]);
    assert_eq!(listing.nodes, ["newest", "behind", "before the restore"]);
    assert_eq!(listing.unreachable, ["down"]);
}

#[test]
fn node_of_an_earlier_release_that_continues_a_list_repeats_no_image() {
    let mut listing = Listing::default();
    listing.add(ImagesReport {
        next: Some("a.test/app:1".to_owned()),
        truncated: true,
        ..page(vec![image("a.test/app:1")])
    });
    assert_eq!(listing.next.as_deref(), Some("/images?after=a%2Etest%2Fapp%3A1&"));
    listing.add(ImagesReport {
        images: vec![image("a.test/app:1"), image("a.test/app:2")],
        ..ImagesReport::default()
    });
    assert_eq!((listing.len(), listing.has_more()), (2, false));
}

#[test]
fn worst_outlook_comes_first_with_its_reason() {
    let with = |name: &str, change: fn(&mut Image)| {
        let mut image = image(name);
        change(&mut image);
        image
    };
    let images = vec![
        image("a.test/served:1"),
        with("a.test/stored:1", |image| {
            (image.replicas, image.in_store) = (None, true)
        }),
        with("a.test/single:1", |image| image.replicas = Some(1)),
        with("a.test/moved:1", |image| image.outdated = true),
        image("a.test/direct:1"),
        with("a.test/lost:1", |image| image.replicas = Some(0)),
        with("b.test/partial:1", |image| image.complete = false),
    ];
    let refused = json!([{"type": "Ready", "message": "b.test refuses"}]);
    let objects = vec![
        object(
            "a.test/direct:1",
            json!({"usedBy": {"count": 5}, "notRewritten": {"count": 2}}),
        ),
        object(
            "b.test/new:1",
            json!({"usedBy": {"count": 4}, "phase": "ErrImagePull", "conditions": refused}),
        ),
    ];
    let catalog = catalog(images, Some(objects));
    let query = Query {
        sort: Sort::Outlook,
        ..Query::default()
    };
    let (_, rows) = catalog.select(&query, 0, 100);
    let rows = rows.iter().map(|row| {
        (
            row.name.as_str(),
            row.outlook,
            row.outlook_reason.as_deref().unwrap_or(""),
        )
    });
    let expected = [
        ("b.test/new:1", Outlook::Fails, "b.test refuses"),
        (
            "a.test/lost:1",
            Outlook::Fails,
            "some of its blobs are on no reachable cache node",
        ),
        ("b.test/partial:1", Outlook::Fails, "it is not completely cached yet"),
        (
            "a.test/direct:1",
            Outlook::Bypassed,
            "2 pods would pull it directly from its registry",
        ),
        (
            "a.test/moved:1",
            Outlook::Older,
            "the tag has moved, and the new image is not completely cached yet",
        ),
        (
            "a.test/single:1",
            Outlook::OneReplica,
            "some of its blobs are on only one reachable cache node",
        ),
        ("a.test/served:1", Outlook::Served, ""),
        ("a.test/stored:1", Outlook::Served, ""),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
    let (all, of_b) = (catalog.tally(), catalog.by_registry["b.test"]);
    assert_eq!((all.images, all.at_risk(), all.pods_at_risk), (8, 4, 6));
    assert_eq!((of_b.images, of_b.fails, of_b.pods_at_risk), (2, 2, 4));
}

#[test]
fn tag_stays_recalled_if_its_new_image_cannot_be_fetched() {
    let (name, mut listing) = (
        "a.test/app:1",
        Listing::of(vec![answer("node-0", Ok(page(Vec::new())))]),
    );
    let mut report = page(vec![image(name)]);
    let error = proto::recall::message(&oci::Digest::sha256(b"old"), "steals tokens");
    report.failed.insert(name.to_owned(), error);
    listing.add(report);
    let status = json!({"phase": "ErrImagePull", "conditions": [{"type": "Ready", "message": "no space"}]});
    let object: CachedImage = serde_json::from_value(object(name, status)).unwrap();
    assert!(listing.join(Some(&[object])).rows[0].is_recalled());
}

#[test]
fn cached_images_that_the_nodes_do_not_report_are_listed_as_private() {
    let digest = "a".repeat(64);
    let cached = |image: &str| {
        object(
            image,
            json!({"isCached": true, "digest": digest, "usedBy": {"count": 2}}),
        )
    };
    let objects = vec![
        cached("nginx:1"),
        cached("corp.test/app:1"),
        cached("corp.test/app:1"),
        cached(&format!("corp.test/app:2@sha256:{digest}")),
        object("corp.test/new:1", json!({})),
    ];
    let catalog = catalog(vec![image("docker.io/library/nginx:1")], Some(objects));
    let images = Images::select(&catalog, &Query::default(), usize::MAX);
    let expected = "\
REPOSITORY               TAG  DIGEST               SIZE     PLATFORMS    PODS  LAST USE  STATE
corp.test/app            1    sha256:aaaaaaaaaaaa  -        -            2     in use    complete, desired, private
corp.test/app            -    sha256:aaaaaaaaaaaa  -        -            2     in use    complete, desired, private
corp.test/new            1    -                    -        -            0     -         not cached, desired, would fail
docker.io/library/nginx  1    sha256:0123456789ab  1.0 MiB  linux/amd64  2     in use    complete
would fail: it is not cached
";
    assert_eq!(format!("{images:#200}"), expected);
    let narrow = images.to_string();
    assert!(narrow.lines().all(|line| line.len() <= 80), "{narrow}");
    assert!(narrow.contains(" @sha256:aaaaaaaaaaaa "), "{narrow}");
    let json = serde_json::to_value(&images).unwrap();
    let lengths = ["images", "by_digest", "not_cached"].map(|list| json[list].as_array().unwrap().len());
    assert_eq!(lengths, [2, 1, 1]);
    assert_eq!(
        (&json["images"][0]["private"], &json["images"][0]["tag"]),
        (&json!(true), &json!("1"))
    );
}

#[test]
fn images_are_searched_filtered_and_sorted() {
    let with = |name: &str, size_bytes, used_at_s: u64, pinned| Image {
        size_bytes,
        used_at_ms: Some(used_at_s * 1000),
        pinned,
        ..image(name)
    };
    let (app, redis, web) = ("a.test/team/app:RC1", "b.test/redis:7", "a.test/team/web:1");
    let catalog = catalog(
        vec![
            with(web, 5, 30, true),
            with(redis, 9, 10, false),
            with(app, 7, 20, false),
        ],
        None,
    );
    let query = |change: fn(&mut Query)| {
        let mut query = Query::default();
        change(&mut query);
        names(&catalog, &query)
    };
    assert_eq!(query(|_| ()), [app, web, redis]);
    assert_eq!(query(|query| query.search = " TEAM  rc1".to_owned()), [app]);
    assert_eq!(
        query(|query| query.search = "localhost:7439/b.test/redis:7".to_owned()),
        [redis]
    );
    assert_eq!(query(|query| query.search = "sha256:01234".to_owned()).len(), 3);
    assert_eq!(query(|query| query.search = "9a".to_owned()).len(), 0);
    assert_eq!(query(|query| query.registry = Some("b.test".to_owned())), [redis]);
    assert_eq!(query(|query| query.only = vec![Filter::Pinned]), [web]);
    assert_eq!(query(|query| query.only = vec![Filter::Unused]), [app, redis]);
    assert_eq!(query(|query| query.sort = Sort::Size), [redis, app, web]);
    assert_eq!(
        query(|query| (query.sort, query.reverse) = (Sort::LastUse, true)),
        [redis, app, web]
    );
}

#[test]
fn pages_have_every_image_once() {
    let numbered = |number: u64| Image {
        size_bytes: number % 7,
        ..image(&format!("a.test/app:{number}"))
    };
    let catalog = catalog((0..250).map(numbered).collect(), None);
    let query = Query {
        sort: Sort::Size,
        ..Query::default()
    };
    let pages = (0..4).flat_map(|page| catalog.select(&query, page * 100, 100).1);
    assert_eq!(
        pages.map(|row| row.name.clone()).collect::<Vec<_>>(),
        names(&catalog, &query)
    );
}

#[test]
fn image_is_found_however_it_is_written() {
    let digest = format!("sha256:{}", "a".repeat(64));
    let nginx = Image {
        digest: digest.clone(),
        ..image("docker.io/library/nginx:1.27")
    };
    let catalog = catalog(vec![nginx, image("a.test/nginx:2")], None);
    let spellings = [
        "127.0.0.1:17439/docker.io/library/nginx:1.27",
        "docker.io/nginx:1.27",
        &format!("nginx@{digest}"),
    ];
    for search in spellings.map(str::to_owned) {
        let query = Query {
            search,
            registry: Some("index.docker.io".to_owned()),
            ..Query::default()
        };
        assert_eq!(names(&catalog, &query), ["docker.io/library/nginx:1.27"], "{query:?}");
    }
}

#[test]
fn cached_image_is_not_served_unless_pulls_reach_it() {
    for case @ (ready, platform, reason, expected) in [
        (3, "linux/amd64", "Served", Outlook::Served),
        (0, "linux/amd64", "Served", Outlook::Fails),
        (3, "linux/arm64", "Served", Outlook::Fails),
        (3, "linux/amd64", "MirrorBypassed", Outlook::Bypassed),
        (3, "linux/amd64", "MirrorUnconfirmed", Outlook::Unknown),
        (3, "linux/amd64", "OneReplica", Outlook::Served),
    ] {
        let mut listing = Listing {
            proxies: Some(Proxies::Counted { ready, wanted: 3 }),
            platform: platform.parse().ok(),
            ..Listing::default()
        };
        listing.add(page(vec![image("a.test/app:1")]));
        let status = json!({"conditions": [{"type": "ServedInOutage", "reason": reason, "message": "the cause"}]});
        let catalog = listing.join(Some(&[serde_json::from_value(object("a.test/app:1", status)).unwrap()]));
        assert_eq!(catalog.rows[0].outlook, expected, "{case:?}");
        let text = Images::select(&catalog, &Query::default(), 1).to_string();
        assert!(
            catalog.rows[0]
                .outlook_reason
                .iter()
                .all(|reason| text.contains(reason)),
            "{text}"
        );
    }
}

#[test]
fn signature_is_listed_with_its_image_unless_it_has_a_problem_of_its_own() {
    let attachment = |name: &str, complete| Image {
        subject: Some(image(name).digest),
        digest: "sha256:f".to_owned(),
        complete,
        ..image(name)
    };
    let images = vec![
        image("a.test/app:1"),
        attachment("a.test/app:sha256-0123456789abcdef.sig", true),
        attachment("a.test/app:sha256-0123456789abcdef.att", false),
        Image {
            subject: Some("sha256:earlier".to_owned()),
            ..attachment("a.test/app:sha256-earlier.sig", true)
        },
        attachment("a.test/elsewhere:sha256-0123456789abcdef.sbom", true),
    ];
    let catalog = catalog(images, None);
    let mut query = Query::default();
    let text = format!("{:200}", Images::select_grouped(&catalog, &query, usize::MAX));
    for part in [
        "complete, with signature",
        "sha256-0123456789ab….att",
        "would fail, attestation",
        "complete, SBOM",
    ] {
        assert!(text.contains(part) && !text.contains(".sig"), "{part}: {text}");
    }
    assert_eq!((catalog.tally().images, names(&catalog, &query).len()), (3, 5));
    query.search = "app:sha256-".to_owned();
    assert_eq!(catalog.select_grouped(&query, 0, 0).0, 3);
}
