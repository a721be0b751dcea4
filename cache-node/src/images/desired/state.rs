//! Computes the status of a desired image, as the gRPC API reports it. Pure.

use std::collections::HashMap;
use std::sync::Arc;

use meta::{DesiredRecord, OnlyCopy, TagRecord};
use oci::Digest;
use proto::reason::Reason;
use proto::report::{TagHistory, TagVersion};
use proto::v1::{ImagePhase, ImageState, ServedDigest};

use super::assess::{Assessment, ResolvedReference};
use crate::images::history::only_copy_report;

/// Maximum number of digests in the history.
const SERVED_MAX: usize = 8;
/// An incomplete image never shows 100 percent.
const PERCENT_UNFINISHED_MAX: u64 = 99;

/// The inputs of an [`ImageState`].
pub(super) struct Facts<'a> {
    pub(super) reference: String,
    pub(super) record: &'a DesiredRecord,
    pub(super) resolved: &'a ResolvedReference,
    pub(super) history: &'a TagHistory,
    /// The assessment of the digest that pulls get.
    pub(super) assessment: &'a Assessment,
    /// Received bytes of blobs that are being fetched.
    pub(super) in_flight: &'a HashMap<Digest, u64>,
    /// The lowest number of confirmed replicas among the image's blobs.
    pub(super) copies: u32,
    pub(super) copies_wanted: u32,
    /// Whether only the object store has one of the blobs, and the object store is down.
    pub(super) needs_failing_store: bool,
    pub(super) private: bool,
    pub(super) only_copy: Option<OnlyCopy>,
    /// The current error of the source, if this node has seen it.
    pub(super) source_error: Option<Arc<str>>,
}

pub(super) fn image_state(facts: &Facts<'_>) -> ImageState {
    let phase = phase(facts);
    let is_cached = matches!(phase, ImagePhase::Complete | ImagePhase::Ready);
    let tag = facts.resolved.tag.as_ref();
    let only_copy = facts.only_copy.map(|only_copy| only_copy_report(only_copy).reason);
    let stale = only_copy.is_some() || (!facts.history.frozen && tag.is_some_and(TagRecord::is_stale));
    let mut history = facts.history.clone();
    if let Some(current) = history.versions.first_mut().filter(|current| {
        facts
            .resolved
            .served
            .as_ref()
            .is_some_and(|served| served.as_str() == current.digest)
    }) {
        // The assessment also knows the wanted platforms, and blobs whose replicas are all lost.
        current.cached = is_cached;
    }
    let served = facts
        .resolved
        .served
        .as_ref()
        .filter(|_| !facts.assessment.manifests.is_empty());
    let source = match tag {
        Some(tag) => tag.candidate.as_ref().or(tag.serving.as_ref()),
        None => served,
    };
    ImageState {
        reference: facts.reference.clone(),
        phase: phase.into(),
        digest: served.map(Digest::to_string).unwrap_or_default(),
        source_digest: source.map(Digest::to_string).unwrap_or_default(),
        percent: percent(facts, is_cached),
        copies: if is_cached { facts.copies } else { 0 },
        copies_wanted: facts.copies_wanted,
        size_bytes: facts.assessment.blobs.values().map(|blob| blob.size_bytes).sum(),
        stale,
        error: error(facts, stale),
        checked_at_ms: tag.map_or(0, checked_at_ms),
        seen_at_source_ms: tag
            .filter(|tag| !tag.is_from_mirror())
            .map_or(0, |tag| tag.checked_at_ms),
        completed_at_ms: facts.record.completed_at_ms.unwrap_or_default(),
        private: facts.private,
        served: history
            .versions
            .into_iter()
            .take(SERVED_MAX)
            .map(served_digest)
            .collect(),
        offline: false,
        frozen: history.frozen,
        freshness: history.freshness.unwrap_or_default(),
        cool_down: history.cool_down.unwrap_or_default(),
        overdue: history.overdue,
        held_back: history.held_back.is_some(),
        held_back_until_ms: history.held_back.and_then(|held| held.until_ms).unwrap_or(0),
        only_copy_reason: only_copy
            .filter(|_| is_cached)
            .map_or("", |reason| reason.name())
            .to_owned(),
    }
}

fn phase(facts: &Facts<'_>) -> ImagePhase {
    let assessment = facts.assessment;
    if facts.needs_failing_store {
        return ImagePhase::Failed;
    }
    if assessment.is_complete && !assessment.manifests.is_empty() {
        return if facts.copies >= facts.copies_wanted {
            ImagePhase::Ready
        } else {
            ImagePhase::Complete
        };
    }
    if assessment.is_degraded {
        return ImagePhase::Lost;
    }
    if facts.record.error.is_some() {
        return ImagePhase::Failed;
    }
    if assessment.manifests.is_empty() {
        ImagePhase::Known
    } else {
        ImagePhase::Filling
    }
}

fn percent(facts: &Facts<'_>, is_cached: bool) -> u32 {
    if is_cached {
        return 100;
    }
    let blobs = &facts.assessment.blobs;
    let total: u64 = blobs.values().map(|blob| blob.size_bytes).sum();
    let done: u64 = blobs
        .iter()
        .map(|(digest, blob)| match blob.present {
            Some(_) => blob.size_bytes,
            None => facts.in_flight.get(digest).copied().unwrap_or(0).min(blob.size_bytes),
        })
        .sum();
    let percent = done.saturating_mul(100).checked_div(total).unwrap_or(0);
    u32::try_from(percent.min(PERCENT_UNFINISHED_MAX)).unwrap_or(0)
}

fn error(facts: &Facts<'_>, stale: bool) -> String {
    match &facts.record.error {
        _ if facts.needs_failing_store => format!(
            "the object store is unavailable, and no cache node that responds has all blobs {}",
            Reason::ObjectStoreDown
        ),
        Some(error) => error.clone(),
        None if stale => facts.source_error.as_ref().map_or_else(
            || "the source did not confirm the tag at the last check".to_owned(),
            ToString::to_string,
        ),
        None => String::new(),
    }
}

fn checked_at_ms(tag: &TagRecord) -> u64 {
    tag.checked_at_ms.max(tag.stale_since_ms.unwrap_or(0))
}

fn served_digest(version: TagVersion) -> ServedDigest {
    ServedDigest {
        digest: version.digest,
        since_ms: version.since_ms.unwrap_or(0),
        cached: version.cached,
    }
}

#[cfg(test)]
mod tests {
    use meta::{Gen, NodeId};

    use super::super::assess::RequiredBlob;
    use super::*;

    fn digest(text: &str) -> Digest {
        Digest::sha256(text.as_bytes())
    }

    fn record() -> DesiredRecord {
        DesiredRecord {
            is_inherited: false,
            retain: false,
            since_ms: 1,
            list: 0,
            completed_at_ms: None,
            error: None,
        }
    }

    fn assessment(present: &[bool]) -> Assessment {
        let generation = Gen {
            epoch: 1,
            node: NodeId::new(1),
            boot_count: 1,
            counter: 1,
        };
        let blob = |(number, present): (usize, &bool)| {
            let blob = RequiredBlob {
                has_object: false,
                size_bytes: 100,
                present: present.then_some(generation),
            };
            (digest(&number.to_string()), blob)
        };
        Assessment {
            manifests: vec![digest("manifest")],
            blobs: present.iter().enumerate().map(blob).collect(),
            is_complete: present.iter().all(|present| *present),
            ..Assessment::default()
        }
    }

    fn state(assessment: &Assessment, change: impl FnOnce(&mut Facts<'_>, &mut DesiredRecord)) -> ImageState {
        let in_flight = HashMap::from([(digest("0"), 50)]);
        let (mut own, other, no_history) = (record(), record(), TagHistory::default());
        let resolved = ResolvedReference {
            served: Some(digest("manifest")),
            ..ResolvedReference::default()
        };
        let mut facts = Facts {
            reference: "a.example/b:1".into(),
            record: &other,
            resolved: &resolved,
            history: &no_history,
            assessment,
            in_flight: &in_flight,
            copies: 0,
            copies_wanted: 2,
            needs_failing_store: false,
            private: false,
            only_copy: None,
            source_error: None,
        };
        change(&mut facts, &mut own);
        facts.record = &own;
        image_state(&facts)
    }

    fn phase_of(state: &ImageState) -> ImagePhase {
        state.phase.try_into().unwrap()
    }

    #[test]
    fn image_goes_from_known_to_ready() {
        let nothing = state(&Assessment::default(), |_, _| {});
        assert_eq!((phase_of(&nothing), nothing.percent), (ImagePhase::Known, 0));
        assert_eq!(nothing.digest, "");
        let filling = state(&assessment(&[false, true]), |_, _| {});
        assert_eq!((phase_of(&filling), filling.percent), (ImagePhase::Filling, 75));
        let complete = state(&assessment(&[true, true]), |facts, _| facts.copies = 1);
        assert_eq!(
            (phase_of(&complete), complete.percent, complete.copies),
            (ImagePhase::Complete, 100, 1)
        );
        let ready = state(&assessment(&[true, true]), |facts, _| facts.copies = 2);
        assert_eq!(phase_of(&ready), ImagePhase::Ready);
        assert_eq!(ready.digest, digest("manifest").to_string());
    }

    #[test]
    fn lost_and_failed_images_are_reported() {
        let mut degraded = assessment(&[false, true]);
        degraded.is_degraded = true;
        assert_eq!(phase_of(&state(&degraded, |_, _| {})), ImagePhase::Lost);
        let failed = state(&Assessment::default(), |_, record| record.error = Some("denied".into()));
        assert_eq!(
            (phase_of(&failed), failed.error.as_str()),
            (ImagePhase::Failed, "denied")
        );
        let still_cached = state(&assessment(&[true]), |_, record| record.error = Some("denied".into()));
        assert_eq!(phase_of(&still_cached), ImagePhase::Complete);
    }

    #[test]
    fn stale_tag_shows_the_error_of_its_source() {
        let tag = TagRecord {
            stale_since_ms: Some(5),
            ..TagRecord::default()
        };
        let resolved = ResolvedReference {
            tag: Some(tag),
            ..ResolvedReference::default()
        };
        let error_text = |source_error: Option<&str>| {
            let assessment = assessment(&[true]);
            let (in_flight, no_history) = (HashMap::new(), TagHistory::default());
            image_state(&Facts {
                reference: "a.example/b:1".into(),
                record: &record(),
                resolved: &resolved,
                history: &no_history,
                assessment: &assessment,
                in_flight: &in_flight,
                copies: 2,
                copies_wanted: 2,
                needs_failing_store: false,
                private: false,
                only_copy: None,
                source_error: source_error.map(Arc::from),
            })
            .error
        };
        assert_eq!(
            error_text(Some("a.example cannot be reached")),
            "a.example cannot be reached"
        );
        assert!(error_text(None).contains("did not confirm"));
    }

    #[test]
    fn blob_without_available_copy_is_lost_even_if_recorded_as_present() {
        let copies = |facts: &mut Facts<'_>, _: &mut DesiredRecord| facts.copies = 2;
        let available = state(&assessment(&[true, true]).without_lost_blobs(|_| false), copies);
        assert_eq!((phase_of(&available), available.copies), (ImagePhase::Ready, 2));
        let lost = assessment(&[true, true]).without_lost_blobs(|lost| *lost == digest("1"));
        let lost = state(&lost, copies);
        assert_eq!((phase_of(&lost), lost.copies, lost.percent), (ImagePhase::Lost, 0, 50));
    }
}
