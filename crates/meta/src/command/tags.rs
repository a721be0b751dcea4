//! Commands about tags.

use minicbor::{Decode, Encode};
use oci::{Digest, Repository, Tag};

/// Records which digest a tag has upstream, once the manifest is stored.
///
/// The tag serves the candidate after [`PromoteTag`]. If the digest is already served, the candidate is dropped.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetCandidate {
    /// The repository of the tag.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// The tag in the repository.
    #[cbor(n(1), with = "crate::codec::text")]
    pub tag: Tag,
    /// The digest it has upstream.
    #[cbor(n(2), with = "crate::codec::text")]
    pub digest: Digest,
    /// `ETag` of the upstream response.
    #[n(3)]
    pub upstream_etag: Option<String>,
    /// The digest that the tag served when upstream was queried. The command is rejected if it serves another one now.
    #[cbor(n(4), with = "crate::codec::text", default)]
    pub expected_serving: Option<Digest>,
}

/// Makes a tag serve its candidate.
///
/// Rejected unless the digest is still the candidate, and Complete for the children named. The outcome
/// [`Outcome::TagPromoted`](crate::Outcome::TagPromoted) has the tag's new monotonic token.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PromoteTag {
    /// The repository of the tag.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// The tag in the repository.
    #[cbor(n(1), with = "crate::codec::text")]
    pub tag: Tag,
    /// Digest of the expected candidate.
    #[cbor(n(2), with = "crate::codec::text")]
    pub candidate: Digest,
    /// For an index: the children that were requested.
    #[cbor(n(3), with = "crate::codec::text")]
    pub children: Vec<Digest>,
    /// How many of the previously served digests stay stored; `None` keeps the tag's whole history.
    #[n(4)]
    pub versions_kept: Option<u32>,
}

/// Records that a known tag was checked upstream. Propose it at most once per coarse interval, not for every pull.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TagChecked {
    /// The repository of the tag.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// The tag in the repository.
    #[cbor(n(1), with = "crate::codec::text")]
    pub tag: Tag,
    /// When upstream was queried, in milliseconds since the Unix epoch; at most the leader's time.
    #[n(2)]
    pub at_ms: u64,
    /// Result of the check.
    #[n(3)]
    pub check: TagCheck,
}

/// Result of a query for a tag upstream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TagCheck {
    /// The tag still has the digest that is served. A candidate, if there was one, is dropped.
    #[n(0)]
    Confirmed {
        /// The digest it has upstream. The command is rejected unless the tag serves it.
        #[cbor(n(0), with = "crate::codec::text")]
        digest: Digest,
        /// `ETag` of the upstream response.
        #[n(1)]
        upstream_etag: Option<String>,
    },
    /// No usable response: the tag is stale from now on.
    #[n(1)]
    Failed,
}
