//! Records and lifts recalls, for `kuik recall` and for the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use futures::{StreamExt, stream};
use meta::{ExtendedCommand, FeatureLevel, ManifestReferences, RECALLS_AT_ONCE_MAX, Recall, view};
use oci::{Digest, ImageReference};
use proto::extended::SetRecallsRequest;
use proto::recall::{DIGESTS_MAX, REASON_CHARS_MAX, RecallList, Recorded};
use tokio::time::sleep;
use tonic::Status;

use crate::api::control::wire::write;
use crate::membership::feature_level::{self, NotRaised};
use crate::recalls::Recalls;
use crate::sources::Sources;

/// Maximum number of uncached images of one request whose platforms are looked up at their registries. Each lookup may
/// count as a pull there.
const LOOKUPS_MAX: usize = 32;
/// The request waits this long for the lookups, after the recalls themselves are in force.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(4);

/// Changes the recalls, and returns them.
pub(crate) async fn set(recalls: &Recalls, sources: &Sources, request: SetRecallsRequest) -> Result<Recorded, Status> {
    commit_changes(recalls, sources, request).await?;
    let mut recorded = Recorded::default();
    recorded.list.clone_from(&*catch_up(recalls).await?);
    let all = view::recalls(&recalls.metadata.local()).map_err(internal)?.into_iter();
    let indexes = all.filter(|recall| !recall.children.is_empty());
    recorded.platforms = indexes.map(|recall| (recall.digest, recall.children)).collect();
    Ok(recorded)
}

/// Commits what differs from the state. The controller repeats its request, which usually changes nothing.
async fn commit_changes(recalls: &Recalls, sources: &Sources, request: SetRecallsRequest) -> Result<(), Status> {
    let wanted = parse(&request)?;
    let has_version = catch_up(recalls).await?.version.is_some();
    let lifted = BTreeSet::from_iter(request.lift.iter().map(String::as_str));
    let is_lifted =
        |digest: &Digest| lifted.contains(digest.as_str()) || (request.replace && !wanted.contains_key(digest));
    let recorded = view::recalls(&recalls.metadata.local()).map_err(internal)?.into_iter();
    let (lift, kept): (BTreeMap<_, _>, BTreeMap<_, _>) = recorded
        .map(|recall| (recall.digest.clone(), recall))
        .partition(|(digest, _)| is_lifted(digest));
    let is_changed = |recall: &Recall| {
        kept.get(&recall.digest)
            .is_none_or(|old| old.reason != recall.reason || old.children.len() < recall.children.len())
    };
    let put: Vec<Recall> = wanted.into_values().filter(is_changed).collect();
    check_limit(recalls, &kept, &put)?;

    if view::feature_level(&recalls.metadata.local()).map_err(internal)? < FeatureLevel::RECALLS {
        if put.is_empty() {
            return Ok(());
        }
        end_rollback_window(recalls).await?;
    } else if !has_version && request.replace && put.is_empty() {
        // The proxies may have the recalls of an earlier cluster, and keep them until this list has a version.
        write(&recalls.metadata, ExtendedCommand::PutRecalls(Vec::new()).into()).await?;
    }
    commit(recalls, &put).await?;
    for Recall { digest, reason, .. } in &put {
        tracing::info!(%digest, reason, "image recalled");
    }
    commit(recalls, &with_platforms(recalls, sources, put).await).await?;
    // The lifts come last, because a new recall may take over the platforms of a lifted one.
    for part in Vec::from_iter(lift.into_keys()).chunks(RECALLS_AT_ONCE_MAX) {
        write(&recalls.metadata, ExtendedCommand::LiftRecalls(part.to_vec()).into()).await?;
        part.iter().for_each(|digest| tracing::info!(%digest, "recall lifted"));
    }
    Ok(())
}

/// Platforms that the request has were accepted before, so they must not keep a new cluster from getting its recalls.
fn check_limit(recalls: &Recalls, kept: &BTreeMap<Digest, Recall>, put: &[Recall]) -> Result<(), Status> {
    let mut digests = BTreeSet::from_iter(kept.values().flat_map(Recall::digests).cloned());
    let limit = digests.len().max(DIGESTS_MAX);
    for Recall { digest, .. } in put {
        digests.extend(view::descendants(&recalls.metadata.local(), digest).map_err(internal)?);
        digests.insert(digest.clone());
    }
    if digests.len() > limit {
        return Err(Status::failed_precondition(format!(
            "at most {DIGESTS_MAX} digests can be recalled, with those of their platforms: lift older recalls"
        )));
    }
    Ok(())
}

fn parse(request: &SetRecallsRequest) -> Result<BTreeMap<Digest, Recall>, Status> {
    let mut recalls = BTreeMap::new();
    for group in &request.put {
        let reason = group.reason.trim().replace(char::is_control, " ");
        let reason = String::from_iter(reason.chars().take(REASON_CHARS_MAX));
        for image in &group.images {
            let digest = image.rsplit('@').next().unwrap_or_default().parse::<Digest>();
            let digest = digest.map_err(|_| Status::invalid_argument(format!("{image:?} has no valid digest")))?;
            let mut recall = Recall::new(digest.clone(), reason.clone());
            // The name is only a hint, so a mistake in it must not keep the digest from being recalled.
            let named = image
                .parse::<ImageReference>()
                .ok()
                .filter(|named| named.digest.is_some());
            recall.repository = named.map(|named| named.repository.to_string());
            let platforms = request
                .platforms
                .get(digest.as_str())
                .into_iter()
                .flat_map(|known| &known.digests);
            recall.children = BTreeSet::from_iter(platforms.filter_map(|text| text.parse().ok()))
                .into_iter()
                .collect();
            recalls.entry(digest).or_insert(recall);
        }
    }
    Ok(recalls)
}

async fn commit(recalls: &Recalls, put: &[Recall]) -> Result<(), Status> {
    for part in put.chunks(RECALLS_AT_ONCE_MAX) {
        write(&recalls.metadata, ExtendedCommand::PutRecalls(part.to_vec()).into()).await?;
    }
    Ok(())
}

/// A rollback would lift the recalls without a word, so the first recall rules it out.
async fn end_rollback_window(recalls: &Recalls) -> Result<(), Status> {
    match feature_level::raise(&recalls.metadata, FeatureLevel::RECALLS).await {
        Ok(()) => Ok(()),
        Err(error @ NotRaised::TooOld(_)) => Err(Status::failed_precondition(format!(
            "a recall can be recorded only when all cache nodes are upgraded: {error}"
        ))),
        Err(error) => Err(Status::unavailable(one_line(&error))),
    }
}

/// Returns the recalls of uncached indexes, with the platforms that their registries list.
async fn with_platforms(recalls: &Recalls, sources: &Sources, mut put: Vec<Recall>) -> Vec<Recall> {
    let is_uncached = |digest: &Digest| matches!(view::manifest(&recalls.metadata.local(), digest), Ok(None));
    put.retain(|recall| recall.repository.is_some() && recall.children.is_empty() && is_uncached(&recall.digest));
    put.truncate(LOOKUPS_MAX);
    let look_up = |mut recall: Recall| async move {
        let repository = recall.repository.as_ref()?.parse().ok()?;
        let manifest = sources.check_manifest(&repository, &recall.digest).await.ok()?;
        let children = ManifestReferences::of(&manifest.parse().ok()?).children;
        recall.children = children.into_iter().map(|child| child.digest).collect();
        (!recall.children.is_empty()).then_some(recall)
    };
    let found = stream::iter(put).map(look_up).buffer_unordered(LOOKUPS_MAX);
    let found: Vec<_> = found.take_until(sleep(LOOKUPS_TIMEOUT)).collect().await;
    found.into_iter().flatten().collect()
}

pub(super) async fn catch_up(recalls: &Recalls) -> Result<Arc<RecallList>, Status> {
    let no_quorum = |_| Status::unavailable("the cache nodes have no quorum: see kuik status");
    recalls.metadata.linearizable().await.map_err(no_quorum)?;
    recalls.update().map_err(internal)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn internal(error: meta::ReadError) -> Status {
    Status::internal(one_line(&error))
}
