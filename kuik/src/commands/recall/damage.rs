//! Finds who has an image: the pods that run it, the nodes that store it, and the clients that have pulled it.

use std::collections::{BTreeMap, BTreeSet};

use daemon::runtime::one_line;
use oci::rewritten;
use proto::mirror::ANNOTATION_ADMIN_PORT;
use proto::pulls::{LIMIT_MAX, Pull};
use proto::recall::Subject;
use serde::Serialize;

use super::Target;
use crate::target::kubectl::Kubectl;
use crate::target::objects::{Node, Pod};
use crate::target::proxies;

/// Who has any of the images. The JSON output has the same fields, which must stay stable.
#[derive(Debug, Default, Serialize)]
pub(super) struct Damage {
    /// The containers whose `imageID` is one of the images.
    pub(super) pods: Vec<Container>,
    /// For each digest, the nodes that list it, or have a container of it.
    pub(super) nodes: BTreeMap<String, BTreeSet<String>>,
    pub(super) pulls: Vec<Pull>,
    /// What these lists may lack.
    pub(super) notes: Vec<String>,
    /// The ways by which clients of this cache can get an image without kuik.
    #[serde(skip)]
    pub(super) clients: Clients,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Container {
    /// `namespace/name`.
    pub(super) pod: String,
    pub(super) container: String,
    pub(super) node: String,
    pub(super) digest: String,
    pub(super) running: bool,
    /// Whether the pod names the image through the proxy.
    pub(super) rewritten: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Clients {
    #[default]
    OffKubernetes,
    Pods {
        /// Whether container runtimes use kuik as a mirror. It is also true if that is unknown.
        has_mirrors: bool,
    },
}

impl Damage {
    /// A list that cannot be read is only noted, because it must not keep anybody from stopping an image.
    pub(super) async fn find(target: &Target, subjects: &[Subject]) -> Self {
        let digests = BTreeSet::from_iter(
            subjects
                .iter()
                .flat_map(|subject| &subject.related)
                .map(ToString::to_string),
        );
        let mut damage = Self::default();
        if digests.is_empty() {
            return damage;
        }
        match target
            .cache
            .pulls("", digests.iter().cloned().collect(), LIMIT_MAX)
            .await
        {
            Some(pulls) => (damage.notes, damage.pulls) = (pulls.gaps(), pulls.pulls),
            None => damage.notes.push("no cache node has listed its pulls".to_owned()),
        }
        if let Some(kubectl) = &target.kubectl {
            damage.add_cluster(target, kubectl, &digests).await;
        }
        damage
    }

    async fn add_cluster(&mut self, target: &Target, kubectl: &Kubectl, digests: &BTreeSet<String>) {
        let daemon_set = async { proxies::daemon_set(kubectl, &target.running.installation()?).await.ok() };
        let (pods, nodes, daemon_set) = tokio::join!(
            kubectl.list(None, &["pods"]),
            kubectl.list(None, &["nodes"]),
            daemon_set
        );
        let has_mirrors = daemon_set.is_none_or(|set| set.metadata.port(ANNOTATION_ADMIN_PORT).is_some());
        self.clients = Clients::Pods { has_mirrors };
        for (what, error) in [("pods", pods.as_ref().err()), ("nodes", nodes.as_ref().err())] {
            self.notes
                .extend(error.map(|error| format!("the {what} are NOT checked: {}", one_line(error))));
        }
        self.add(&pods.unwrap_or_default(), &nodes.unwrap_or_default(), digests);
        self.notes
            .push("a node lists only its 50 largest images, so further nodes may have one".to_owned());
    }

    fn add(&mut self, pods: &[Pod], nodes: &[Node], digests: &BTreeSet<String>) {
        let digest_in = |name: &str| digests.get(name.rsplit(['@', '/']).next()?).cloned();
        for Pod { metadata, spec, status } in pods {
            let statuses = [
                &status.init_container_statuses,
                &status.container_statuses,
                &status.ephemeral_container_statuses,
            ];
            for status in statuses.into_iter().flatten() {
                let Some(digest) = digest_in(&status.image_id) else {
                    continue;
                };
                let mut containers = [&spec.init_containers, &spec.containers, &spec.ephemeral_containers]
                    .into_iter()
                    .flatten();
                let node = spec.node_name.clone().unwrap_or_default();
                self.nodes.entry(digest.clone()).or_default().insert(node.clone());
                self.pods.push(Container {
                    pod: format!("{}/{}", metadata.namespace, metadata.name),
                    container: status.name.clone(),
                    node,
                    digest,
                    running: status.state.running.is_some(),
                    rewritten: containers.any(|one| one.name == status.name && rewritten::strip(&one.image).is_some()),
                });
            }
        }
        for Node { metadata, status, .. } in nodes {
            let names = status.images.iter().flat_map(|image| image.names.iter().flatten());
            for digest in names.filter_map(|name| digest_in(name)) {
                self.nodes.entry(digest).or_default().insert(metadata.name.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn containers_are_found_by_their_image_id_whatever_their_name() {
        let pod = |name: &str, kind: &str, image: &str, id: &str| {
            let (containers, statuses) = match kind {
                "init" => ("initContainers", "initContainerStatuses"),
                "debug" => ("ephemeralContainers", "ephemeralContainerStatuses"),
                _ => ("containers", "containerStatuses"),
            };
            json!({
                "metadata": {"namespace": "shop", "name": name},
                "spec": {"nodeName": name, containers: [{"name": "c", "image": image}]},
                "status": {statuses: [{"name": "c", "imageID": id, "state": {"running": (kind != "init").then_some(json!({}))}}]},
            })
        };
        let pods: Vec<Pod> = from_value(json!([
            pod(
                "a",
                "",
                "localhost:7439/a.test/app:1",
                "localhost:7439/a.test/app@sha256:bad"
            ),
            pod("b", "init", "b.test/copy:2", "docker-pullable://b.test/copy@sha256:bad"),
            pod("c", "debug", "a.test/app:1", "docker://sha256:config"),
            pod("d", "", "a.test/app:1", "a.test/app@sha256:good"),
            pod("e", "", "a.test/app:1", ""),
        ]))
        .unwrap();
        let images = json!([{"names": null}, {"names": ["a.test/app:1", "a.test/app@sha256:bad"]}]);
        let nodes: Vec<Node> =
            from_value(json!([{"metadata": {"name": "idle"}, "status": {"images": images}}])).unwrap();
        let mut damage = Damage::default();
        damage.add(
            &pods,
            &nodes,
            &["sha256:bad", "sha256:config"].map(str::to_owned).into(),
        );
        let found = Vec::from_iter(
            damage
                .pods
                .iter()
                .map(|one| (one.pod.as_str(), one.running, one.rewritten)),
        );
        assert_eq!(
            found,
            [
                ("shop/a", true, true),
                ("shop/b", false, false),
                ("shop/c", true, false)
            ]
        );
        assert_eq!(Vec::from_iter(&damage.nodes["sha256:bad"]), ["a", "b", "idle"]);
    }
}
