//! Merges the reports of all nodes about an image into one explanation. Pure.

use std::cmp::Reverse;

use oci::Repository;
use proto::report::{ExplainReport, ManifestHeld, NodeStatus, SourceTrouble};

use super::PlatformFilter;
use super::{BlobExplained, BlobOnNode, Explanation, ManifestExplained};
use crate::answer::{Answer, is_latest_epoch};
use crate::status;
use crate::text::{Environment, OBJECT_STORE};

/// A report and the name of the node it is from.
#[derive(Clone, Copy)]
struct Report<'answer> {
    node: &'answer str,
    report: &'answer ExplainReport,
}

/// Merges the nodes' answers about `image`. Replicas on nodes that did not respond do not count.
pub(super) fn merge(image: &str, platform: &PlatformFilter, answers: &[Answer<ExplainReport>]) -> Explanation {
    let reports: Vec<Report<'_>> = answers.iter().filter_map(Report::of).collect();
    // A node that lags behind may still report the previous image of the tag.
    let named = reports.iter().filter(|report| report.report.digest.is_some());
    let is_latest = is_latest_epoch(&mut reports.iter().map(|report| report.report.epoch));
    let newest = named
        .max_by_key(|report| (is_latest(report.report.epoch), report.report.applied_index))
        .map(|report| report.report);
    let manifests = newest.map_or_else(Vec::new, |newest| explain_manifests(newest, platform, &reports));
    let (cached, reason) = verdict(&manifests, platform);
    let unreachable = answers.iter().filter(|answer| !answer.is_reachable());
    let checked = last_checked(&reports);
    let digest = newest.and_then(|newest| newest.digest.clone());
    let history = newest.and_then(|newest| newest.history.clone());
    Explanation {
        image: newest.map_or_else(|| image.to_owned(), |newest| newest.image.clone()),
        platform: platform.to_string(),
        cached,
        reason,
        checked_at_ms: checked.and_then(|checked| checked.checked_at_ms),
        source_digest: checked
            .and_then(|checked| checked.source_digest.as_ref().or(checked.digest.as_ref()))
            .filter(|source_digest| digest.as_ref() != Some(source_digest))
            .cloned(),
        missing_at_ms: None,
        removal: None,
        recall: None,
        digest,
        stale: newest.is_some_and(|newest| newest.stale) && checked.is_none_or(|checked| checked.stale),
        desired: newest.is_some_and(|newest| newest.desired),
        private: newest.is_some_and(|newest| newest.private),
        pinned: newest.is_some_and(|newest| newest.pinned),
        removed: newest.is_some_and(|newest| newest.removed),
        only_copy: newest.and_then(|newest| newest.only_copy).filter(|_| cached),
        history,
        used_at_ms: newest.and_then(|newest| newest.used_at_ms),
        copies_per_blob: reports.iter().find_map(|report| report.report.copies_per_blob),
        exchanged: reports.iter().map(|report| report.report.exchanged).sum(),
        has_reason: false,
        cached_tags: Vec::new(),
        manifests,
        source_failure: None,
        source_failure_kind: None,
        source_failed_ms_ago: None,
        did_you_mean: Vec::new(),
        unreachable: unreachable.map(|answer| answer.node.clone()).collect(),
        environment: Environment::default(),
    }
}

/// Returns the report of the node with the latest answer of the source registry.
fn last_checked<'answer>(reports: &[Report<'answer>]) -> Option<&'answer ExplainReport> {
    let checked = reports.iter().filter(|report| report.report.checked_at_ms.is_some());
    checked
        .max_by_key(|report| (report.report.checked_at_ms, report.report.applied_index))
        .map(|report| report.report)
}

/// Returns why the last request for `repository` at its source registry failed, if it did.
pub(super) fn failure(repository: &Repository, answers: &[Answer<NodeStatus>]) -> Option<SourceTrouble> {
    let (host, name) = (repository.host.to_string(), repository.to_string());
    let of_it = status::source_failures(answers)
        .into_iter()
        .filter(|source| match &source.repository {
            Some(repository) => *repository == name,
            None => source.registry == host,
        });
    // Prefer a problem with this repository to a problem with the whole registry, and then the most recent problem.
    of_it.max_by_key(|source| (source.repository.is_some(), Reverse(source.failed_ms_ago)))
}

impl<'answer> Report<'answer> {
    fn of(answer: &'answer Answer<ExplainReport>) -> Option<Self> {
        let report = answer.result.as_ref().ok()?;
        let node = &answer.node;
        Some(Self { node, report })
    }

    fn manifest(self, digest: &str) -> Option<&'answer ManifestHeld> {
        self.report.manifests.iter().find(|manifest| manifest.digest == digest)
    }
}

fn explain_manifests(
    newest: &ExplainReport,
    requested: &PlatformFilter,
    reports: &[Report<'_>],
) -> Vec<ManifestExplained> {
    // An image without an index is pulled on every platform.
    let single = !newest.manifests.iter().any(|manifest| manifest.is_index);
    // Runtimes take an entry without a platform if no entry names theirs.
    let mut platforms = newest
        .manifests
        .iter()
        .filter_map(|manifest| manifest.platform.as_deref());
    let is_named = platforms.any(|platform| requested.matches(platform));
    let is_asked = |manifest: &ManifestHeld| match &manifest.platform {
        _ if single || manifest.is_index => true,
        _ if *requested == PlatformFilter::Pulled => manifest.here,
        Some(platform) => requested.matches(platform),
        None => *requested == PlatformFilter::All || !is_named,
    };
    let explain = |manifest: &ManifestHeld| explain_manifest(manifest, is_asked(manifest), reports);
    newest.manifests.iter().map(explain).collect()
}

fn explain_manifest(manifest: &ManifestHeld, asked: bool, reports: &[Report<'_>]) -> ManifestExplained {
    let same: Vec<_> = reports
        .iter()
        .filter_map(|report| Some((report.node, report.manifest(&manifest.digest)?)))
        .collect();
    let held_by = names(
        same.iter()
            .filter(|(_node, manifest)| manifest.here)
            .map(|(node, _)| *node),
    );
    // Each node that has the manifest lists its blobs, and the same digest has the same blobs on every node.
    let blobs = same
        .iter()
        .find(|(_node, manifest)| manifest.here && !manifest.blobs.is_empty());
    let blobs: Vec<_> = blobs
        .map_or(&[][..], |(_node, manifest)| &manifest.blobs)
        .iter()
        .collect();
    let blobs: Vec<BlobExplained> = blobs
        .into_iter()
        .map(|blob| explain_blob(&blob.digest, blob.size_bytes, &same))
        .collect();
    // Every image has at least a configuration, so an empty list means that no node knows the blobs.
    let has_blobs = manifest.is_index || !blobs.is_empty();
    ManifestExplained {
        digest: manifest.digest.clone(),
        media_type: manifest.media_type.clone(),
        platform: manifest.platform.clone(),
        is_index: manifest.is_index,
        asked,
        cached: has_blobs && !held_by.is_empty() && blobs.iter().all(|blob| !blob.held_by.is_empty()),
        held_by,
        blobs,
    }
}

fn explain_blob(digest: &str, size_bytes: u64, manifests: &[(&str, &ManifestHeld)]) -> BlobExplained {
    let on_node = |(node, manifest): &(&str, &ManifestHeld)| {
        let blob = manifest.blobs.iter().find(|blob| blob.digest == digest)?;
        Some(BlobOnNode {
            node: (*node).to_owned(),
            here: blob.here,
            source: blob.source.clone(),
            fetched_at_ms: blob.fetched_at_ms,
            reason: blob.reason.clone(),
        })
    };
    let nodes: Vec<BlobOnNode> = manifests.iter().filter_map(on_node).collect();
    let reported = || {
        manifests
            .iter()
            .flat_map(|(_, manifest)| &manifest.blobs)
            .filter(|blob| blob.digest == digest)
    };
    let is_stored = reported().any(|blob| blob.in_store) && !reported().any(|blob| blob.is_object_bad);
    let object_store = is_stored.then_some(OBJECT_STORE);
    let replica_nodes = nodes.iter().filter(|blob| blob.here).map(|blob| blob.node.as_str());
    BlobExplained {
        digest: digest.to_owned(),
        size_bytes,
        held_by: names(replica_nodes.chain(object_store)),
        nodes,
    }
}

fn names<'name>(names: impl Iterator<Item = &'name str>) -> Vec<String> {
    names.map(str::to_owned).collect()
}

/// Returns whether everything for the requested platform is cached, and the reason.
fn verdict(manifests: &[ManifestExplained], platform: &PlatformFilter) -> (bool, String) {
    if manifests.is_empty() {
        return (false, "the cache does not know this image".to_owned());
    }
    let requested: Vec<_> = manifests.iter().filter(|manifest| manifest.asked).collect();
    let images: Vec<_> = requested.iter().filter(|manifest| !manifest.is_index).collect();
    if images.is_empty() {
        return (false, format!("it has no manifest for {platform}"));
    }
    if requested.iter().any(|manifest| manifest.held_by.is_empty()) {
        return (false, "no reachable cache node has one of its manifests".to_owned());
    }
    let blobs = images.iter().flat_map(|image| &image.blobs);
    let missing = blobs.clone().filter(|blob| blob.held_by.is_empty()).count();
    if missing > 0 {
        let all = blobs.count();
        return (
            false,
            format!("{missing} of {all} blobs are on no reachable cache node"),
        );
    }
    if !requested.iter().all(|manifest| manifest.cached) {
        return (
            false,
            "no reachable cache node lists the blobs of a manifest".to_owned(),
        );
    }
    let or_object_store = if blobs.clone().any(|blob| blob.held_by == [OBJECT_STORE]) {
        ", or in the object store"
    } else {
        ""
    };
    (
        true,
        format!("every blob is on a reachable cache node{or_object_store}"),
    )
}

#[cfg(test)]
mod tests;
