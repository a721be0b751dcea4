use distribution::Notes;
use oci::MediaType;
use serde_json::{Value, json};
use tokio::time::advance;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn repository() -> Repository {
    "a.test/app".parse().unwrap()
}

fn digest(name: &str) -> Digest {
    Digest::sha256(name.as_bytes())
}

fn serve(pulls: &RunningPulls, reference: &str, answer: &ManifestAnswer) {
    let reference = reference.parse().unwrap();
    pulls.manifest(&repository(), &reference).found(&reference, answer);
}

fn answer(media_type: &str, mut document: Value) -> ManifestAnswer {
    (document["schemaVersion"], document["mediaType"]) = (json!(2), json!(media_type));
    let bytes = document.to_string();
    ManifestAnswer {
        media_type: media_type.parse::<MediaType>().unwrap(),
        digest: digest(&bytes),
        size: bytes.len() as u64,
        bytes: bytes.into(),
        notes: Notes::default(),
    }
}

/// Pulls the index and the manifest of an image with one layer, as containerd does.
fn begin(pulls: &RunningPulls, tag: &str, layer: &str, size: u64) {
    let of_image = "application/vnd.oci.image.manifest.v1+json";
    let blobs =
        json!({"config": {"digest": digest("config"), "size": 0}, "layers": [{"digest": digest(layer), "size": size}]});
    let manifest = answer(of_image, blobs);
    let entries = json!({"manifests": [{"mediaType": of_image, "digest": manifest.digest, "size": manifest.size}]});
    let index = answer("application/vnd.oci.image.index.v1+json", entries);
    let head = ManifestAnswer {
        bytes: Default::default(),
        ..index.clone()
    };
    serve(pulls, tag, &head);
    serve(pulls, index.digest.as_str(), &index);
    serve(pulls, manifest.digest.as_str(), &manifest);
}

fn layer(pulls: &RunningPulls, name: &str) -> OpenRequest {
    pulls.blob(&repository(), &digest(name)).unwrap()
}

fn rows(pulls: &RunningPulls) -> Vec<String> {
    let row = |pull: RunningPull| {
        let (total, rate) = (pull.bytes_total.unwrap_or(0), pull.bytes_per_second);
        let limit = if pull.is_idle { "idle" } else { pull.limit.name() };
        format!("{} {}/{total} {rate}/s {limit}", pull.image, pull.bytes_done)
    };
    pulls.report().into_iter().map(row).collect()
}

#[tokio::test(start_paused = true)]
async fn two_tags_of_a_repository_have_their_own_bytes_and_limits() {
    let pulls = RunningPulls::default();
    begin(&pulls, "1", "one", 1000);
    begin(&pulls, "2", "two", 2000);
    let (mut one, mut two) = (layer(&pulls, "one"), layer(&pulls, "two"));
    one.sent(100);
    one.waits_for(Limit::Cache, false);
    two.sent(400);
    advance(2 * SECOND).await;
    assert_eq!(
        rows(&pulls),
        ["a.test/app:2 400/2000 200/s node", "a.test/app:1 100/1000 50/s cache"]
    );

    two.waits_for(Limit::Registry, false);
    one.sent(0);
    drop(one);
    advance(2 * SECOND).await;
    assert_eq!(
        rows(&pulls),
        ["a.test/app:2 400/2000 0/s registry", "a.test/app:1 100/1000 0/s idle"]
    );
    advance(REPORTED_FOR).await;
    assert_eq!(rows(&pulls), ["a.test/app:2 400/2000 0/s registry"]);
}

#[tokio::test(start_paused = true)]
async fn slow_manifest_is_reported_and_a_mere_check_of_a_tag_is_not() {
    let pulls = RunningPulls::default();
    begin(&pulls, "checked", "one", 1000);
    let _waiting = pulls.manifest(&repository(), &"slow".parse().unwrap());
    advance(SECOND).await;
    assert_eq!(rows(&pulls), ["a.test/app:slow 0/0 0/s registry"]);
}

#[tokio::test(start_paused = true)]
async fn next_pull_of_a_moved_tag_counts_from_zero() {
    let pulls = RunningPulls::default();
    begin(&pulls, "1", "old", 1000);
    layer(&pulls, "old").sent(1000);
    begin(&pulls, "1", "new", 3000);
    let mut request = layer(&pulls, "new");
    request.sent(10);
    advance(SECOND).await;
    assert_eq!(rows(&pulls), ["a.test/app:1 10/3000 10/s node"]);
}

#[tokio::test(start_paused = true)]
async fn many_other_images_do_not_displace_a_running_pull() {
    let pulls = RunningPulls::default();
    begin(&pulls, "large", "one", 1000);
    let request = layer(&pulls, "one");
    (0..2 * PULLS_MAX).for_each(|tag| begin(&pulls, &tag.to_string(), "other", 1));
    advance(SECOND).await;
    assert_eq!(rows(&pulls), ["a.test/app:large 0/1000 0/s registry"]);
    assert_eq!(pulls.lock().len(), PULLS_MAX);
    drop(request);
    advance(KEPT_FOR).await;
    assert!(rows(&pulls).is_empty() && pulls.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn open_blobs_are_reported_unless_one_comes_directly() {
    let pulls = RunningPulls::default();
    begin(&pulls, "1", "large", 1000);
    let [small, mut large] = ["config", "large"].map(|name| layer(&pulls, name));
    drop(small);
    large.sent(7);
    assert_eq!(pulls.report()[0].open_blobs, [(digest("large"), 7)].into());
    large.waits_for(Limit::Registry, true);
    assert!(pulls.report()[0].open_blobs.is_empty());
}

#[tokio::test(start_paused = true)]
async fn pull_with_a_refused_layer_is_not_reported_as_unpacking() {
    let pulls = RunningPulls::default();
    begin(&pulls, "1", "large", 1000);
    drop(layer(&pulls, "large"));
    layer(&pulls, "config").sent(10);
    advance(2 * SECOND).await;
    assert_eq!(rows(&pulls), [""; 0]);
    layer(&pulls, "large").sent(990);
    advance(2 * SECOND).await;
    assert_eq!(rows(&pulls), ["a.test/app:1 1000/1000 495/s idle"]);
}
