//! Commands: every change that can be proposed to the log.

mod access;
mod blobs;
mod cluster;
mod collection;
mod desired;
mod extended;
mod lookups;
mod manifests;
mod merge;
mod nodes;
mod objects;
mod tag_rules;
mod tags;

use minicbor::{Decode, Encode};

use crate::codec::{self, DecodeError};
use crate::feature_level::FeatureLevel;

pub use access::{
    ACCESS_AT_ONCE_MAX, FURTHER_LOGINS_MAX, FurtherLogin, KNOWN_HOSTS_MAX, KnowHosts, MarkGrants, NodeAccess,
    PLACED_REPOSITORIES_MAX, PutGrant, RepositoryItem, ResealCredential, RevokeGrants, SEALED_BYTES_MAX, SetNodeAccess,
    SetVisibility,
};
pub use blobs::{AbandonGens, CommitBlob, MarkLost};
pub use cluster::{InitCluster, SetFeatureLevel};
pub use collection::{
    CollectGarbage, EarlierVersion, NoteOnlyCopy, NoteUsage, ReleaseVersions, USAGE_AT_ONCE_MAX, UnusedImage,
};
pub use desired::{ChangeDesired, DESIRED_AT_ONCE_MAX, DESIRED_MAX, DesiredImage, NoteDesired, PLATFORMS_MAX};
pub use extended::{ExtendedCommand, RECALL_TEXT_BYTES_MAX, RECALLS_AT_ONCE_MAX};
pub use lookups::{LOOKUPS_MAX, PutLookup};
pub use manifests::{Candidate, CompleteManifest, Link, ManifestContent, PutManifest, references_max};
pub use merge::{Merge, MergeStep, MergedLink, MergedObject, NoteSaves, SAVES_MAX};
pub use nodes::{BootNode, LAYOUT_SLOTS_MAX, RegisterNode, RemoveNodes, SetLayout, SetSize, SetZones};
pub use objects::{
    BOOTSTRAP_BLOBS_MAX, BeginUpload, ChangeBootstrapSet, EndUpload, ForgetObjects, OBJECT_SUMS_MAX,
    OBJECTS_AT_ONCE_MAX, ReleaseObjects, SetObjectStore,
};
pub use tag_rules::{FRESHNESS_BYTES_MAX, SetTagRules, TAG_RULES_MAX};
pub use tags::{PromoteTag, SetCandidate, TagCheck, TagChecked};

/// A change of the state. Each is safe to propose twice.
///
/// Numbers are never changed or reused. A new variant, or a new field that changes what a command does, comes with a
/// new [`FeatureLevel`] in [`Command::feature_level`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Command {
    /// Creates the cluster.
    #[n(0)]
    InitCluster(#[n(0)] InitCluster),
    /// Raises the level that every node is known to support.
    #[n(1)]
    SetFeatureLevel(#[n(0)] SetFeatureLevel),
    /// Gives a new node its id.
    #[n(2)]
    RegisterNode(#[n(0)] RegisterNode),
    /// Records that a node started.
    #[n(3)]
    BootNode(#[n(0)] BootNode),
    /// Replaces the assignment of ordinals to nodes.
    #[n(4)]
    SetLayout(#[n(0)] SetLayout),
    /// Stores a manifest and links it to its repository.
    #[n(5)]
    PutManifest(#[n(0)] PutManifest),
    /// Records that the bytes of a blob are durable.
    #[n(6)]
    CommitBlob(#[n(0)] CommitBlob),
    /// Records that generations of earlier boots will not be used.
    #[n(7)]
    AbandonGens(#[n(0)] AbandonGens),
    /// Records that everything a manifest needs is stored.
    #[n(8)]
    CompleteManifest(#[n(0)] CompleteManifest),
    /// Records that no node has the bytes of a blob any more.
    #[n(9)]
    MarkLost(#[n(0)] MarkLost),
    /// Records which digest a tag has upstream. No component proposes it now, because [`PutManifest`] does the same in
    /// one step. It stays because every released version can apply it.
    #[n(10)]
    SetCandidate(#[n(0)] SetCandidate),
    /// Makes a tag serve its candidate.
    #[n(11)]
    PromoteTag(#[n(0)] PromoteTag),
    /// Records that a tag was checked upstream.
    #[n(12)]
    TagChecked(#[n(0)] TagChecked),
    /// Records that the source of a repository claims to have a blob or manifest.
    #[n(13)]
    Link(#[n(0)] Link),
    /// Puts, drops or replaces desired images.
    #[n(14)]
    ChangeDesired(#[n(0)] ChangeDesired),
    /// Records the progress of a desired image.
    #[n(15)]
    NoteDesired(#[n(0)] NoteDesired),
    /// Records whether a repository is public.
    #[n(16)]
    SetVisibility(#[n(0)] SetVisibility),
    /// Records a grant and its credential.
    #[n(17)]
    PutGrant(#[n(0)] PutGrant),
    /// Removes grants of a namespace.
    #[n(18)]
    RevokeGrants(#[n(0)] RevokeGrants),
    /// Records whether the source refuses a credential.
    #[n(19)]
    MarkGrants(#[n(0)] MarkGrants),
    /// Replaces a credential's ciphertext with a ciphertext for another key.
    #[n(20)]
    ResealCredential(#[n(0)] ResealCredential),
    /// Records which private repositories the pods of Kubernetes nodes use.
    #[n(21)]
    SetNodeAccess(#[n(0)] SetNodeAccess),
    /// Records source hosts that have a port.
    #[n(22)]
    KnowHosts(#[n(0)] KnowHosts),
    /// Sets the wanted number of nodes.
    #[n(23)]
    SetSize(#[n(0)] SetSize),
    /// Decommissions nodes.
    #[n(24)]
    RemoveNodes(#[n(0)] RemoveNodes),
    /// Records which images are used, and which images somebody has removed.
    #[n(25)]
    NoteUsage(#[n(0)] NoteUsage),
    /// Removes unused images and what only they needed.
    #[n(26)]
    CollectGarbage(#[n(0)] CollectGarbage),
    /// Sets where blobs should be, and the cluster's claim to the object store.
    #[n(27)]
    SetObjectStore(#[n(0)] SetObjectStore),
    /// Records an upload to the object store.
    #[n(28)]
    BeginUpload(#[n(0)] BeginUpload),
    /// Records the result of an upload.
    #[n(29)]
    EndUpload(#[n(0)] EndUpload),
    /// Gives up objects whose blobs are back on the nodes.
    #[n(30)]
    ReleaseObjects(#[n(0)] ReleaseObjects),
    /// Records that objects were deleted.
    #[n(31)]
    ForgetObjects(#[n(0)] ForgetObjects),
    /// Changes which blobs keep their replicas although they are in the object store.
    #[n(32)]
    ChangeBootstrapSet(#[n(0)] ChangeBootstrapSet),
    /// Records that the source of a repository has delivered a blob of which no new replica was stored.
    #[n(33)]
    ProveLink(#[n(0)] Link),
    /// Records the last answer about a signature or the referrers of a manifest.
    #[n(34)]
    PutLookup(#[n(0)] PutLookup),
    /// Adds a part of another state.
    #[n(35)]
    Merge(#[n(0)] Merge),
    /// Records which saved states this state contains.
    #[n(36)]
    NoteSaves(#[n(0)] NoteSaves),
    /// Replaces the rules for the tags of a repository.
    #[n(37)]
    SetTagRules(#[n(0)] SetTagRules),
    /// Records whether the cache has the only copy of an image.
    #[n(38)]
    NoteOnlyCopy(#[n(0)] NoteOnlyCopy),
    /// Records the zones of cache nodes.
    #[n(39)]
    SetZones(#[n(0)] SetZones),
    /// Stops keeping earlier versions of tags.
    #[n(40)]
    ReleaseVersions(#[n(0)] ReleaseVersions),
    /// An [`ExtendedCommand`], or a command that this version is too old to decode. This variant is never encoded: the
    /// command's own bytes are written instead.
    #[n(65535)]
    Newer(#[n(0)] NewerCommand),
}

/// The bytes of a command that is no variant of [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NewerCommand {
    /// Feature level of the command.
    #[n(0)]
    pub(crate) feature_level: FeatureLevel,
    /// The encoded command.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub(crate) bytes: Vec<u8>,
}

impl Command {
    /// Returns the lowest level that a cluster needs before this may be proposed.
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants,
        reason = "older nodes stop at a command whose level is too low"
    )]
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::Newer(newer) => newer.feature_level,
            Self::ReleaseVersions(_) => FeatureLevel::VERSIONS,
            Self::PutGrant(grant) if !grant.further.is_empty() => FeatureLevel::VERSIONS,
            Self::Merge(merge) if merge.has_further_logins() => FeatureLevel::VERSIONS,
            Self::ChangeDesired(change) if change.keep_dropped => FeatureLevel::COLLECTION,
            Self::ChangeDesired(_)
            | Self::NoteDesired(_)
            | Self::SetVisibility(_)
            | Self::PutGrant(_)
            | Self::RevokeGrants(_)
            | Self::MarkGrants(_)
            | Self::ResealCredential(_)
            | Self::SetNodeAccess(_)
            | Self::KnowHosts(_) => FeatureLevel::ACCESS,
            Self::SetSize(_) | Self::RemoveNodes(_) => FeatureLevel::REMOVAL,
            Self::CollectGarbage(collect) if collect.needs_keeping() => FeatureLevel::KEEPING,
            Self::NoteUsage(_) | Self::CollectGarbage(_) => FeatureLevel::COLLECTION,
            Self::CommitBlob(commit) if commit.collection.is_some() => FeatureLevel::COLLECTION,
            Self::PromoteTag(promote) if promote.versions_kept.is_some() => FeatureLevel::COLLECTION,
            Self::SetObjectStore(_)
            | Self::BeginUpload(_)
            | Self::EndUpload(_)
            | Self::ReleaseObjects(_)
            | Self::ForgetObjects(_)
            | Self::ChangeBootstrapSet(_) => FeatureLevel::OBJECT_STORE,
            Self::ProveLink(_) => FeatureLevel::PROOFS,
            Self::PutLookup(_) => FeatureLevel::LOOKUPS,
            Self::Merge(merge) if merge.has_tag_rules() => FeatureLevel::TAG_RULES,
            Self::Merge(_) | Self::NoteSaves(_) => FeatureLevel::KEEPING,
            Self::SetTagRules(_) | Self::NoteOnlyCopy(_) => FeatureLevel::TAG_RULES,
            Self::SetZones(_) => FeatureLevel::ZONES,
            Self::InitCluster(_)
            | Self::SetFeatureLevel(_)
            | Self::RegisterNode(_)
            | Self::BootNode(_)
            | Self::SetLayout(_)
            | Self::PutManifest(_)
            | Self::CommitBlob(_)
            | Self::AbandonGens(_)
            | Self::CompleteManifest(_)
            | Self::MarkLost(_)
            | Self::SetCandidate(_)
            | Self::PromoteTag(_)
            | Self::TagChecked(_)
            | Self::Link(_) => FeatureLevel::FIRST,
        }
    }

    /// Whether the command can reclaim space on full disks, or decides what must stay then. A leader that is low on
    /// space refuses other commands, but still proposes this one.
    pub fn makes_room(&self) -> bool {
        if let Self::Newer(newer) = self {
            return matches!(
                newer.extended(),
                Some(ExtendedCommand::PutRecalls(_) | ExtendedCommand::LiftRecalls(_) | ExtendedCommand::NotePulls(_))
            );
        }
        matches!(
            self,
            Self::CollectGarbage(_)
                | Self::NoteUsage(_)
                | Self::ChangeDesired(_)
                | Self::NoteSaves(_)
                | Self::SetTagRules(_)
                | Self::NoteOnlyCopy(_)
                | Self::ReleaseVersions(_)
        )
    }

    /// Returns the command's name in logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::InitCluster(_) => "init_cluster",
            Self::SetFeatureLevel(_) => "set_feature_level",
            Self::RegisterNode(_) => "register_node",
            Self::BootNode(_) => "boot_node",
            Self::SetLayout(_) => "set_layout",
            Self::PutManifest(_) => "put_manifest",
            Self::CommitBlob(_) => "commit_blob",
            Self::AbandonGens(_) => "abandon_gens",
            Self::CompleteManifest(_) => "complete_manifest",
            Self::MarkLost(_) => "mark_lost",
            Self::SetCandidate(_) => "set_candidate",
            Self::PromoteTag(_) => "promote_tag",
            Self::TagChecked(_) => "tag_checked",
            Self::Link(_) => "link",
            Self::ProveLink(_) => "prove_link",
            Self::PutLookup(_) => "put_lookup",
            Self::Merge(_) => "merge",
            Self::NoteSaves(_) => "note_saves",
            Self::SetTagRules(_) => "set_tag_rules",
            Self::NoteOnlyCopy(_) => "note_only_copy",
            Self::ChangeDesired(_) => "change_desired",
            Self::NoteDesired(_) => "note_desired",
            Self::SetVisibility(_) => "set_visibility",
            Self::PutGrant(_) => "put_grant",
            Self::RevokeGrants(_) => "revoke_grants",
            Self::MarkGrants(_) => "mark_grants",
            Self::ResealCredential(_) => "reseal_credential",
            Self::SetNodeAccess(_) => "set_placements",
            Self::KnowHosts(_) => "know_hosts",
            Self::SetSize(_) => "set_size",
            Self::SetZones(_) => "set_zones",
            Self::ReleaseVersions(_) => "release_versions",
            Self::RemoveNodes(_) => "remove_nodes",
            Self::NoteUsage(_) => "note_usage",
            Self::CollectGarbage(_) => "collect_garbage",
            Self::SetObjectStore(_) => "set_object_store",
            Self::BeginUpload(_) => "begin_upload",
            Self::EndUpload(_) => "end_upload",
            Self::ReleaseObjects(_) => "release_objects",
            Self::ForgetObjects(_) => "forget_objects",
            Self::ChangeBootstrapSet(_) => "change_bootstrap_set",
            Self::Newer(newer) => newer.extended().map_or("newer", |command| command.name()),
        }
    }

    /// Returns the encoded command, for a request between nodes. The log contains an [`Envelope`](crate::Envelope).
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Newer(newer) => newer.bytes.clone(),
            known => codec::to_vec(known),
        }
    }

    /// Decodes what [`Command::encode`] returned.
    ///
    /// # Errors
    /// [`DecodeError`] for anything else, a command newer than this binary included.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match codec::from_slice("command", bytes) {
            Ok(Self::Newer(_)) => Err(DecodeError::new("command", "reserved variant")),
            Ok(known) => Ok(known),
            Err(error) => ExtendedCommand::decode(bytes).map(Self::from).map_err(|_| error),
        }
    }
}
