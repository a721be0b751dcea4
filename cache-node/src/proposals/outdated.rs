//! Removes outdated information from proposals that have waited for long.

use std::collections::HashMap;

use daemon::runtime::one_line;
use meta::{Command, TagRecord, view};
use oci::{Digest, Repository, Tag};
use raft::MetaHandle;

use super::QueuedProposal;
use crate::clock::now_ms;

/// After this time, other nodes may have newer information from the source.
const OLD_AFTER_MS: u64 = 30_000;

/// For each tag, the candidate that an old proposal has just set, and the time when that proposal was queued. The state
/// dates such a candidate with the time of the write. Without this map, it would therefore seem newer than the next old
/// proposal for the same tag.
pub(super) type Replayed = HashMap<(Repository, Tag), (Digest, u64)>;

/// Whether a proposal has waited so long that the state may have newer information. A proposal that is not old shows
/// that the backlog is written, so it clears `replayed`.
pub(super) fn needs_check(proposal: &QueuedProposal, replayed: &mut Replayed, now_ms: u64) -> bool {
    let is_old = now_ms.saturating_sub(proposal.queued_at_ms) > OLD_AFTER_MS;
    if !is_old {
        replayed.clear();
    }
    is_old && may_be_outdated(&proposal.command)
}

/// Whether a proposal contains information from a source or about replicas, which may have changed since.
fn may_be_outdated(command: &Command) -> bool {
    match command {
        Command::PutManifest(put) => put.candidate_of.is_some(),
        Command::SetVisibility(_) | Command::MarkGrants(_) | Command::NoteOnlyCopy(_) | Command::MarkLost(_) => true,
        _ => false,
    }
}

/// Returns the part of an old proposal that is still valid.
pub(super) async fn check_old(
    metadata: &MetaHandle,
    proposal: QueuedProposal,
    replayed: &mut Replayed,
) -> Option<Command> {
    if let Err(error) = metadata.linearizable().await {
        tracing::debug!(error = one_line(&error), "old proposal checked against a stale state");
    }
    without_outdated(proposal, replayed, |repository, tag| {
        view::tag_by_name(&metadata.local(), repository, tag).ok().flatten()
    })
}

/// Removes outdated information from an old proposal. A manifest is always recorded, but not as the candidate of a tag
/// that was checked since. Changes of visibility, grants and only copies are dropped, because the next pull checks them
/// again. Reports of lost blobs are dropped too, because other nodes may have returned with their replicas.
fn without_outdated(
    proposal: QueuedProposal,
    replayed: &mut Replayed,
    tag: impl Fn(&Repository, &Tag) -> Option<TagRecord>,
) -> Option<Command> {
    match proposal.command {
        Command::SetVisibility(_) | Command::MarkGrants(_) | Command::NoteOnlyCopy(_) | Command::MarkLost(_) => None,
        Command::PutManifest(mut put) => {
            let candidate = put.candidate_of.take();
            put.candidate_of = candidate.filter(|candidate| {
                let key = (put.repository.clone(), candidate.tag.clone());
                let is_newest = tag(&key.0, &key.1).is_none_or(|record| {
                    let newest = record.candidate.as_ref().or(record.serving.as_ref());
                    // The tag may have its newest image from an earlier proposal of this backlog. Compare the times of
                    // queuing, because a proposal that was queued again can arrive after a newer one.
                    let follows_replay = replayed.get(&key).is_some_and(|(digest, queued_at_ms)| {
                        Some(digest) == newest && *queued_at_ms <= proposal.queued_at_ms
                    });
                    follows_replay || record.checked_before(now_ms()) <= proposal.queued_at_ms
                });
                if is_newest {
                    replayed.insert(key, (put.digest.clone(), proposal.queued_at_ms));
                }
                is_newest
            });
            Some(Command::PutManifest(put))
        }
        command => Some(command),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use meta::{Candidate, CommitBlob, ManifestContent, MarkLost, PutManifest, SetVisibility};

    #[test]
    fn old_candidate_is_dropped_if_the_tag_was_checked_since() {
        let repository: Repository = "reg.test/app".parse().unwrap();
        let candidate = Candidate {
            tag: "latest".parse().unwrap(),
            upstream_etag: None,
        };
        let put = PutManifest {
            repository: repository.clone(),
            digest: Digest::sha256(b"{}"),
            media_type: "application/vnd.oci.image.manifest.v1+json".parse().unwrap(),
            content: ManifestContent::Inline { bytes: b"{}".to_vec() },
            candidate_of: Some(candidate),
        };
        let proposal = |command| QueuedProposal {
            command,
            queued_at_ms: 10,
            _pending: None,
        };
        for (checked_at_ms, expected) in [(None, true), (Some(9), true), (Some(11), false)] {
            let record = checked_at_ms.map(|checked_at_ms| TagRecord {
                checked_at_ms,
                ..TagRecord::default()
            });
            let command = proposal(Command::PutManifest(put.clone()));
            let left = without_outdated(command, &mut Replayed::default(), |_, _| record.clone());
            let Some(Command::PutManifest(left)) = left else {
                panic!("the manifest is kept")
            };
            assert_eq!(left.candidate_of.is_some(), expected, "{checked_at_ms:?}");
        }
        let public = true;
        let visible = Command::SetVisibility(SetVisibility { repository, public });
        let lost = Command::MarkLost(MarkLost {
            digest: Digest::sha256(b"layer"),
            generation: "1-1-1-1".parse().unwrap(),
        });
        for command in [visible, lost] {
            assert!(may_be_outdated(&command));
            let left = without_outdated(proposal(command), &mut Replayed::default(), |_, _| None);
            assert!(left.is_none());
        }
    }

    #[test]
    fn last_manifest_of_a_tag_during_an_outage_becomes_its_candidate() {
        let put = |content: &[u8]| PutManifest {
            repository: "reg.test/app".parse().unwrap(),
            digest: Digest::sha256(content),
            media_type: "application/vnd.oci.image.manifest.v1+json".parse().unwrap(),
            content: ManifestContent::Inline {
                bytes: content.to_vec(),
            },
            candidate_of: Some(Candidate {
                tag: "latest".parse().unwrap(),
                upstream_etag: None,
            }),
        };
        let blob = Command::CommitBlob(CommitBlob {
            digest: Digest::sha256(b"layer"),
            size: 5,
            generation: "1-1-1-1".parse().unwrap(),
            repository: "reg.test/app".parse().unwrap(),
            collection: None,
        });
        let (now_ms, mut replayed, mut record) = (OLD_AFTER_MS + 100, Replayed::default(), None);
        for command in [
            Command::PutManifest(put(b"first")),
            blob,
            Command::PutManifest(put(b"last")),
        ] {
            let proposal = QueuedProposal {
                command,
                queued_at_ms: 10,
                _pending: None,
            };
            if !needs_check(&proposal, &mut replayed, now_ms) {
                continue;
            }
            let left = without_outdated(proposal, &mut replayed, |_, _| record.clone());
            let Some(Command::PutManifest(left)) = left else {
                panic!("the manifest is kept")
            };
            assert!(left.candidate_of.is_some());
            // The state sets the time of the commit.
            record = Some(TagRecord {
                checked_at_ms: now_ms,
                serving: Some(left.digest),
                ..TagRecord::default()
            });
        }
        let queued_again = QueuedProposal {
            command: Command::PutManifest(put(b"earlier")),
            queued_at_ms: 9,
            _pending: None,
        };
        let left = without_outdated(queued_again, &mut replayed, |_, _| record.clone());
        assert_matches!(left, Some(Command::PutManifest(left)) if left.candidate_of.is_none());
        // Another node has newer information.
        record = record.map(|record| TagRecord {
            serving: Some(Digest::sha256(b"from another node")),
            ..record
        });
        let proposal = QueuedProposal {
            command: Command::PutManifest(put(b"first")),
            queued_at_ms: 10,
            _pending: None,
        };
        let left = without_outdated(proposal, &mut replayed, |_, _| record.clone());
        assert_matches!(left, Some(Command::PutManifest(left)) if left.candidate_of.is_none());
    }
}
