//! Records: the typed values of the state. Each file also describes the layout of its keys.

mod access;
mod blob;
mod cluster;
mod desired;
mod layout;
mod link;
mod lookup;
mod manifest;
mod node;
mod object;
mod only_copy;
mod recall;
mod reference;
mod removal;
mod repository;
mod request;
mod tag;
mod tag_rules;
mod usage;

use minicbor::{Decode, Encode};

use crate::codec;
use crate::family::Family;
use crate::read::{Read, ReadError};

pub use access::{CredentialRecord, GrantRecord, NodeAccessRecord, Visibility};
pub use blob::{BlobRecord, BlobState};
pub use cluster::ClusterRecord;
pub use desired::{DesiredRecord, WantedRecord};
pub use layout::{ClusterSize, LayoutRecord};
pub use lookup::{Lookup, LookupAnswer};
pub use manifest::{Completeness, ManifestRecord};
pub use node::{Addresses, NodeRecord};
pub use object::{BlobHome, InvalidObjectName, LooseObjectRecord, ObjectName, ObjectStoreRecord, StoreClaim};
pub use only_copy::{OnlyCopy, OnlyCopyReason};
pub use recall::Recall;
pub use reference::{BlobReference, ChildReference, ManifestReferences, Platform};
pub use removal::{Removal, RemovalReason};
pub use repository::RepositoryRecord;
pub use tag::{CandidateSeen, TAG_HISTORY_MAX, TagHistoryEntry, TagRecord};
pub use tag_rules::{TagRule, TagRules, TagSettings};
pub use usage::{CollectionRecord, Usage, Walk, WalkStep};

pub(crate) use access::{grant_key, grant_prefix, split_grant_key, visibility_key};
pub(crate) use link::{
    LinkKind, PublicIn, link_key, referrer_key, referrer_prefix, split_link_key, split_referrer_key,
};
pub(crate) use node::nonce_key;
pub(crate) use recall::RecallChanges;
pub(crate) use reference::{Held, ReferenceKey};
pub(crate) use repository::{repository_name_key, repository_name_prefix};
pub(crate) use request::{RequestRecord, request_key, ring_key};
pub(crate) use tag::CLOCK_SKEW_MAX_MS;
pub(crate) use usage::{ManifestUse, RemovableFrom, Unneeded};

fn is_false(value: &bool) -> bool {
    !value
}

/// A value of one family.
pub(crate) trait Record: Encode<()> + for<'b> Decode<'b, ()> {
    const FAMILY: Family;

    fn to_value(&self) -> Vec<u8> {
        codec::to_vec(self)
    }

    fn from_value(bytes: &[u8]) -> Result<Self, ReadError> {
        codec::from_slice(Self::FAMILY.name(), bytes).map_err(|source| ReadError::Corrupt {
            family: Self::FAMILY,
            source,
        })
    }
}

/// Reads the record under `key`.
pub(crate) fn get<T: Record>(state: &impl Read, key: &[u8]) -> Result<Option<T>, ReadError> {
    state
        .get(T::FAMILY, key)?
        .map(|bytes| T::from_value(&bytes))
        .transpose()
}

/// The error for a key that does not have the layout of its family.
pub(crate) fn bad_key(family: Family) -> ReadError {
    ReadError::Corrupt {
        family,
        source: codec::DecodeError::new(family.name(), "malformed key"),
    }
}

/// Parses the text of a key, or of a part of one, into the type it was made from.
pub(crate) fn text_of_key<T: std::str::FromStr>(family: Family, text: &[u8]) -> Result<T, ReadError> {
    std::str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| bad_key(family))
}
