//! The command about lookups.

use minicbor::{Decode, Encode};
use oci::{Digest, Repository};

use crate::outcome::MANIFEST_INLINE_BYTES_MAX;
use crate::record::{Lookup, LookupAnswer};

/// Maximum number of lookups about one manifest in one repository. Clients know a handful of tags and artifact types.
pub const LOOKUPS_MAX: usize = 16;
/// The longest media type that RFC 6838 allows.
const ARTIFACT_TYPE_BYTES_MAX: usize = 255;

/// Records the last answer of a source registry to a lookup, for as long as the manifest is stored.
///
/// Rejected unless the repository may serve the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PutLookup {
    /// The repository that was asked.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// The manifest that the lookup is about.
    #[cbor(n(1), with = "crate::codec::text")]
    pub manifest: Digest,
    /// The question.
    #[n(2)]
    pub lookup: Lookup,
    /// The answer; `None` drops an earlier one.
    #[n(3)]
    pub answer: Option<LookupAnswer>,
}

impl PutLookup {
    /// Whether the question or the answer is too large for the state.
    pub fn is_too_large(&self) -> bool {
        matches!(&self.lookup, Lookup::Referrers(artifact_type) if artifact_type.len() > ARTIFACT_TYPE_BYTES_MAX)
            || matches!(&self.answer, Some(LookupAnswer::Referrers { index, .. }) if index.len() > MANIFEST_INLINE_BYTES_MAX)
    }
}
