//! Typed reads of the state, for everything except applying entries.

mod access;
pub mod completeness;
pub(crate) mod links;
mod objects;
mod recalls;
mod tag_rules;
mod usage;

use oci::{Digest, Repository, SourceHost, Tag};

use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::id::{JoinNonce, NodeId, RepositoryId};
use crate::read::{Read, ReadError};
use crate::record::{
    self, BlobRecord, ClusterRecord, LayoutRecord, Lookup, LookupAnswer, ManifestRecord, NodeRecord, Record,
    ReferenceKey, RepositoryRecord, TagRecord, bad_key, link_key, nonce_key, referrer_prefix, repository_name_key,
    repository_name_prefix, split_referrer_key,
};

pub use access::{
    Grant, credential, desired, grant, grants_of, is_known_host, known_hosts, list_credentials, list_desired,
    list_grants, list_node_access, node_access, visibility, wanted,
};
pub use links::{Links, RESERVED_HOST, reserved_repository};
pub(crate) use objects::is_bootstrap_blob;
pub use objects::{
    blob_home, bootstrap_set, is_object_known, is_uploading, list_loose_objects, loose_object, needs_copies,
    object_store, record_needs_copies, uploads_of,
};
pub use recalls::{descendants, pulled_digest, recall, recall_changes, recall_of, recall_of_image, recalls, related};
pub use tag_rules::{is_frozen, repositories_with_rules, served_digest, tag_by_name, tag_rules, tag_settings};
pub use usage::{
    DigestImageCursor, DigestImages, Keeper, collection, has_controller, images_of_blob, is_attached, is_blob_named,
    is_image, is_lone_blob, keepers, keepers_of_blob, last_collection, last_removal, list_digest_images, may_remove,
    must_stay, only_copies, only_copy, removals, repositories_of_blob, uptime_s, usage,
};
pub(crate) use usage::{can_be_image, uses_in};

/// A tag in a listing of all images.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// Its repository.
    pub repository: Repository,
    /// Its tag.
    pub tag: Tag,
    /// The digests of the tag.
    pub record: TagRecord,
    /// Where a listing continues after this image; see [`list_images`].
    pub cursor: ImageCursor,
}

/// A position in the listing of all images.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageCursor {
    repository: RepositoryId,
    tag: Tag,
}

impl ImageCursor {
    /// Returns the position of a tag, whether or not it exists.
    pub fn at(repository: RepositoryId, tag: Tag) -> Self {
        Self { repository, tag }
    }
}

/// Returns the cluster's identity and counters; `None` before the cluster is created.
///
/// # Errors
/// [`ReadError`], as all functions here.
pub fn cluster(state: &impl Read) -> Result<Option<ClusterRecord>, ReadError> {
    record::get(state, ClusterRecord::KEY)
}

/// Returns the cluster's feature level; the first level before the cluster is bootstrapped.
///
/// # Errors
/// [`ReadError`].
pub fn feature_level(state: &impl Read) -> Result<FeatureLevel, ReadError> {
    Ok(cluster(state)?.map_or(FeatureLevel::FIRST, |cluster| cluster.feature_level))
}

/// Returns the layout; version 0 without ordinals if no layout was set yet.
///
/// # Errors
/// [`ReadError`].
pub fn layout(state: &impl Read) -> Result<LayoutRecord, ReadError> {
    Ok(record::get(state, LayoutRecord::KEY)?.unwrap_or_default())
}

/// Returns the record of a node.
///
/// # Errors
/// [`ReadError`].
pub fn node(state: &impl Read, id: NodeId) -> Result<Option<NodeRecord>, ReadError> {
    record::get(state, &id.to_key())
}

/// Whether the state includes the registration of a node. Until then the node has only a part of the state from before it joined.
///
/// # Errors
/// [`ReadError`].
pub fn has_registered(state: &impl Read, id: NodeId) -> Result<bool, ReadError> {
    Ok(cluster(state)?.is_some_and(|cluster| id < cluster.next_node_id))
}

/// Returns the id that was given to a nonce.
///
/// # Errors
/// [`ReadError`].
pub fn node_of_nonce(state: &impl Read, nonce: JoinNonce) -> Result<Option<NodeId>, ReadError> {
    record::get(state, &nonce_key(nonce))
}

/// Returns every node that ever registered, by id.
///
/// # Errors
/// [`ReadError`].
pub fn nodes(state: &impl Read) -> Result<Vec<(NodeId, NodeRecord)>, ReadError> {
    state
        .scan(Family::Nodes, b"", None, usize::MAX)?
        .into_iter()
        .map(|(key, value)| {
            let id = NodeId::from_key(&key).ok_or_else(|| bad_key(Family::Nodes))?;
            Ok((id, NodeRecord::from_value(&value)?))
        })
        .collect()
}

/// Returns the id of a repository; `None` if nothing of it was ever stored.
///
/// # Errors
/// [`ReadError`].
pub fn repository_id(state: &impl Read, repository: &Repository) -> Result<Option<RepositoryId>, ReadError> {
    record::get(state, &repository_name_key(repository))
}

/// Whether anything from a host was ever stored.
///
/// # Errors
/// [`ReadError`].
pub fn has_repositories(state: &impl Read, host: &SourceHost) -> Result<bool, ReadError> {
    let names = state.scan(Family::RepositoryNames, &repository_name_prefix(host), None, 1)?;
    Ok(!names.is_empty())
}

/// Returns the repository that an id stands for.
///
/// # Errors
/// [`ReadError`].
pub fn repository(state: &impl Read, id: RepositoryId) -> Result<Option<Repository>, ReadError> {
    Ok(record::get(state, &id.to_key())?.map(|record: RepositoryRecord| record.repository))
}

/// Returns up to `limit` repositories by id, starting after `after`.
///
/// # Errors
/// [`ReadError`].
pub fn list_repositories(
    state: &impl Read,
    after: Option<RepositoryId>,
    limit: usize,
) -> Result<Vec<(RepositoryId, Repository)>, ReadError> {
    let after = after.map(RepositoryId::to_key);
    state
        .scan(
            Family::Repositories,
            b"",
            after.as_ref().map(<[u8; 8]>::as_slice),
            limit,
        )?
        .into_iter()
        .map(|(key, value)| {
            let id = RepositoryId::from_key(&key).ok_or_else(|| bad_key(Family::Repositories))?;
            Ok((id, RepositoryRecord::from_value(&value)?.repository))
        })
        .collect()
}

/// Returns the record of a tag.
///
/// # Errors
/// [`ReadError`].
pub fn tag(state: &impl Read, repository: RepositoryId, tag: &Tag) -> Result<Option<TagRecord>, ReadError> {
    record::get(state, &TagRecord::key(repository, tag))
}

/// Returns up to `limit` tags of a repository in byte order, starting after `after`.
///
/// # Errors
/// [`ReadError`].
pub fn list_tags(
    state: &impl Read,
    repository: RepositoryId,
    after: Option<&Tag>,
    limit: usize,
) -> Result<Vec<(Tag, TagRecord)>, ReadError> {
    let after = after.map(|tag| TagRecord::key(repository, tag));
    state
        .scan(Family::Tags, &repository.to_key(), after.as_deref(), limit)?
        .into_iter()
        .map(|(key, value)| Ok((TagRecord::split_key(&key)?.1, TagRecord::from_value(&value)?)))
        .collect()
}

/// Returns up to `limit` tags of all repositories, starting after `after`.
///
/// # Errors
/// [`ReadError`].
pub fn list_images(state: &impl Read, after: Option<&ImageCursor>, limit: usize) -> Result<Vec<Image>, ReadError> {
    let after = after.map(|cursor| TagRecord::key(cursor.repository, &cursor.tag));
    let tags = state.scan(Family::Tags, b"", after.as_deref(), limit)?.into_iter();
    tags.map(|(key, value)| {
        let (id, tag) = TagRecord::split_key(&key)?;
        image_of(state, id, tag, TagRecord::from_value(&value)?)
    })
    .collect()
}

/// Returns a tag as [`list_images`] does.
///
/// # Errors
/// [`ReadError`].
pub fn image(state: &impl Read, repository: RepositoryId, tag: &Tag) -> Result<Option<Image>, ReadError> {
    let record = self::tag(state, repository, tag)?;
    record
        .map(|record| image_of(state, repository, tag.clone(), record))
        .transpose()
}

fn image_of(state: &impl Read, id: RepositoryId, tag: Tag, record: TagRecord) -> Result<Image, ReadError> {
    let repository = repository(state, id)?.ok_or_else(|| bad_key(Family::Tags))?;
    let cursor = ImageCursor {
        repository: id,
        tag: tag.clone(),
    };
    Ok(Image {
        repository,
        tag,
        record,
        cursor,
    })
}

/// Returns the record of a manifest.
///
/// # Errors
/// [`ReadError`].
pub fn manifest(state: &impl Read, digest: &Digest) -> Result<Option<ManifestRecord>, ReadError> {
    record::get(state, ManifestRecord::key(digest))
}

/// Returns the exact bytes of a manifest, if the state contains them. A larger manifest is stored as a blob.
///
/// # Errors
/// [`ReadError`].
pub fn manifest_bytes(state: &impl Read, digest: &Digest) -> Result<Option<Vec<u8>>, ReadError> {
    state.get(Family::ManifestBytes, ManifestRecord::key(digest))
}

/// Returns the record of a blob.
///
/// # Errors
/// [`ReadError`].
pub fn blob(state: &impl Read, digest: &Digest) -> Result<Option<BlobRecord>, ReadError> {
    record::get(state, BlobRecord::key(digest))
}

/// Returns up to `limit` blobs by digest, starting after `after`.
///
/// # Errors
/// [`ReadError`].
pub fn list_blobs(
    state: &impl Read,
    after: Option<&Digest>,
    limit: usize,
) -> Result<Vec<(Digest, BlobRecord)>, ReadError> {
    state
        .scan(Family::Blobs, b"", after.map(BlobRecord::key), limit)?
        .into_iter()
        .map(|(key, value)| {
            Ok((
                record::text_of_key(Family::Blobs, &key)?,
                BlobRecord::from_value(&value)?,
            ))
        })
        .collect()
}

/// Whether a repository has a link to a blob or manifest. [`Links`] tells whether the link lets it serve the content.
///
/// # Errors
/// [`ReadError`].
pub fn is_linked(state: &impl Read, repository: RepositoryId, digest: &Digest) -> Result<bool, ReadError> {
    Ok(state.get(Family::Links, &link_key(repository, digest))?.is_some())
}

/// Returns the last answer of the source of `repository` to a lookup about `manifest`.
///
/// # Errors
/// [`ReadError`].
pub fn lookup(
    state: &impl Read,
    repository: &Repository,
    manifest: &Digest,
    lookup: &Lookup,
) -> Result<Option<LookupAnswer>, ReadError> {
    match repository_id(state, repository)? {
        Some(id) => record::get(state, &lookup.key(manifest, id)),
        None => Ok(None),
    }
}

/// Returns up to `limit` manifests of a repository that are about `subject`, starting after `after`.
///
/// # Errors
/// [`ReadError`].
pub fn list_referrers(
    state: &impl Read,
    repository: RepositoryId,
    subject: &Digest,
    after: Option<&Digest>,
    limit: usize,
) -> Result<Vec<Digest>, ReadError> {
    let prefix = referrer_prefix(repository, subject);
    let after = after.map(|digest| record::referrer_key(repository, subject, digest));
    state
        .scan(Family::Referrers, &prefix, after.as_deref(), limit)?
        .into_iter()
        .map(|(key, _)| Ok(split_referrer_key(&key)?.2))
        .collect()
}

/// Returns up to `limit` indexes that name `child` as one of their manifests, whether or not they are Complete for it.
///
/// # Errors
/// [`ReadError`].
pub fn list_parents(state: &impl Read, child: &Digest, limit: usize) -> Result<Vec<Digest>, ReadError> {
    state
        .scan(Family::ManifestParents, &ReferenceKey::prefix(child), None, limit)?
        .into_iter()
        .map(|(key, _)| Ok(ReferenceKey::decode(Family::ManifestParents, &key)?.from))
        .collect()
}
