//! Applies a command: dispatch, and what all commands share (remembered requests, clock, feature level).

mod access;
mod blobs;
mod cluster;
mod collection;
mod completion;
mod desired;
mod links;
mod lookups;
mod loss;
mod manifests;
mod merge;
mod nodes;
mod objects;
mod only_copies;
mod recalls;
mod references;
mod requests;
mod tag_rules;
mod tags;
mod tidying;
mod transaction;
mod usage;

use crate::command::{Command, ExtendedCommand};
use crate::envelope::Envelope;
use crate::feature_level::FeatureLevel;
use crate::mutation::Mutation;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::LinkKind;

pub use collection::{simulate_eviction, simulate_removal};
pub(crate) use completion::NESTING_MAX;
pub use completion::{CHILDREN_COMPLETED_AT_ONCE_MAX, MISSING_BLOBS_LISTED_MAX};
pub use requests::REQUESTS_REMEMBERED_MAX;

use transaction::Transaction;

/// Why a command changes nothing, or cannot be applied at all.
enum Refusal {
    Rejected(Rejected),
    Read(ReadError),
}

impl From<Rejected> for Refusal {
    fn from(reason: Rejected) -> Self {
        Self::Rejected(reason)
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

/// Returns the outcome of `envelope` and its changes to `state`.
///
/// Total and deterministic: for equal states and envelopes every node returns the same, and no command panics. A
/// request that is still remembered gets its first outcome again and changes nothing. The mutations name each record at
/// most once, ordered by family and key.
///
/// # Errors
/// [`ReadError`] if this node cannot continue: its storage failed, or it is too old for the entry. Nothing is changed.
pub fn apply(state: &impl Read, envelope: &Envelope) -> Result<(Outcome, Vec<Mutation>), ReadError> {
    if let Some(outcome) = requests::remembered(state, envelope.request)? {
        return Ok((outcome, Vec::new()));
    }
    let mut tx = Transaction::begin(state, envelope.now_ms)?;
    let outcome = match decide(&mut tx, &envelope.command) {
        Ok(outcome) => outcome,
        Err(Refusal::Read(error)) => return Err(error),
        Err(Refusal::Rejected(reason)) => {
            tx.roll_back();
            Outcome::Rejected(reason)
        }
    };
    requests::remember(&mut tx, envelope.request, &outcome)?;
    Ok((outcome, tx.finish()))
}

fn decide<R: Read>(tx: &mut Transaction<R>, command: &Command) -> Result<Outcome, Refusal> {
    check_feature_level(tx, command)?;
    match command {
        Command::InitCluster(command) => cluster::init(tx, command),
        Command::SetFeatureLevel(command) => cluster::set_feature_level(tx, command),
        Command::RegisterNode(command) => nodes::register(tx, command),
        Command::BootNode(command) => nodes::boot(tx, command),
        Command::SetLayout(command) => nodes::set_layout(tx, command),
        Command::PutManifest(command) => manifests::put(tx, command),
        Command::CommitBlob(command) => blobs::commit(tx, command),
        Command::AbandonGens(command) => blobs::abandon(tx, command),
        Command::CompleteManifest(command) => completion::complete(tx, command),
        Command::MarkLost(command) => loss::mark_lost(tx, command),
        Command::SetCandidate(command) => tags::set_candidate(tx, command),
        Command::PromoteTag(command) => tags::promote(tx, command),
        Command::TagChecked(command) => tags::checked(tx, command),
        Command::Link(command) => links::link(tx, command, LinkKind::Claimed),
        Command::ProveLink(command) => links::link(tx, command, LinkKind::Proven),
        Command::PutLookup(command) => lookups::put(tx, command),
        Command::ChangeDesired(command) => desired::change(tx, command),
        Command::NoteDesired(command) => desired::note(tx, command),
        Command::SetVisibility(command) => access::set_visibility(tx, command),
        Command::PutGrant(command) => access::put_grant(tx, command),
        Command::RevokeGrants(command) => access::revoke(tx, command),
        Command::MarkGrants(command) => access::mark(tx, command),
        Command::ResealCredential(command) => access::reseal(tx, command),
        Command::SetNodeAccess(command) => access::set_node_access(tx, command),
        Command::KnowHosts(command) => access::know_hosts(tx, command),
        Command::SetSize(command) => nodes::set_size(tx, command),
        Command::SetZones(command) => nodes::set_zones(tx, command),
        Command::RemoveNodes(command) => nodes::remove(tx, command),
        Command::NoteUsage(command) => usage::note(tx, command),
        Command::CollectGarbage(command) => collection::collect(tx, command),
        Command::SetObjectStore(command) => objects::set(tx, command),
        Command::BeginUpload(command) => objects::begin_upload(tx, command),
        Command::EndUpload(command) => objects::end_upload(tx, command),
        Command::ReleaseObjects(command) => objects::release(tx, command),
        Command::ForgetObjects(command) => objects::forget(tx, command),
        Command::ChangeBootstrapSet(command) => objects::change_bootstrap_set(tx, command),
        Command::Merge(command) => merge::merge(tx, command),
        Command::NoteSaves(command) => merge::note_saves(tx, command),
        Command::SetTagRules(command) => tag_rules::set(tx, command),
        Command::NoteOnlyCopy(command) => only_copies::note(tx, command),
        Command::ReleaseVersions(command) => collection::release_versions(tx, command),
        Command::Newer(newer) => match newer.extended() {
            Some(ExtendedCommand::PutRecalls(recalls)) => recalls::put(tx, recalls),
            Some(ExtendedCommand::LiftRecalls(digests)) => recalls::lift(tx, &digests),
            Some(ExtendedCommand::NotePulls(images)) => usage::note_pulls(tx, &images),
            None => Err(too_old(newer.feature_level)),
        },
    }
}

/// Rejects a command that not every node supports, and stops a node that is itself too old for the cluster.
fn check_feature_level<R: Read>(tx: &Transaction<R>, command: &Command) -> Result<(), Refusal> {
    let required = command.feature_level();
    let cluster = match (tx.cluster(), command) {
        (Ok(cluster), _) => cluster.feature_level,
        (Err(_), Command::InitCluster(_) | Command::Newer(_)) => return Ok(()),
        (Err(reason), _) => return Err(reason.into()),
    };
    if cluster > FeatureLevel::SUPPORTED {
        return Err(too_old(cluster));
    }
    if required > cluster {
        return Err(Rejected::FeatureLevelTooLow { required, cluster }.into());
    }
    Ok(())
}

fn too_old(required: FeatureLevel) -> Refusal {
    Refusal::Read(ReadError::TooOld { required })
}
