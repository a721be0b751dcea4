//! Tests that an image only counts as cached if reachable nodes have all of it.

use proto::report::BlobHeld;
use testkit::node_status;

use super::*;
use crate::client::RequestError;

const INDEX: &str = "sha256:index";
const AMD64: &str = "sha256:amd64";
const ARM64: &str = "sha256:arm64";

fn blob(digest: &str, here: bool) -> BlobHeld {
    BlobHeld {
        is_object_bad: false,
        digest: digest.to_owned(),
        size_bytes: 10,
        here,
        in_store: false,
        source: here.then(|| "upstream".to_owned()),
        fetched_at_ms: here.then_some(1000),
        reason: None,
    }
}

fn manifest(digest: &str, platform: Option<&str>, here: bool, blobs: Vec<BlobHeld>) -> ManifestHeld {
    ManifestHeld {
        digest: digest.to_owned(),
        media_type: "application/vnd.oci.image.manifest.v1+json".to_owned(),
        platform: platform.map(str::to_owned),
        is_index: platform.is_none(),
        here,
        blobs,
    }
}

/// A node with an index, an amd64 image with the given blobs, and an arm64 image that was never pulled.
fn node(name: &str, has_config: bool, has_layer: bool) -> Answer<ExplainReport> {
    let blobs = vec![blob("sha256:config", has_config), blob("sha256:layer", has_layer)];
    let report = ExplainReport {
        image: "docker.io/library/nginx:1".to_owned(),
        applied_index: 5,
        digest: Some(INDEX.to_owned()),
        manifests: vec![
            manifest(INDEX, None, true, Vec::new()),
            manifest(AMD64, Some("linux/amd64"), true, blobs),
            manifest(ARM64, Some("linux/arm64/v8"), false, Vec::new()),
        ],
        ..ExplainReport::default()
    };
    Answer {
        node: name.to_owned(),
        result: Ok(report),
    }
}

fn report_of(answer: &mut Answer<ExplainReport>) -> &mut ExplainReport {
    answer.result.as_mut().unwrap()
}

fn unreachable(name: &str) -> Answer<ExplainReport> {
    let result = Err(RequestError::Unreachable("connection refused".to_owned()));
    Answer {
        node: name.to_owned(),
        result,
    }
}

fn explain(answers: &[Answer<ExplainReport>], platform: &str) -> Explanation {
    merge("docker.io/library/nginx:1", &platform.parse().unwrap(), answers)
}

#[test]
fn image_is_cached_if_its_blobs_are_on_several_nodes() {
    let explained = explain(
        &[node("node-0", true, false), node("node-1", false, true)],
        "linux/amd64",
    );
    assert!(explained.cached, "{}", explained.reason);
    assert_eq!(explained.manifests[1].blobs[0].held_by, ["node-0"]);
    assert_eq!(explained.manifests[1].blobs[1].held_by, ["node-1"]);
}

#[test]
fn image_is_not_cached_if_the_only_node_with_a_blob_is_unreachable() {
    let explained = explain(&[node("node-0", true, false), unreachable("node-1")], "linux/amd64");
    assert!(!explained.cached);
    assert_eq!(explained.reason, "1 of 2 blobs are on no reachable cache node");
    assert_eq!(explained.unreachable, ["node-1"]);
}

#[test]
fn image_is_not_cached_if_no_node_has_the_manifest() {
    let mut only = node("node-0", true, true);
    report_of(&mut only).manifests[1].here = false;
    assert!(!explain(&[only], "linux/amd64").cached);
    let mut only = node("node-0", true, true);
    report_of(&mut only).manifests[0].here = false;
    assert!(
        !explain(&[only], "linux/amd64").cached,
        "without its index a tag cannot be pulled"
    );
}

#[test]
fn image_is_not_cached_if_its_blobs_are_unknown() {
    let mut only = node("node-0", true, true);
    report_of(&mut only).manifests[1].blobs.clear();
    let explained = explain(&[only], "linux/amd64");
    assert!(!explained.cached);
    assert_eq!(
        explained.reason,
        "no reachable cache node lists the blobs of a manifest"
    );
}

#[test]
fn only_the_requested_platform_counts() {
    let answers = [node("node-0", true, true)];
    assert!(explain(&answers, "linux/amd64").cached);
    assert!(!explain(&answers, "linux/arm64").cached);
    assert!(!explain(&answers, "all").cached);
    let other = explain(&answers, "windows/amd64");
    assert_eq!(
        (other.cached, other.reason.as_str()),
        (false, "it has no manifest for windows/amd64")
    );
}

#[test]
fn image_without_an_index_counts_for_every_platform() {
    let mut only = node("node-0", true, true);
    let report = report_of(&mut only);
    report.manifests.retain(|manifest| manifest.digest == AMD64);
    report.manifests[0].platform = None;
    report.manifests[0].is_index = false;
    assert!(explain(&[only], "linux/riscv64").cached);
}

#[test]
fn tag_resolves_to_the_digest_of_the_newest_metadata() {
    let mut behind = node("node-0", true, true);
    let report = report_of(&mut behind);
    report.applied_index = 3;
    report.digest = Some("sha256:old".to_owned());
    report.manifests[0].digest = "sha256:old".to_owned();
    let explained = explain(&[behind, node("node-1", true, false)], "linux/amd64");
    assert_eq!(explained.digest.as_deref(), Some(INDEX));
    // The blobs of the node that lags behind still count, because nodes serve them by digest.
    assert!(explained.cached, "{}", explained.reason);
}

#[test]
fn unknown_image_is_not_cached() {
    let unknown = Answer {
        node: "node-0".to_owned(),
        result: Err(RequestError::NotFound),
    };
    let explained = explain(&[unknown, unreachable("node-1")], "linux/amd64");
    assert!(!explained.cached);
    assert_eq!(explained.reason, "the cache does not know this image");
    assert_eq!(explained.unreachable, ["node-1"]);
    assert_eq!(explained.image, "docker.io/library/nginx:1");
}

#[test]
fn text_starts_with_the_verdict() {
    let text = explain(
        &[node("node-0", true, false), node("node-1", false, true)],
        "linux/amd64",
    )
    .to_string();
    assert!(
        text.starts_with("docker.io/library/nginx:1 is cached for linux/amd64: every blob"),
        "{text}"
    );
    let text = explain(&[unreachable("node-0"), node("node-1", false, true)], "linux/amd64").to_string();
    assert!(
        text.starts_with("docker.io/library/nginx:1 is NOT cached for linux/amd64: 1 of 2"),
        "{text}"
    );
    assert!(text.contains("nodes that did not respond: node-0"), "{text}");
}

#[test]
fn latest_check_with_the_source_is_shown() {
    let (mut owner, mut other) = (node("node-0", true, true), node("node-1", true, true));
    // A time in the future is shown as now.
    report_of(&mut owner).checked_at_ms = Some(u64::MAX);
    report_of(&mut other).checked_at_ms = Some(1000);
    report_of(&mut other).stale = true;
    let text = explain(&[owner.clone(), other.clone()], "linux/amd64").to_string();
    assert!(text.contains("checked  with its source registry 0 s ago\n"), "{text}");
    report_of(&mut owner).source_digest = Some("sha256:newer".to_owned());
    let explained = explain(&[owner, other], "linux/amd64");
    assert_eq!(explained.source_digest.as_deref(), Some("sha256:newer"));
    let text = explained.to_string();
    assert!(text.contains("the tag has moved to sha256:newer"), "{text}");
}

#[test]
fn desired_and_private_images_are_marked() {
    let mut answer = node("node-0", true, true);
    let report = report_of(&mut answer);
    (report.desired, report.private) = (true, true);
    let explained = explain(&[answer], "linux/amd64");
    let text = explained.to_string();
    assert!(
        text.contains("desired  the cache fetches it") && text.contains("private  only namespaces"),
        "{text}"
    );
    let json = serde_json::to_value(&explained).unwrap();
    assert_eq!((&json["desired"], &json["private"]), (&true.into(), &true.into()));
}

#[test]
fn problem_of_the_repository_comes_before_that_of_its_registry() {
    let failure = |registry: &str, repository: Option<&str>, cause: &str, failed_ms_ago| SourceTrouble {
        asked_for: None,
        registry: registry.to_owned(),
        repository: repository.map(str::to_owned),
        cause: cause.to_owned(),
        kind: None,
        failed_ms_ago: Some(failed_ms_ago),
    };
    let answer = |node: &str, sources| Answer {
        node: node.to_owned(),
        result: Ok(NodeStatus {
            sources,
            ..node_status(0)
        }),
    };
    let answers = [
        answer(
            "node-0",
            vec![
                failure("reg.test", None, "earlier", 900),
                failure("other.test", None, "other", 1),
            ],
        ),
        answer(
            "node-1",
            vec![
                failure("reg.test", None, "later", 100),
                failure("reg.test", Some("reg.test/a"), "own", 999),
            ],
        ),
    ];
    let cause = |repository: &str| super::failure(&repository.parse().unwrap(), &answers).map(|failure| failure.cause);
    let expected = [
        ("reg.test/a", Some("own")),
        ("reg.test/b", Some("later")),
        ("third.test/a", None),
    ];
    for (repository, expected) in expected {
        assert_eq!(cause(repository).as_deref(), expected, "{repository}");
    }
}

#[test]
fn text_has_one_name_for_a_node_and_fits_a_terminal() {
    let pods = [0, 1, 2, 3, 4].map(|ordinal| {
        let mut pod = node(&format!("kube-image-keeper-registry-{ordinal}"), true, ordinal > 0);
        let report = report_of(&mut pod);
        report.image = format!("registry.corp.test/a/long/name/of/a/team/app@sha256:{}", "a".repeat(64));
        report.manifests[1].blobs[1].reason = Some("disk too small, ".repeat(9));
        pod
    });
    let text = crate::text::fold(&explain(&pods, "linux/amd64").to_string());
    assert!(text.contains("node-4") && !text.contains("registry-4"), "{text}");
    assert!(text.lines().all(|line| line.len() <= 80), "{text}");
}

#[test]
fn coverage_counts_only_the_requested_platform() {
    use crate::explain::Coverage;
    let coverage = |has_layer, platform| explain(&[node("node-0", true, has_layer)], platform).coverage();
    assert_eq!(coverage(true, "linux/amd64"), Coverage::All);
    assert_eq!(coverage(false, "linux/amd64"), Coverage::Part);
    assert_eq!(coverage(true, "linux/arm64"), Coverage::Nothing);
    assert_eq!(explain(&[unreachable("node-0")], "all").coverage(), Coverage::Nothing);
    assert!(merge("nginx:1", &PlatformFilter::Pulled, &[node("node-0", true, true)]).cached);
}

#[test]
fn removed_image_is_marked_until_it_is_deleted() {
    let mut answer = node("node-0", true, true);
    report_of(&mut answer).removed = true;
    let text = explain(&[answer], "linux/amd64").to_string();
    assert!(text.contains("removed  it is deleted after the grace period"), "{text}");
}
