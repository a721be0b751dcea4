//! Changes of the state. Background tasks subscribe to them instead of repeatedly reading all records.

use oci::{Digest, ImageReference, Repository, Tag};

use crate::family::Family;
use crate::id::RepositoryId;
use crate::mutation::Mutation;
use crate::read::ReadError;
use crate::record::{TagRecord, split_grant_key, split_link_key, text_of_key};

/// A record that was written or deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// The record of a tag.
    Tag(RepositoryId, Tag),
    /// The record of a manifest.
    Manifest(Digest),
    /// The record of a blob, or whether it is in the bootstrap set.
    Blob(Digest),
    /// The link of a repository to a blob or manifest.
    Link(RepositoryId, Digest),
    /// A desired image.
    Desired(ImageReference),
    /// The settings for all desired images, or a recall.
    Wanted,
    /// Whether a repository is private, or a namespace's access to it.
    Access(Repository),
    /// The rules for the tags of a repository.
    TagRules(Repository),
    /// Whether the cache has the only copy of an image.
    OnlyCopy(ImageReference),
}

impl Change {
    /// Returns the change that a mutation makes. `None` if no task follows records of its family.
    ///
    /// # Errors
    /// [`ReadError`] if the key does not have the layout of its family.
    pub fn of(mutation: &Mutation) -> Result<Option<Self>, ReadError> {
        let Mutation { family, key, .. } = mutation;
        Ok(Some(match family {
            Family::Tags => {
                let (repository, tag) = TagRecord::split_key(key)?;
                Self::Tag(repository, tag)
            }
            Family::Manifests => Self::Manifest(text_of_key(*family, key)?),
            Family::Blobs | Family::BootstrapBlobs => Self::Blob(text_of_key(*family, key)?),
            Family::Links => {
                let (repository, digest) = split_link_key(key)?;
                Self::Link(repository, digest)
            }
            Family::Desired => Self::Desired(text_of_key(*family, key)?),
            Family::Wanted => Self::Wanted,
            Family::Visibilities => Self::Access(text_of_key(*family, key)?),
            Family::Grants => Self::Access(split_grant_key(key)?.0),
            Family::TagRules => Self::TagRules(text_of_key(*family, key)?),
            Family::OnlyCopies => Self::OnlyCopy(text_of_key(*family, key)?),
            _ => return Ok(None),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{BlobRecord, DesiredRecord, ManifestRecord, WantedRecord, grant_key, link_key, visibility_key};

    #[test]
    fn change_names_the_record_of_a_mutation() {
        let digest = Digest::sha256(b"content");
        let image: ImageReference = "source.test/app:1".parse().unwrap();
        let (repository, tag, id) = (
            image.repository.clone(),
            "1".parse::<Tag>().unwrap(),
            RepositoryId::new(7),
        );
        let table = [
            (Family::Tags, TagRecord::key(id, &tag), Change::Tag(id, tag)),
            (
                Family::Manifests,
                ManifestRecord::key(&digest).to_vec(),
                Change::Manifest(digest.clone()),
            ),
            (Family::Links, link_key(id, &digest), Change::Link(id, digest.clone())),
            (Family::Blobs, BlobRecord::key(&digest).to_vec(), Change::Blob(digest)),
            (Family::Desired, DesiredRecord::key(&image), Change::Desired(image)),
            (Family::Wanted, WantedRecord::KEY.to_vec(), Change::Wanted),
            (
                Family::Visibilities,
                visibility_key(&repository),
                Change::Access(repository.clone()),
            ),
            (
                Family::Grants,
                grant_key(&repository, "team"),
                Change::Access(repository),
            ),
        ];
        for (family, key, expected) in table {
            let mutation = Mutation {
                family,
                key,
                value: None,
            };
            assert_eq!(Change::of(&mutation).unwrap(), Some(expected));
        }
        let request = Mutation {
            family: Family::Requests,
            key: vec![1],
            value: None,
        };
        assert_eq!(Change::of(&request).unwrap(), None);
        let corrupt = Mutation {
            family: Family::Blobs,
            key: vec![0xff],
            value: None,
        };
        assert!(Change::of(&corrupt).is_err());
    }
}
