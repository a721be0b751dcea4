//! The Prefetches of a Kubernetes cluster, as their statuses describe them.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::condition::Condition;
use crate::text::{Table, list as joined};

/// The reason of a Prefetch whose nodes have all layers, but not under the names that pods use. No retry changes that.
pub const REASON_LAYERS_ONLY: &str = "LayersOnly";

/// A Prefetch. It is read from the Kubernetes object, and written as a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Object")]
pub struct Prefetch {
    pub name: String,
    /// Empty until the controllers have seen the current specification.
    pub phase: String,
    /// The reason and the message of the condition Ready.
    pub reason: String,
    pub message: String,
    /// Nodes that have all images, and selected nodes.
    pub nodes_ready: u64,
    pub nodes: u64,
    pub images: Vec<Image>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all(deserialize = "camelCase"))]
pub struct Image {
    pub image: String,
    pub digest: Option<String>,
    /// Whether the source registry has not confirmed the digest at the last check.
    pub stale: bool,
    /// Numbers of nodes that have the image, that have an earlier image of its tag, and that lack it.
    pub nodes: u64,
    pub outdated: u64,
    pub missing_count: u64,
    /// Some of the nodes that lack it.
    pub missing: Vec<Missing>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Missing {
    pub node: String,
    pub reason: String,
    pub message: String,
    pub since: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Object {
    metadata: Metadata,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    name: String,
    generation: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: String,
    observed_generation: i64,
    ready: String,
    images: Vec<Image>,
    conditions: Vec<Condition>,
}

impl From<Object> for Prefetch {
    fn from(Object { metadata, status }: Object) -> Self {
        let status = Some(status)
            .filter(|status| status.observed_generation == metadata.generation)
            .unwrap_or_default();
        let ready = status
            .conditions
            .into_iter()
            .find(|condition| condition.r#type == "Ready");
        let ready = ready.unwrap_or_else(|| Condition {
            message: "waiting for the controllers".to_owned(),
            ..Condition::default()
        });
        let (nodes_ready, nodes) = status.ready.split_once('/').unwrap_or_default();
        Self {
            name: metadata.name,
            phase: status.phase,
            reason: ready.reason,
            message: ready.message,
            nodes_ready: nodes_ready.parse().unwrap_or(0),
            nodes: nodes.parse().unwrap_or(0),
            images: status.images,
        }
    }
}

impl Prefetch {
    /// Returns how many pairs of a node and an image are done, and how many there are.
    pub fn progress(&self) -> (u64, u64) {
        let done = self.images.iter().map(|image| image.nodes).sum();
        (
            done,
            done + self.images.iter().map(|image| image.missing_count).sum::<u64>(),
        )
    }
}

impl Image {
    /// Returns why nodes lack the image: a line for each reason, with the nodes that the status names.
    pub fn reasons(&self) -> Vec<String> {
        let mut nodes: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
        for missing in &self.missing {
            nodes
                .entry((&missing.reason, &missing.message))
                .or_default()
                .push(&missing.node);
        }
        let lines = nodes
            .iter()
            .map(|((reason, message), nodes)| format!("{reason} on {}: {message}", joined(nodes)));
        let n_unnamed = self.missing_count.saturating_sub(self.missing.len() as u64);
        lines
            .chain((n_unnamed > 0).then(|| format!("missing on {n_unnamed} more")))
            .collect()
    }
}

impl fmt::Display for Prefetch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.images.is_empty() {
            return Ok(());
        }
        let mut table = Table::folded(["IMAGE", "NODES"]);
        for image in &self.images {
            table.row([image.image.clone(), format!("{}/{}", image.nodes, self.nodes)]);
        }
        table.fmt(out)?;
        for image in &self.images {
            image
                .reasons()
                .iter()
                .try_for_each(|line| writeln!(out, "{}: {line}", image.image))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_is_summarized_unless_it_is_about_an_earlier_specification() {
        let missing = |node| json!({"node": node, "reason": "NoRoom", "message": "the disk is full"});
        let image =
            json!({"image": "a.test/app:1", "nodes": 7, "missingCount": 5, "missing": [missing("n1"), missing("n2")]});
        let mut object = json!({
            "metadata": {"name": "p", "generation": 2},
            "status": {"phase": "Incomplete", "observedGeneration": 2, "ready": "7/12", "images": [image]},
        });
        let prefetch: Prefetch = serde_json::from_value(object.clone()).unwrap();
        assert_eq!(
            (prefetch.nodes_ready, prefetch.nodes, prefetch.progress()),
            (7, 12, (7, 12))
        );
        assert_eq!(
            prefetch.images[0].reasons(),
            ["NoRoom on n1,n2: the disk is full", "missing on 3 more"]
        );
        assert_eq!(json!(prefetch)["images"][0]["missing_count"], 5);
        object["metadata"]["generation"] = json!(3);
        let prefetch: Prefetch = serde_json::from_value(object).unwrap();
        assert_eq!((prefetch.phase.as_str(), prefetch.progress()), ("", (0, 0)));
    }
}
