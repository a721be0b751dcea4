//! Which digest of an image the pods run, and on which nodes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use oci::{Digest, ImageReference, rewritten};

use crate::target::objects::Pod;

/// The nodes by digest, for each image.
#[derive(Default)]
pub(super) struct Running(BTreeMap<ImageReference, BTreeMap<Digest, BTreeSet<String>>>);

impl Running {
    pub(super) fn of(pods: &[Pod]) -> Self {
        let mut running = Self::default();
        for Pod { spec, status, .. } in pods {
            let Some(node) = &spec.node_name else { continue };
            for status in status.container_statuses.iter().chain(&status.init_container_statuses) {
                let mut containers = spec.containers.iter().chain(&spec.init_containers);
                // A container that waits for a new image still has the id of its last image.
                let waits_for_image = status
                    .state
                    .waiting
                    .reason
                    .as_ref()
                    .is_some_and(|reason| reason.contains("Image"));
                if let Some(container) = containers.find(|container| container.name == status.name)
                    && !waits_for_image
                {
                    running.add(&container.image, &status.image_id, node);
                }
            }
        }
        running
    }

    /// The id counts only if it names the image's repository: a runtime reports any of the names that an image has.
    fn add(&mut self, image: &str, id: &str, node: &str) {
        let ids = meanings(id.trim_start_matches("docker-pullable://"));
        for name in meanings(image) {
            let id = ids.iter().find(|id| id.repository == name.repository);
            let digest = name.digest.clone().or_else(|| id?.digest.clone());
            if let Some(digest) = digest.filter(|_| !ids.is_empty()) {
                self.0
                    .entry(name)
                    .or_default()
                    .entry(digest)
                    .or_default()
                    .insert(node.to_owned());
            }
        }
    }

    pub(super) fn has(&self, image: &ImageReference) -> bool {
        self.0.contains_key(image)
    }

    /// Returns the `chosen` digest, or else the one on which all pods agree, with its nodes.
    pub(super) fn choose(
        &self,
        image: &ImageReference,
        chosen: Option<&Digest>,
    ) -> Result<(Digest, BTreeSet<String>), String> {
        let mut digests = self.0.get(image).cloned().unwrap_or_default();
        if let Some(digest) = image.digest.as_ref().or(chosen) {
            return Ok((digest.clone(), digests.remove(digest).unwrap_or_default()));
        }
        if digests.len() > 1 {
            return Err(format!(
                "its pods disagree, so add --digest: {}",
                self.whereabouts(image)
            ));
        }
        let unknown = "no pod reports its digest: add --node and --digest, from kubectl get node NAME --output yaml";
        digests.pop_first().ok_or_else(|| unknown.to_owned())
    }

    pub(super) fn listing(&self, images: &[ImageReference]) -> String {
        if images.is_empty() {
            return "no pod runs an image that the cache has failed to fetch\n".to_owned();
        }
        let lines = images
            .iter()
            .map(|image| format!("{image}: {}\n", self.whereabouts(image)));
        lines.collect::<String>() + "\nName one of these images, or add --all.\n"
    }

    fn whereabouts(&self, image: &ImageReference) -> String {
        let text = |(digest, nodes): (&Digest, &BTreeSet<String>)| match nodes.first() {
            Some(node) if nodes.len() == 1 => format!("{digest} on {node}"),
            _ => format!("{digest} on {} nodes", nodes.len()),
        };
        Vec::from_iter(self.0.get(image).into_iter().flatten().map(text)).join("; ")
    }
}

/// A name behind the proxy can stand for two images.
fn meanings(text: &str) -> Vec<ImageReference> {
    let texts = rewritten::strip(text).map_or_else(|| vec![text.to_owned()], rewritten::originals);
    texts
        .iter()
        .filter_map(|text| Some(text.parse::<ImageReference>().ok()?.normalized()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_comes_from_ids_of_the_same_repository_which_must_agree() {
        let (name, [one, other]) = ("a.test:5000/app:1", [b"1", b"2"].map(|text| Digest::sha256(text)));
        let (mut running, image) = (Running::default(), name.parse().unwrap());
        running.add(name, &format!("b.test/app@{other}"), "foreign");
        running.add(name, "", "pending");
        assert!(running.choose(&image, None).unwrap_err().starts_with("no pod"));

        running.add(name, &format!("localhost:7439/a.test-5000/app@{one}"), "a");
        running.add(
            "localhost:7439/a.test-5000/app:1",
            &format!("a.test:5000/app@{one}"),
            "b",
        );
        assert_eq!(
            running.choose(&image, None).unwrap(),
            (one, ["a".into(), "b".into()].into())
        );

        running.add(name, &format!("a.test:5000/app@{other}"), "c");
        assert!(running.choose(&image, None).unwrap_err().contains("disagree"));
        assert_eq!(running.choose(&image, Some(&other)).unwrap().1, ["c".into()].into());
    }
}
