//! The replicated state machine: everything that the cache nodes agree on.
//!
//! [`apply`](fn@apply) is a function from (state, envelope) to (outcome, mutations). It does no IO, reads no clock,
//! draws no random number and never depends on hash-map order, so every node that applies the same log has the same
//! bytes. It reads the state through [`Read`]. Only [`MemoryState`], for tests and the simulation, has all of it in
//! memory.
//!
//! Left out on purpose: which nodes have the bytes of a blob, and access times. Each node tracks these itself, outside
//! the log.

#![warn(missing_docs)]

mod apply;
mod change;
mod codec;
mod command;
mod deprecated;
mod envelope;
mod family;
mod feature_level;
mod generation;
mod id;
pub mod invariant;
mod memory;
pub mod merge;
mod mutation;
mod outcome;
mod overlay;
pub mod placement;
mod read;
mod record;
pub mod snapshot;
mod state_hash;
pub mod view;

pub use apply::{
    CHILDREN_COMPLETED_AT_ONCE_MAX, MISSING_BLOBS_LISTED_MAX, REQUESTS_REMEMBERED_MAX, apply, simulate_eviction,
    simulate_removal,
};
pub use change::Change;
pub use codec::DecodeError;
pub use command::{
    ACCESS_AT_ONCE_MAX, AbandonGens, BOOTSTRAP_BLOBS_MAX, BeginUpload, BootNode, Candidate, ChangeBootstrapSet,
    ChangeDesired, CollectGarbage, Command, CommitBlob, CompleteManifest, DESIRED_AT_ONCE_MAX, DESIRED_MAX,
    DesiredImage, EndUpload, ForgetObjects, InitCluster, KNOWN_HOSTS_MAX, KnowHosts, LAYOUT_SLOTS_MAX, LOOKUPS_MAX,
    Link, ManifestContent, MarkGrants, MarkLost, NewerCommand, NodeAccess, NoteDesired, NoteUsage, OBJECT_SUMS_MAX,
    OBJECTS_AT_ONCE_MAX, PLACED_REPOSITORIES_MAX, PLATFORMS_MAX, PromoteTag, PutGrant, PutLookup, PutManifest,
    RegisterNode, ReleaseObjects, RemoveNodes, RepositoryItem, ResealCredential, RevokeGrants, SEALED_BYTES_MAX,
    SetCandidate, SetFeatureLevel, SetLayout, SetNodeAccess, SetObjectStore, SetSize, SetVisibility, SetZones,
    TagCheck, TagChecked, USAGE_AT_ONCE_MAX, UnusedImage, references_max,
};
pub use command::{
    EarlierVersion, FRESHNESS_BYTES_MAX, FURTHER_LOGINS_MAX, FurtherLogin, Merge, MergeStep, MergedLink, MergedObject,
    NoteOnlyCopy, NoteSaves, ReleaseVersions, SAVES_MAX, SetTagRules, TAG_RULES_MAX,
};
pub use command::{ExtendedCommand, RECALL_TEXT_BYTES_MAX, RECALLS_AT_ONCE_MAX};
pub use deprecated::*;
pub use envelope::Envelope;
pub use family::Family;
pub use feature_level::FeatureLevel;
pub use generation::{Gen, GenError};
pub use id::{ClusterId, CredentialId, IdError, JoinNonce, LogPosition, NodeId, RepositoryId, RequestId, StorageId};
pub use memory::MemoryState;
pub use mutation::Mutation;
pub use outcome::{MANIFEST_INLINE_BYTES_MAX, Outcome, Rejected};
pub use overlay::Overlay;
pub use read::{Entry, Read, ReadError};
pub use record::{
    Addresses, BlobHome, BlobRecord, BlobReference, BlobState, CandidateSeen, ChildReference, ClusterRecord,
    ClusterSize, CollectionRecord, Completeness, CredentialRecord, DesiredRecord, GrantRecord, InvalidObjectName,
    LayoutRecord, Lookup, LookupAnswer, LooseObjectRecord, ManifestRecord, ManifestReferences, NodeAccessRecord,
    NodeRecord, ObjectName, ObjectStoreRecord, OnlyCopy, OnlyCopyReason, Platform, Recall, Removal, RemovalReason,
    RepositoryRecord, StoreClaim, TAG_HISTORY_MAX, TagHistoryEntry, TagRecord, TagRule, TagRules, TagSettings, Usage,
    Visibility, Walk, WalkStep, WantedRecord,
};
pub use state_hash::StateHash;
