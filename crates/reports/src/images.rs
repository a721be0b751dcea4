//! `kuik images`: the images of a cluster.
//!
//! All nodes replicate the same metadata, so the list comes from the most up-to-date node. "complete" is the state in
//! the metadata, unless a node has found an object missing or corrupt; `kuik explain` checks whether the nodes have the
//! files. On Kubernetes the nodes do not report private images, so private images come from the CachedImages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::report::{Image, ImagesReport};
use serde::Serialize;

use crate::args::QueryArguments;
use crate::output::text::{Table, fold, list, short_digest, size};
use crate::target::cached_images::{CachedImage, CachedImages};
use crate::target::query::{self, Answer, QueryError, RunningCluster};

/// The images and the nodes that did not respond. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Images {
    pub(crate) images: Vec<Image>,
    /// The images that are used by digest. Their `tag` is empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) by_digest: Vec<Image>,
    /// Whether the list was cut because it is too long.
    pub(crate) truncated: bool,
    /// Pinned images that cannot be fetched, and why.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) failed: BTreeMap<String, String>,
    /// Names of nodes that did not respond.
    pub(crate) unreachable: Vec<String>,
    /// Whether the list lacks the private images.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) without_private: bool,
}

pub(crate) async fn run(arguments: QueryArguments) -> Result<Ended, Failure> {
    let cluster = RunningCluster::find(&arguments.cluster)
        .await
        .map_err(Failure::failed)?;
    let objects = CachedImages::if_readable(&arguments.cluster).await;
    let images = list_all(&cluster, objects.as_ref()).await.map_err(Failure::failed)?;
    query::print(&images, arguments.output)
}

/// Lists the images, including the private images among `objects`. The caller must read `objects` first: otherwise a
/// public image that was cached just now would look private.
pub(crate) async fn list_all(
    cluster: &RunningCluster,
    objects: Option<&CachedImages<'_>>,
) -> Result<Images, QueryError> {
    let mut images = merge(cluster.ask("/images").await?);
    match objects.filter(|_| !images.truncated) {
        Some(objects) => images.add_private(objects.all()),
        None => images.without_private = cluster.installation().is_some(),
    }
    Ok(images)
}

/// Returns the list of the node with the newest metadata. Pure.
pub(crate) fn merge(answers: Vec<Answer<ImagesReport>>) -> Images {
    let failed = answers.iter().filter(|answer| answer.result.is_err());
    let unreachable = failed.map(|answer| answer.node.clone()).collect();
    let reports: Vec<ImagesReport> = answers.into_iter().filter_map(|answer| answer.result.ok()).collect();
    // Only the node that tried to fetch an image may know of the failure.
    let failed = reports.iter().flat_map(|report| report.failed.clone()).collect();
    let damaged: BTreeSet<String> = reports.iter().flat_map(|report| report.damaged.clone()).collect();
    let mut newest = reports
        .into_iter()
        .max_by_key(|report| (report.epoch, report.applied_index))
        .unwrap_or_default();
    for image in newest.images.iter_mut().chain(&mut newest.by_digest) {
        image.complete &= !damaged.contains(&image.name());
    }
    Images {
        images: newest.images,
        by_digest: newest.by_digest,
        truncated: newest.truncated,
        failed,
        unreachable,
        without_private: false,
    }
}

impl Images {
    /// Returns the tagged images, and then the images that are used by digest.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Image> {
        self.images.iter().chain(&self.by_digest)
    }

    /// Adds the images that only CachedImages know. The nodes report every image of a public repository, and no image
    /// of a private repository.
    fn add_private(&mut self, objects: &[CachedImage]) {
        let public: BTreeSet<String> = self.all().map(|image| image.repository.clone()).collect();
        let mut seen = BTreeSet::new();
        for object in objects {
            let Some(name) = object.image().map(|image| image.canonical()) else {
                continue;
            };
            self.failed
                .extend(object.error().map(|error| (name.clone(), error.to_owned())));
            let private = object.as_private().filter(|image| !public.contains(&image.repository));
            match private.filter(|_| seen.insert(name)) {
                Some(image) if image.tag.is_empty() => self.by_digest.push(image),
                Some(image) => self.images.push(image),
                None => {}
            }
        }
    }
}

impl fmt::Display for Images {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::folded(["REPOSITORY", "TAG", "DIGEST", "SIZE", "PLATFORMS", "STATE"]);
        let mut images: Vec<&Image> = self.all().collect();
        images.sort_by_key(|image| &image.repository);
        let unknown = || "-".to_owned();
        for image in images {
            table.row([
                image.repository.clone(),
                if image.tag.is_empty() {
                    unknown()
                } else {
                    image.tag.clone()
                },
                short_digest(&image.digest).to_owned(),
                if image.size_bytes == 0 {
                    unknown()
                } else {
                    size(image.size_bytes)
                },
                match image.complete && image.size_bytes > 0 && image.platforms.is_empty() {
                    // Only an index names platforms.
                    true => "single".to_owned(),
                    false => list(&image.platforms),
                },
                state(image),
            ]);
        }
        let mut text = table.to_string();
        if self.truncated {
            writeln!(text, "the list is cut: there are more images")?;
        }
        for (image, error) in &self.failed {
            writeln!(text, "{image} is desired, but cannot be fetched: {error}")?;
        }
        if self.without_private {
            writeln!(text, "private images are not listed: see kubectl get cachedimages")?;
        }
        if !self.unreachable.is_empty() {
            writeln!(text, "nodes that did not respond: {}", list(&self.unreachable))?;
        }
        f.write_str(&fold(&text))
    }
}

fn state(image: &Image) -> String {
    let completeness = if image.complete { "complete" } else { "partial" };
    let remarks = [
        (image.stale, "stale"),
        (image.desired, "desired"),
        (image.private, "private"),
        (image.removed, "removed"),
    ];
    let remarks = remarks
        .into_iter()
        .filter(|(is_true, _)| *is_true)
        .map(|(_, remark)| remark);
    std::iter::once(completeness)
        .chain(remarks)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin_client::RequestError;

    fn report(applied_index: u64, digest: &str) -> ImagesReport {
        let image = Image {
            repository: "docker.io/library/nginx".to_owned(),
            tag: "1".to_owned(),
            digest: digest.to_owned(),
            complete: true,
            size_bytes: 1 << 20,
            platforms: vec!["linux/amd64".to_owned()],
            stale: false,
            desired: false,
            private: false,
            removed: false,
        };
        ImagesReport {
            epoch: Some(1),
            applied_index,
            images: vec![image],
            ..ImagesReport::default()
        }
    }

    fn answer(node: &str, result: Result<ImagesReport, RequestError>) -> Answer<ImagesReport> {
        Answer {
            node: node.to_owned(),
            result,
        }
    }

    #[test]
    fn list_comes_from_the_node_with_the_newest_metadata() {
        let images = merge(vec![
            answer("node-0", Ok(report(5, "sha256:old"))),
            answer("node-1", Ok(report(9, "sha256:new"))),
            answer(
                "node-2",
                Err(RequestError::Unreachable("connection refused".to_owned())),
            ),
        ]);
        assert_eq!(images.images[0].digest, "sha256:new");
        assert_eq!(images.unreachable, ["node-2"]);
        assert!(
            images.to_string().contains("1.0 MiB  linux/amd64  complete"),
            "{images}"
        );
    }

    #[test]
    fn list_of_a_restored_cluster_counts_although_its_log_is_shorter() {
        let restored = ImagesReport {
            epoch: Some(2),
            ..report(3, "sha256:restored")
        };
        let before = report(9, "sha256:before");
        let images = merge(vec![answer("node-0", Ok(before)), answer("node-1", Ok(restored))]);
        assert_eq!(images.images[0].digest, "sha256:restored");
    }

    #[test]
    fn desired_and_private_images_are_marked() {
        let mut report = report(5, "sha256:new");
        (report.images[0].desired, report.images[0].private) = (true, true);
        let images = merge(vec![answer("node-0", Ok(report))]);
        assert!(images.to_string().contains("complete, desired, private"), "{images}");
        let json = serde_json::to_value(&images).unwrap();
        assert_eq!(
            (&json["images"][0]["desired"], &json["images"][0]["private"]),
            (&true.into(), &true.into())
        );
    }

    #[test]
    fn cached_images_that_the_nodes_do_not_report_are_listed_as_private() {
        let digest = "a".repeat(64);
        let cached = |image: &str| {
            let status = serde_json::json!({"isCached": true, "digest": digest});
            CachedImage(serde_json::json!({"spec": {"sourceImage": image}, "status": status}))
        };
        let unfetched = CachedImage(serde_json::json!({"spec": {"sourceImage": "corp.test/new:1"}}));
        let by_digest = cached(&format!("corp.test/app:2@sha256:{digest}"));
        let twice = cached("corp.test/app:1");
        let mut images = merge(vec![answer("node-0", Ok(report(5, "sha256:new")))]);
        images.add_private(&[cached("nginx:1"), twice.clone(), twice, by_digest, unfetched]);
        let expected = "\
REPOSITORY               TAG  DIGEST               SIZE     PLATFORMS    STATE
corp.test/app            1    sha256:aaaaaaaaaaaa  -        -            complete, desired, private
corp.test/app            -    sha256:aaaaaaaaaaaa  -        -            complete, desired, private
docker.io/library/nginx  1    sha256:new           1.0 MiB  linux/amd64  complete
";
        assert_eq!(images.to_string(), expected);
    }
}
