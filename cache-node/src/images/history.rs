//! Describes the history of a tag, for reports and for the status of a desired image. Only reads the state.

use meta::view::{Links, completeness};
use meta::{OnlyCopy, OnlyCopyReason, Read, ReadError, TagRecord, TagSettings, view};
use oci::{Digest, Repository};
use proto::report::{self, HeldBack, TagHistory, TagVersion};

use super::versions::are_same;

/// Returns the history of a tag. A frozen tag may have no record. A recalled image does not count as cached, so that
/// no rollback or freeze chooses it.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub(crate) fn read_history(
    state: &impl Read,
    repository: &Repository,
    record: Option<&TagRecord>,
    settings: &TagSettings,
) -> Result<TagHistory, ReadError> {
    let links = Links::of(state, repository)?;
    let mut history = history(record, settings, |digest| {
        let may_serve = links.may_serve(digest)? && view::recall_of(state, digest)?.is_none();
        Ok(may_serve && completeness::is_complete_in(state, repository, digest)?)
    })?;
    history.versions = join_same(state, history.versions)?;
    Ok(history)
}

/// Merges adjacent entries that are the same version, meaning that clients get the same image from their digests. The
/// merged entry has the newest digest and the oldest date. If the current version also appears further back, that entry
/// gets the current digest too, so that a rollback can see when the tag first served this version.
fn join_same(state: &impl Read, versions: Vec<TagVersion>) -> Result<Vec<TagVersion>, ReadError> {
    let is_same = |one: &TagVersion, other: &TagVersion| match (one.digest.parse(), other.digest.parse()) {
        (Ok(one), Ok(other)) => are_same(state, &one, &other),
        _ => Ok(false),
    };
    let mut joined: Vec<TagVersion> = Vec::new();
    for older in versions {
        let since_ms = older.since_ms;
        if let Some(newer) = joined.last_mut()
            && is_same(newer, &older)?
        {
            newer.since_ms = since_ms;
        } else if let Some(current) = joined.first().cloned()
            && is_same(&current, &older)?
        {
            joined.push(TagVersion { since_ms, ..current });
        } else {
            joined.push(older);
        }
    }
    Ok(joined)
}

fn history(
    record: Option<&TagRecord>,
    settings: &TagSettings,
    is_cached: impl Fn(&Digest) -> Result<bool, ReadError>,
) -> Result<TagHistory, ReadError> {
    let unknown = TagRecord::default();
    let record = record.unwrap_or(&unknown);
    let (is_held_back, first_seen_ms) = (
        settings.holds_back(record),
        record.candidate_seen.map(|seen| seen.first_ms),
    );
    // Pulls get a frozen digest or a candidate even before it is complete, but the record lists it as served only
    // afterwards. So it is added in front of the recorded versions.
    let newest = match &settings.frozen_at {
        Some(frozen) => (record.serving.as_ref() != Some(frozen)).then_some((frozen, None)),
        None => record
            .candidate
            .as_ref()
            .filter(|_| !is_held_back)
            .map(|candidate| (candidate, first_seen_ms)),
    };
    let served = record
        .serving
        .iter()
        .chain(record.history.iter().map(|entry| &entry.digest));
    // Each image was served since its predecessor was replaced.
    let since = record
        .history
        .iter()
        .map(|entry| Some(entry.replaced_at_ms))
        .chain([record.oldest_since_ms]);
    let version = |(digest, since_ms): (&Digest, Option<u64>)| {
        Ok(TagVersion {
            digest: digest.to_string(),
            since_ms,
            cached: is_cached(digest)?,
        })
    };
    let cool_down_s = settings.cool_down_s.filter(|seconds| *seconds > 0);
    let wait = first_seen_ms.zip(cool_down_s).filter(|_| settings.frozen_at.is_none());
    let held_back = |digest: &Digest| HeldBack {
        digest: digest.to_string(),
        until_ms: wait.map(|(since_ms, seconds)| since_ms.saturating_add(seconds.saturating_mul(1000))),
    };
    let versions = newest.into_iter().chain(served.zip(since)).map(version);
    Ok(TagHistory {
        versions: versions.collect::<Result<_, ReadError>>()?,
        frozen: settings.frozen_at.is_some(),
        freshness: settings.freshness.clone(),
        cool_down: cool_down_s.map(proto::units::duration),
        held_back: record.candidate.as_ref().filter(|_| is_held_back).map(held_back),
        overdue: settings.is_overdue(record),
    })
}

/// Converts the record of an only copy to its form in reports.
pub(crate) fn only_copy_report(record: OnlyCopy) -> report::OnlyCopy {
    report::OnlyCopy {
        reason: match record.reason {
            OnlyCopyReason::Gone => report::OnlyCopyReason::Gone,
            OnlyCopyReason::Refused => report::OnlyCopyReason::Refused,
        },
        since_ms: Some(record.since_ms),
    }
}

#[cfg(test)]
mod tests {
    use meta::{CandidateSeen, TagHistoryEntry};

    use super::*;

    fn digest(text: &str) -> Digest {
        Digest::sha256(text.as_bytes())
    }

    /// A tag that has served `a` and serves `b`, and whose source has `c`.
    fn record() -> TagRecord {
        let replaced = TagHistoryEntry {
            digest: digest("a"),
            replaced_at_ms: 10,
            released: false,
        };
        TagRecord {
            serving: Some(digest("b")),
            candidate: Some(digest("c")),
            candidate_seen: Some(CandidateSeen {
                first_s: 5,
                last_s: 6,
                first_ms: 20,
                replaces_mirror: false,
                behind_since_s: None,
            }),
            history: vec![replaced],
            oldest_since_ms: Some(3),
            ..TagRecord::default()
        }
    }

    fn versions(history: &TagHistory) -> Vec<(Digest, Option<u64>)> {
        let pair = |version: &TagVersion| (version.digest.parse().unwrap(), version.since_ms);
        history.versions.iter().map(pair).collect()
    }

    #[test]
    fn first_version_is_what_pulls_get() {
        let earlier = [(digest("b"), Some(10)), (digest("a"), Some(3))];
        let of = |settings| history(Some(&record()), &settings, |_| Ok(true)).unwrap();
        let free = of(TagSettings::default());
        assert_eq!(versions(&free), [&[(digest("c"), Some(20))], &earlier[..]].concat());
        assert_eq!(free.held_back, None);

        let cooling = of(TagSettings {
            cool_down_s: Some(60),
            ..TagSettings::default()
        });
        assert_eq!(versions(&cooling), earlier);
        assert_eq!(cooling.held_back.unwrap().until_ms, Some(60_020));

        let frozen = of(TagSettings {
            frozen_at: Some(digest("d")),
            cool_down_s: Some(60),
            freshness: None,
        });
        assert_eq!(versions(&frozen), [&[(digest("d"), None)], &earlier[..]].concat());
        assert_eq!(frozen.held_back.unwrap().until_ms, None);
    }
}
