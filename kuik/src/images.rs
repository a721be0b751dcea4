//! `kuik images`: the tagged images of a cluster.
//!
//! All nodes replicate the same metadata, so the list comes from the node with the newest. "complete" is the state in
//! the metadata; `kuik explain` checks whether the nodes have the files.

use std::collections::BTreeMap;
use std::fmt;

use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::report::{Image, ImagesReport};
use serde::Serialize;

use crate::args::QueryArguments;
use crate::ask::{self, Answer, Environment, RunningCluster};
use crate::text::{Table, list, short_digest, size};

/// The images and the nodes that did not respond. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Images {
    pub(crate) images: Vec<Image>,
    /// Whether the list was cut because it is too long.
    pub(crate) truncated: bool,
    /// Pinned images that cannot be fetched, and why.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) failed: BTreeMap<String, String>,
    /// Names of nodes that did not respond.
    pub(crate) unreachable: Vec<String>,
    #[serde(skip)]
    pub(crate) environment: Environment,
}

pub(crate) async fn run(arguments: QueryArguments) -> Result<Ended, Failure> {
    let cluster = RunningCluster::find(&arguments.cluster)
        .await
        .map_err(Failure::failed)?;
    let answers = cluster.ask("/images").await.map_err(Failure::failed)?;
    let images = Images {
        environment: cluster.environment(),
        ..merge(answers)
    };
    ask::print(&images, arguments.output)
}

/// Returns the list of the node with the newest metadata. Pure.
pub(crate) fn merge(answers: Vec<Answer<ImagesReport>>) -> Images {
    let failed = answers.iter().filter(|answer| answer.result.is_err());
    let unreachable = failed.map(|answer| answer.node.clone()).collect();
    let reports: Vec<ImagesReport> = answers.into_iter().filter_map(|answer| answer.result.ok()).collect();
    // Only the node that tried to fetch an image may know of the failure.
    let failed = reports.iter().flat_map(|report| report.failed.clone()).collect();
    let newest = reports
        .into_iter()
        .max_by_key(|report| (report.epoch, report.applied_index))
        .unwrap_or_default();
    Images {
        images: newest.images,
        truncated: newest.truncated,
        failed,
        unreachable,
        environment: Environment::default(),
    }
}

impl fmt::Display for Images {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new(["REPOSITORY", "TAG", "DIGEST", "SIZE", "PLATFORMS", "STATE"]);
        for image in &self.images {
            table.row([
                image.repository.clone(),
                image.tag.clone(),
                short_digest(&image.digest).to_owned(),
                size(image.size_bytes),
                list(&image.platforms),
                state(image),
            ]);
        }
        write!(f, "{table}")?;
        if self.truncated {
            writeln!(f, "the list is cut: there are more images")?;
        }
        for (image, error) in &self.failed {
            writeln!(f, "{image} is desired, but cannot be fetched: {error}")?;
        }
        if self.environment == Environment::Kubernetes {
            writeln!(f, "to list private images: kubectl get cachedimages")?;
        }
        match self.unreachable.as_slice() {
            [] => Ok(()),
            nodes => writeln!(f, "nodes that did not respond: {}", list(nodes)),
        }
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
}
