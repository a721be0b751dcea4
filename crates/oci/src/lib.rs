//! The types of the OCI specifications: parse, validate, print.
//!
//! Components convert all data from networks, files and users to these types first, and then rely on the types'
//! invariants. This crate has no IO, no async code and no clock. Sources: OCI distribution-spec 1.1, image-spec 1.1,
//! and the `distribution/reference` grammar, which all container runtimes use.

mod dashed;
mod descriptor;
mod digest;
mod endpoint;
mod error_code;
mod manifest;
mod media_type;
pub mod mirror_path;
mod name;
mod pattern;
mod range;
mod reference;
mod repository;
pub mod rewritten;
mod schema_1;
mod tag_pattern;
mod verifier;

pub use dashed::only_host_and_port;
pub use descriptor::{Descriptor, Platform};
pub use digest::{Algorithm, Digest, DigestError};
pub use endpoint::{Endpoint, EndpointError};
pub use error_code::{ErrorCode, ErrorDocument, ErrorEntry};
pub use manifest::{ImageIndex, ImageManifest, MANIFEST_SIZE_BYTES_MAX, Manifest, ManifestError, RawManifest};
pub use media_type::{MediaType, MediaTypeError};
pub use name::{NameError, RepositoryName, SourceHost, Tag};
pub use pattern::{ImagePattern, PatternError, matches_glob};
pub use range::{ByteRange, ContentRange, RANGES_MAX, RangeError, RangeHeader, RangeList, ResolvedRange};
pub use reference::{ImageReference, ManifestReference, ReferenceError};
pub use repository::Repository;
pub use tag_pattern::{TagPattern, TagPatternError};
pub use verifier::{DigestMismatch, UnsupportedAlgorithm, Verifier};
