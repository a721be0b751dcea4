//! Plans how the images of another state are added to this one (ADR 32). Pure.
//!
//! The plan reads the other state family by family, so its memory does not depend on the number of images. Each step
//! needs only earlier steps, and can be repeated: an interrupted merge leaves a valid state, and is restarted.

use std::collections::BTreeMap;

use oci::{Digest, ImageReference, Repository};

use crate::apply::NESTING_MAX;
use crate::codec;
use crate::command::{
    CompleteManifest, FurtherLogin, ManifestContent, Merge, MergeStep, MergedLink, MergedObject, PutGrant, PutLookup,
    SetTagRules,
};
use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::id::RepositoryId;
use crate::mutation::Mutation;
use crate::read::{Entry, Read, ReadError, for_each_entry};
use crate::record::{
    BlobRecord, Completeness, DesiredRecord, GrantRecord, Lookup, LookupAnswer, ManifestRecord, ManifestUse, Recall,
    RecallChanges, Record, TagRecord, TagRules, Usage, Visibility, bad_key, split_grant_key, split_link_key,
    text_of_key,
};
use crate::view::{self, Links, links};

/// No controller revokes a grant sooner than this after it was made.
const REVOKED_AFTER_MS_MIN: u64 = 12 * 60 * 60 * 1000;

/// Records of the other state per command.
const PAGE: usize = 200;
/// A command ends with the step that takes it beyond this size.
const BYTES_MAX: usize = 256 << 10;

/// One pass over a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Proofs,
    Grants,
    Visibilities,
    Hosts,
    Manifests,
    Blobs,
    Objects,
    /// The manifests with this many levels of indexes below them.
    Completed(u32),
    Tags,
    DigestImages,
    Lookups,
    Pins,
    TagRules,
}

/// The remaining work of a merge.
#[derive(Debug)]
pub struct Plan {
    /// The remaining passes in reverse order: the last element is the current pass.
    passes: Vec<Pass>,
    after: Option<Vec<u8>>,
    /// The repository of the last merged grant. That grant has made the repository private.
    granted: Option<Repository>,
}

impl Plan {
    /// Begins a merge into the state `ours`. A grant is merged only if `ours` cannot have revoked it. Tag rules are merged
    /// only if no controller sets them.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn new(ours: &impl Read) -> Result<Self, ReadError> {
        let mut passes = vec![Pass::Grants, Pass::Proofs, Pass::Visibilities, Pass::Hosts];
        passes.extend([Pass::Manifests, Pass::Blobs, Pass::Objects]);
        passes.extend((0..=NESTING_MAX).map(Pass::Completed));
        passes.extend([Pass::Tags, Pass::DigestImages, Pass::Lookups, Pass::Pins]);
        if view::feature_level(ours)? >= FeatureLevel::TAG_RULES && !view::has_controller(ours)? {
            passes.push(Pass::TagRules);
        }
        passes.reverse();
        Ok(Self {
            passes,
            after: None,
            granted: None,
        })
    }

    /// Returns the next command, which may have no steps; `None` after the last one. `ours` must include the effects of
    /// the earlier commands.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn next(&mut self, theirs: &impl Read, ours: &impl Read) -> Result<Option<Merge>, ReadError> {
        let Some(&pass) = self.passes.last() else {
            return Ok(None);
        };
        let page = theirs.scan(pass.family(), b"", self.after.take().as_deref(), PAGE)?;
        if page.is_empty() {
            self.passes.pop();
        }
        let (mut steps, mut size_bytes) = (Vec::new(), 0);
        for entry in page {
            if let Some(step) = pass.step(&entry, theirs, ours)?
                && self.admits(&step, theirs, ours)?
            {
                size_bytes += codec::to_vec(&step).len();
                steps.push(step);
            }
            self.after = Some(entry.0);
            if size_bytes > BYTES_MAX {
                break;
            }
        }
        Ok(Some(Merge { steps }))
    }

    /// Whether to take a step: not for a grant that `ours` may have revoked.
    fn admits(&mut self, step: &MergeStep, theirs: &impl Read, ours: &impl Read) -> Result<bool, ReadError> {
        let MergeStep::Grant(PutGrant {
            repository, namespace, ..
        }) = step
        else {
            return Ok(true);
        };
        match view::visibility(ours, repository)? {
            None => self.granted = Some(repository.clone()),
            // An access rule or another namespace has only just made the repository private in a new cluster.
            Some(Visibility::Private { since_ms }) if self.granted.as_ref() != Some(repository) => {
                let is_older =
                    view::grant(theirs, repository, namespace)?.is_some_and(|grant| grant.verified_at_ms < since_ms);
                let is_recent = view::cluster(ours)?
                    .is_some_and(|cluster| cluster.logical_now_ms.abs_diff(since_ms) < REVOKED_AFTER_MS_MIN);
                return Ok(is_older && is_recent && view::grant(ours, repository, namespace)?.is_none());
            }
            Some(_) => {}
        }
        Ok(self.granted.as_ref() == Some(repository))
    }
}

/// Returns the recalls of `theirs` that `ours` lacks and cannot have lifted: `theirs` is another cluster, or a later state
/// of the same one. Controllers set all recalls themselves.
///
/// # Errors
/// [`ReadError`].
pub fn missing_recalls(theirs: &impl Read, ours: &impl Read) -> Result<Vec<Recall>, ReadError> {
    let [their_id, our_id] = [view::cluster(theirs)?, view::cluster(ours)?].map(|one| one.map(|one| one.storage_id));
    let is_own_past = their_id == our_id && view::recall_changes(theirs)? <= view::recall_changes(ours)?;
    let mut missing = Vec::new();
    if is_own_past || view::has_controller(ours)? {
        return Ok(missing);
    }
    for recall in view::recalls(theirs)? {
        if view::recall(ours, &recall.digest)?.is_none() {
            missing.push(recall);
        }
    }
    Ok(missing)
}

/// Returns the changes that give a backup, which is to replace the state `present`, the recalls that a merge would leave.
///
/// # Errors
/// [`ReadError`].
pub fn carry_recalls(backup: &impl Read, present: &impl Read) -> Result<Vec<Mutation>, ReadError> {
    let change = |key, value| Mutation {
        family: Recall::FAMILY,
        key,
        value,
    };
    let dropped = view::recalls(backup)?;
    let mut records = BTreeMap::from_iter(dropped.iter().flat_map(Recall::entries).map(|(key, _)| (key, None)));
    for recall in [view::recalls(present)?, missing_recalls(backup, present)?].concat() {
        records.extend(recall.entries().map(|(key, value)| (key, Some(value))));
    }
    if let Some(n_changes) = view::recall_changes(present)?.max(view::recall_changes(backup)?) {
        records.insert(RecallChanges::KEY.to_vec(), Some(RecallChanges(n_changes).to_value()));
    }
    Ok(records.into_iter().map(|(key, value)| change(key, value)).collect())
}

/// Returns the namespaces and repositories of the working grants that `theirs` has and `ours` lacks.
///
/// # Errors
/// [`ReadError`].
pub fn missing_grants(theirs: &impl Read, ours: &impl Read) -> Result<Vec<(String, Repository)>, ReadError> {
    let mut missing = Vec::new();
    for_each_entry(theirs, Family::Grants, |key, value| {
        let (repository, namespace) = split_grant_key(key)?;
        let works = GrantRecord::from_value(value)?.refused_since_ms.is_none();
        if works && view::grant(ours, &repository, &namespace)?.is_none() {
            missing.push((namespace, repository));
        }
        Ok::<_, ReadError>(())
    })?;
    Ok(missing)
}

impl Pass {
    fn family(self) -> Family {
        match self {
            Self::Proofs => Family::Cluster,
            Self::Grants => Family::Grants,
            Self::Visibilities => Family::Visibilities,
            Self::Hosts => Family::KnownHosts,
            Self::Manifests | Self::Blobs => Family::Links,
            Self::Objects => Family::Blobs,
            Self::Completed(_) => Family::Manifests,
            Self::Tags => Family::Tags,
            Self::DigestImages => Family::ManifestUses,
            Self::Lookups => Family::Lookups,
            Self::Pins => Family::Desired,
            Self::TagRules => Family::TagRules,
        }
    }

    /// Returns the step for one record of the other state, if it needs one.
    fn step(self, (key, value): &Entry, theirs: &impl Read, ours: &impl Read) -> Result<Option<MergeStep>, ReadError> {
        let family = self.family();
        Ok(match self {
            Self::Proofs => links::requires_proofs(theirs)?.then_some(MergeStep::RequireProofs),
            Self::Grants => grant(split_grant_key(key)?, &GrantRecord::from_value(value)?, theirs, ours)?,
            Self::Visibilities => Some(MergeStep::Visibility(
                text_of_key(family, key)?,
                Visibility::from_value(value)?,
            )),
            Self::Hosts => Some(MergeStep::Host(text_of_key(family, key)?)),
            Self::Manifests => manifest(link(key, theirs)?, theirs, ours)?,
            Self::Blobs => blob(link(key, theirs)?, theirs, ours)?,
            Self::Objects => object(text_of_key(family, key)?, BlobRecord::from_value(value)?, ours)?,
            Self::Completed(nesting) => {
                let (digest, record) = (text_of_key(family, key)?, ManifestRecord::from_value(value)?);
                let is_due = record.nesting == nesting && record.completeness != Completeness::Known;
                let children = record.held_children().to_vec();
                is_due.then_some(MergeStep::Completed(CompleteManifest { digest, children }))
            }
            Self::Tags => {
                let (id, tag) = TagRecord::split_key(key)?;
                Some(MergeStep::Tag(
                    repository(theirs, id)?,
                    tag,
                    TagRecord::from_value(value)?,
                ))
            }
            Self::DigestImages => match digest_image(key, theirs)? {
                Some(image) => Some(MergeStep::DigestImage(
                    image,
                    Usage::from_value(value)?.released_at_s.is_some(),
                )),
                None => None,
            },
            Self::Lookups => lookup(key, LookupAnswer::from_value(value)?, theirs, ours)?,
            Self::Pins => {
                if DesiredRecord::from_value(value)?.retain {
                    Some(MergeStep::Pin(text_of_key(family, key)?))
                } else {
                    None
                }
            }
            Self::TagRules => Some(MergeStep::TagRules(SetTagRules {
                repository: text_of_key(family, key)?,
                rules: TagRules::from_value(value)?,
            })),
        })
    }
}

fn repository(state: &impl Read, id: RepositoryId) -> Result<Repository, ReadError> {
    view::repository(state, id)?.ok_or_else(|| bad_key(Family::Repositories))
}

fn grant(
    (repository, namespace): (Repository, String),
    record: &GrantRecord,
    theirs: &impl Read,
    ours: &impl Read,
) -> Result<Option<MergeStep>, ReadError> {
    let mut further = Vec::new();
    if view::feature_level(ours)? >= FeatureLevel::VERSIONS {
        for &credential in &record.further {
            further.extend(view::credential(theirs, credential)?.map(|stored| FurtherLogin {
                credential,
                sealed: stored.sealed,
                key_id: stored.key_id,
                origin: stored.origin,
            }));
        }
    }
    let accepted = view::credential(theirs, record.credential)?.filter(|_| record.refused_since_ms.is_none());
    Ok(accepted.map(|credential| {
        MergeStep::Grant(PutGrant {
            namespace,
            repository,
            credential: record.credential,
            sealed: credential.sealed,
            key_id: credential.key_id,
            origin: credential.origin,
            further,
        })
    }))
}

fn link(key: &[u8], theirs: &impl Read) -> Result<MergedLink, ReadError> {
    let (id, digest) = split_link_key(key)?;
    let repository = repository(theirs, id)?;
    Ok(MergedLink {
        may_serve: Links::of(theirs, &repository)?.may_serve(&digest)?,
        repository,
        digest,
    })
}

fn is_proven(link: &MergedLink, ours: &impl Read) -> Result<bool, ReadError> {
    Links::of(ours, &link.repository)?.is_proven(&link.digest)
}

fn manifest(link: MergedLink, theirs: &impl Read, ours: &impl Read) -> Result<Option<MergeStep>, ReadError> {
    let Some(record) = view::manifest(theirs, &link.digest)? else {
        return Ok(None);
    };
    if view::manifest(ours, &link.digest)?.is_some() && is_proven(&link, ours)? {
        return Ok(None);
    }
    let (size, references) = (record.size, record.references);
    let content = match view::manifest_bytes(theirs, &link.digest)? {
        Some(bytes) => ManifestContent::Inline { bytes },
        None => ManifestContent::Blob { size, references },
    };
    Ok(Some(MergeStep::Manifest(link, record.media_type, content)))
}

fn blob(link: MergedLink, theirs: &impl Read, ours: &impl Read) -> Result<Option<MergeStep>, ReadError> {
    let is_known = view::blob(ours, &link.digest)?.is_some() && is_proven(&link, ours)?;
    let record = view::blob(theirs, &link.digest)?.filter(|_| !is_known);
    Ok(record.map(|record| MergeStep::Blob(link, record.size)))
}

fn object(digest: Digest, theirs: BlobRecord, ours: &impl Read) -> Result<Option<MergeStep>, ReadError> {
    let replaces = view::blob(ours, &digest)?.and_then(|blob| blob.object);
    Ok(theirs.object.filter(|_| theirs.object != replaces).map(|generation| {
        MergeStep::Object(MergedObject {
            digest,
            generation,
            size: theirs.size,
            sums: theirs.object_sums,
            replaces,
        })
    }))
}

fn digest_image(key: &[u8], state: &impl Read) -> Result<Option<ImageReference>, ReadError> {
    let manifest_use = ManifestUse::decode(key)?;
    if manifest_use.tag.is_some() {
        return Ok(None);
    }
    Ok(Some(ImageReference {
        repository: repository(state, manifest_use.repository)?,
        tag: None,
        digest: Some(manifest_use.manifest),
    }))
}

fn lookup(
    key: &[u8],
    answer: LookupAnswer,
    theirs: &impl Read,
    ours: &impl Read,
) -> Result<Option<MergeStep>, ReadError> {
    let (manifest, id, lookup) = Lookup::split_key(key)?;
    let repository = repository(theirs, id)?;
    let is_new = view::lookup(ours, &repository, &manifest, &lookup)?.is_none();
    Ok(is_new.then_some(MergeStep::Lookup(PutLookup {
        repository,
        manifest,
        lookup,
        answer: Some(answer),
    })))
}

/// The images that one state has and another one lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Missing {
    /// Their number.
    pub count: u64,
    /// The first of them.
    pub example: Option<ImageReference>,
}

impl Missing {
    /// Finds the images of `state` that `other` lacks. A tag counts too if `other` lacks its present manifest.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn of(state: &impl Read, other: &impl Read) -> Result<Self, ReadError> {
        let mut missing = Self::default();
        for_each_entry(state, Family::Tags, |key, value| {
            let ((id, tag), record) = (TagRecord::split_key(key)?, TagRecord::from_value(value)?);
            let image = ImageReference {
                repository: repository(state, id)?,
                tag: Some(tag),
                digest: None,
            };
            missing.check(image, record.serving.or(record.candidate), other)
        })?;
        for_each_entry(state, Family::ManifestUses, |key, _| match digest_image(key, state)? {
            Some(image) => missing.check(image.clone(), image.digest, other),
            None => Ok(()),
        })?;
        Ok(missing)
    }

    fn check(&mut self, image: ImageReference, manifest: Option<Digest>, other: &impl Read) -> Result<(), ReadError> {
        let has_name = match (view::repository_id(other, &image.repository)?, &image.tag) {
            (Some(id), Some(tag)) => view::tag(other, id, tag)?.is_some(),
            (id, _) => id.is_some(),
        };
        let has_content = match manifest {
            Some(digest) => view::manifest(other, &digest)?.is_some() || view::blob(other, &digest)?.is_some(),
            None => false,
        };
        if !has_name || !has_content {
            self.count += 1;
            self.example.get_or_insert(image);
        }
        Ok(())
    }
}
