//! Decides which digests of a tag count as the same version. Only reads the state.
//!
//! An index gets a new digest whenever one of its platforms is rebuilt, even a platform that nobody here uses. So two
//! indexes count as the same version if they list the same manifests for all platforms that were requested from either.

use meta::view::completeness::requested_children;
use meta::{ChildReference, Read, ReadError, TagRecord, view};
use oci::Digest;

use super::desired::platforms::{UNKNOWN, serves};

/// Whether clients get the same image from both digests. False if that is unknown.
pub(super) fn are_same(state: &impl Read, one: &Digest, other: &Digest) -> Result<bool, ReadError> {
    let (Some(one), Some(other)) = (view::manifest(state, one)?, view::manifest(state, other)?) else {
        return Ok(false);
    };
    let requested = [requested_children(state, &one)?, requested_children(state, &other)?].concat();
    Ok(agree(&one.references.children, &other.references.children, &requested))
}

/// Returns how many entries of a tag's history must stay after its move to `candidate`, to keep `n_versions` earlier
/// versions. The result can exceed `n_versions`, because several entries may be the same version.
pub(crate) fn entries_to_keep(
    state: &impl Read,
    record: &TagRecord,
    candidate: &Digest,
    n_versions: u32,
) -> Result<u32, ReadError> {
    let earlier = record
        .serving
        .iter()
        .chain(record.history.iter().map(|entry| &entry.digest));
    let (mut newer, mut n_entries) = (candidate, n_versions);
    for (position, digest) in (0..).zip(earlier) {
        if position < n_entries && are_same(state, newer, digest)? {
            n_entries = n_entries.saturating_add(1);
        }
        newer = digest;
    }
    Ok(n_entries)
}

/// Whether two indexes list the same manifests for the platforms of the `requested` manifests. Attestations do not
/// count.
fn agree(one: &[ChildReference], other: &[ChildReference], requested: &[Digest]) -> bool {
    let requested = one
        .iter()
        .chain(other)
        .filter(|child| requested.contains(&child.digest));
    let platforms = requested.filter_map(|child| child.platform.as_ref());
    let platforms: Vec<_> = platforms.filter(|platform| platform.os != UNKNOWN).collect();
    let is_in_use = |child: &&ChildReference| {
        let own = child.platform.as_ref();
        own.is_none_or(|own| platforms.iter().any(|platform| serves(own, platform)))
    };
    !platforms.is_empty() && one.iter().filter(is_in_use).eq(other.iter().filter(is_in_use))
}

#[cfg(test)]
mod tests {
    use meta::{Command, PutManifest, TagHistoryEntry};
    use oci::MediaType;
    use serde_json::json;

    use super::*;
    use crate::images::desired::platforms::parse;
    use crate::images::gc::fixture::{State, manifest, put_image};

    /// Each word is a platform and a build, as in `linux/amd64:1`.
    fn children(words: &str) -> Vec<ChildReference> {
        let child = |word: &str| ChildReference {
            digest: Digest::sha256(word.as_bytes()),
            size: 1,
            media_type: MediaType::OCI_MANIFEST.parse().unwrap(),
            platform: parse(word.split(':').next().unwrap()).ok(),
        };
        words.split_whitespace().map(child).collect()
    }

    #[test]
    fn only_requested_platforms_tell_indexes_apart() {
        let old = children("linux/amd64:1 linux/arm64:1");
        for (new, requested, expected) in [
            ("linux/amd64:1 linux/arm64:2", "linux/amd64:1", true),
            (
                "linux/amd64:1 unknown/unknown:2",
                "linux/amd64:1 unknown/unknown:2",
                true,
            ),
            ("linux/amd64:1 linux/arm64:2", "linux/amd64:1 linux/arm64:1", false),
            ("linux/amd64:2 linux/amd64:1", "linux/amd64:1", false),
            ("linux/amd64:1 nested:2", "linux/amd64:1", false),
            ("linux/amd64:1 linux/arm64:2", "", false),
        ] {
            let digests: Vec<_> = children(requested).into_iter().map(|child| child.digest).collect();
            assert_eq!(agree(&old, &children(new), &digests), expected, "{new} | {requested}");
        }
    }

    /// Stores an index with its only platform. Each `edition` has another digest.
    fn put_index(state: &mut State, (build, edition): (u8, &str)) -> Digest {
        let image = manifest([b"config", &[build]]);
        let platform = json!({"os": "linux", "architecture": "amd64"});
        let digest = Digest::sha256(&image).to_string();
        let child =
            json!({"mediaType": MediaType::OCI_MANIFEST, "digest": digest, "size": image.len(), "platform": platform});
        let index = json!({"schemaVersion": 2, "manifests": [child], "annotations": {"edition": edition}});
        state.apply(put_image(0, image));
        let Command::PutManifest(put) = put_image(1, index.to_string().into_bytes()) else {
            unreachable!()
        };
        let (digest, media_type) = (put.digest.clone(), MediaType::OCI_INDEX.parse().unwrap());
        state.apply(Command::PutManifest(PutManifest { media_type, ..put }));
        digest
    }

    #[test]
    fn indexes_of_one_version_count_once_among_the_kept_versions() {
        let mut state = State::new();
        let newest_first = [(3, "b"), (3, "a"), (2, "b"), (2, "a"), (1, "a"), (0, "a")];
        let [candidate, serving, earlier @ ..] = newest_first.map(|index| put_index(&mut state, index));
        let entry = |digest| TagHistoryEntry {
            digest,
            replaced_at_ms: 0,
            released: false,
        };
        let record = TagRecord {
            serving: Some(serving),
            history: earlier.map(entry).into(),
            ..TagRecord::default()
        };
        let n_entries = |n_versions| entries_to_keep(&state.records, &record, &candidate, n_versions).unwrap();
        assert_eq!([0, 1, 2].map(n_entries), [0, 2, 4]);
    }
}
