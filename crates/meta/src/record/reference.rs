//! The references of manifests, and the inverse of these references.
//!
//! Keys of both inverse families: the digest referred to, `\0`, `h` (held) or `n` (named only), `\0`, the digest that
//! refers. A *held* reference is one that a Complete manifest relies on, so a loss of its target first demotes the
//! manifests that hold it. The letter precedes the referring digest, so that held references can be found without
//! reading the other references.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use oci::{Descriptor, Digest, Manifest, MediaType};

use super::{bad_key, text_of_key};
use crate::family::Family;
use crate::read::ReadError;

/// Everything that a manifest refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ManifestReferences {
    /// Config and layers; each digest once.
    #[n(0)]
    pub blobs: Vec<BlobReference>,
    /// The manifests that an index lists; each digest once.
    #[n(1)]
    pub children: Vec<ChildReference>,
    /// The manifest that this one is about.
    #[cbor(n(2), with = "crate::codec::text", default)]
    pub subject: Option<Digest>,
}

/// A blob that a manifest names.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BlobReference {
    /// Digest of the blob.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// Size in bytes, according to the manifest.
    #[n(1)]
    pub size: u64,
    /// False for foreign and non-distributable layers, which a registry need not have.
    #[n(2)]
    pub required: bool,
}

/// A manifest that an index lists.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ChildReference {
    /// Digest of the child manifest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// Size in bytes, according to the index.
    #[n(1)]
    pub size: u64,
    /// Media type, according to the index.
    #[cbor(n(2), with = "crate::codec::text")]
    pub media_type: MediaType,
    /// Platform of the image, if the index names one.
    #[n(3)]
    pub platform: Option<Platform>,
}

/// The platform of an index entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Platform {
    /// Operating system (`linux`).
    #[n(0)]
    pub os: String,
    /// CPU architecture (`amd64`).
    #[n(1)]
    pub architecture: String,
    /// Variant of the architecture (`v7`).
    #[n(2)]
    pub variant: Option<String>,
}

impl From<&oci::Platform> for Platform {
    fn from(platform: &oci::Platform) -> Self {
        Self {
            os: platform.os.clone(),
            architecture: platform.architecture.clone(),
            variant: platform.variant.clone(),
        }
    }
}

impl ManifestReferences {
    /// Returns what `manifest` refers to.
    ///
    /// Entries of an index that are not manifests count as blobs (BuildKit's caches list layers there). They are
    /// required only if the index lists nothing else, since an image never runs from them.
    pub fn of(manifest: &Manifest) -> Self {
        let is_child = |entry: &Descriptor| entry.media_type.is_index() || entry.media_type.is_manifest();
        let (children, layers): (Vec<_>, Vec<_>) = manifest.children().iter().partition(|entry| is_child(entry));
        let layers_required = children.is_empty();
        let blobs = manifest.blobs().map(|blob| (blob, true));
        let layers = layers.into_iter().map(|layer| (layer, layers_required));
        Self {
            blobs: distinct_blobs(blobs.chain(layers)),
            children: distinct_children(&children),
            subject: manifest.subject().map(|subject| subject.digest.clone()),
        }
    }

    /// Returns how many digests it names, without the subject.
    pub fn count(&self) -> usize {
        self.blobs.len() + self.children.len()
    }

    /// Whether no digest is named twice or is the manifest's own.
    pub(crate) fn is_well_formed(&self, own_digest: &Digest) -> bool {
        let blobs: BTreeSet<_> = self.blobs.iter().map(|blob| &blob.digest).collect();
        let children: BTreeSet<_> = self.children.iter().map(|child| &child.digest).collect();
        let own = blobs.contains(own_digest) || children.contains(own_digest);
        blobs.len() == self.blobs.len() && children.len() == self.children.len() && !own
    }
}

/// Returns each blob once, in the order of the manifest; required if any of its references is.
fn distinct_blobs<'a>(blobs: impl Iterator<Item = (&'a Descriptor, bool)>) -> Vec<BlobReference> {
    let mut references: Vec<BlobReference> = Vec::new();
    let mut positions: BTreeMap<&Digest, usize> = BTreeMap::new();
    for (blob, required) in blobs {
        let required = required && !blob.may_be_absent();
        let position = *positions.entry(&blob.digest).or_insert(references.len());
        match references.get_mut(position) {
            Some(known) => known.required |= required,
            None => references.push(BlobReference {
                digest: blob.digest.clone(),
                size: blob.size,
                required,
            }),
        }
    }
    references
}

/// Returns each child once, in the order of the index.
fn distinct_children(children: &[&Descriptor]) -> Vec<ChildReference> {
    let mut seen = BTreeSet::new();
    let first = children.iter().filter(|child| seen.insert(&child.digest));
    let reference = |child: &&Descriptor| ChildReference {
        digest: child.digest.clone(),
        size: child.size,
        media_type: child.media_type.clone(),
        platform: child.platform.as_ref().map(Platform::from),
    };
    first.map(reference).collect()
}

/// Whether a reference is held: a Complete manifest relies on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Held {
    Yes,
    No,
}

/// A key of [`Family::BlobReferences`] or [`Family::ManifestParents`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReferenceKey {
    pub(crate) to: Digest,
    pub(crate) held: Held,
    pub(crate) from: Digest,
}

impl Held {
    pub(crate) fn when(condition: bool) -> Self {
        if condition { Self::Yes } else { Self::No }
    }

    const fn letter(self) -> u8 {
        match self {
            Self::Yes => b'h',
            Self::No => b'n',
        }
    }
}

impl ReferenceKey {
    /// Returns the key prefix of all references to `to`.
    pub(crate) fn prefix(to: &Digest) -> Vec<u8> {
        [to.as_str().as_bytes(), b"\0"].concat()
    }

    /// Returns the key prefix of all held references to `to`.
    pub(crate) fn held_prefix(to: &Digest) -> Vec<u8> {
        [to.as_str().as_bytes(), &[0, Held::Yes.letter(), 0]].concat()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let middle = [0, self.held.letter(), 0];
        [self.to.as_str().as_bytes(), &middle, self.from.as_str().as_bytes()].concat()
    }

    pub(crate) fn decode(family: Family, key: &[u8]) -> Result<Self, ReadError> {
        let mut parts = key.split(|byte| *byte == 0);
        let (to, letter, from) = match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some(to), Some(letter), Some(from), None) => (to, letter, from),
            _ => return Err(bad_key(family)),
        };
        let held = match letter {
            b"h" => Held::Yes,
            b"n" => Held::No,
            _ => return Err(bad_key(family)),
        };
        Ok(Self {
            to: text_of_key(family, to)?,
            held,
            from: text_of_key(family, from)?,
        })
    }
}
