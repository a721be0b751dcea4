//! Sends the state of this node as a backup over the network, and restores backups. The format is the same as in backup
//! files.

use std::error::Error;
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::Arc;

use daemon::runtime::one_line;
use futures::{StreamExt, TryStreamExt, stream};
use meta::{FeatureLevel, view};
use proto::v1::backup_server::Backup;
use proto::v1::{BackupPart, DescribeReply, DescribeRequest, RestoreReply, SaveRequest};
use raft::{MetaHandle, RestoreError, Unpacked};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{Member, consensus};
use crate::config::Config;
use crate::images::merge::{Origin, catch_up, merge, unpack};
use crate::membership::feature_level;
use crate::object_store::Objects;
use crate::pipe::{PIECE_BYTES, PIECES_MAX, PipeWriter};

/// Serves jobs that have the certificate of a cache node.
pub(super) struct BackupService {
    config: Arc<Config>,
    member: Member,
    /// A backup reads the complete state, so there is only one at a time.
    running: Arc<Semaphore>,
}

/// Names the backup's grants that the cluster lacks after a merge.
fn grants_left_out(metadata: &MetaHandle, backup: &Unpacked) -> Vec<String> {
    const NAMED_MAX: usize = 100;
    // The merge has just read both states.
    let missing = meta::merge::missing_grants(&backup.state(), &metadata.local()).unwrap_or_default();
    let named = missing.iter().take(NAMED_MAX);
    named
        .map(|(namespace, repository)| format!("{namespace} for {repository}"))
        .collect()
}

impl BackupService {
    pub(super) fn new(config: Config, member: Member) -> Self {
        Self {
            config: Arc::new(config),
            member,
            running: Arc::new(Semaphore::new(1)),
        }
    }

    /// Ends the rollback window, and waits until this node has the `needed` feature level.
    async fn finalize_upgrade(&self, needed: FeatureLevel) -> Result<(), Box<dyn Error + Send + Sync>> {
        let parts = self.member.control.get().ok_or(super::NOT_A_MEMBER)?;
        let leader = parts.peers.leader(&parts.metadata).ok_or("no leader")?;
        if leader == parts.peers.view().own() {
            feature_level::raise(&parts.metadata, FeatureLevel::SUPPORTED).await?;
        } else {
            parts.peers.finalize_upgrade(leader).await?;
        }
        parts.metadata.linearizable().await?;
        // A leader of an earlier version reports success at its own, lower level.
        if view::feature_level(&parts.metadata.local())? < needed {
            return Err("the leader runs an earlier version".into());
        }
        Ok(())
    }

    /// Returns the metadata of this node, unless the node has no cluster or its state differs from the other nodes'
    /// state.
    fn metadata(&self) -> Result<&MetaHandle, Status> {
        let parts = self.member.control.get();
        let metadata = &parts.ok_or_else(|| Status::unavailable(super::NOT_A_MEMBER))?.metadata;
        if metadata.status().borrow().state_differs {
            Err(Status::unavailable(
                "the state of this node differs from that of the other nodes",
            ))
        } else {
            Ok(metadata)
        }
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    type SaveStream = ReceiverStream<Result<BackupPart, Status>>;

    async fn describe(&self, _: Request<DescribeRequest>) -> Result<Response<DescribeReply>, Status> {
        let metadata = self.metadata()?;
        let cluster = view::cluster(&metadata.local()).map_err(|error| Status::internal(one_line(&error)))?;
        let cluster = cluster.ok_or_else(|| Status::unavailable("this node has no state yet"))?;
        Ok(Response::new(DescribeReply {
            epoch: cluster.epoch,
            applied_index: *metadata.applied().borrow(),
        }))
    }

    async fn save(&self, _: Request<SaveRequest>) -> Result<Response<Self::SaveStream>, Status> {
        self.metadata()?;
        let running = Arc::clone(&self.running).try_acquire_owned();
        let running = running.map_err(|_| Status::resource_exhausted("another backup is being made"))?;
        let (parts, receiver) = mpsc::channel(PIECES_MAX);
        let config = Arc::clone(&self.config);
        spawn_blocking(move || {
            save(&config.data_dir, parts);
            drop(running);
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn restore(&self, request: Request<Streaming<BackupPart>>) -> Result<Response<RestoreReply>, Status> {
        let mut parts = request.into_inner();
        let first = parts.message().await?.unwrap_or_default();
        let force = first.force;
        let pieces = stream::iter([Ok(first)]).chain(parts).map_ok(|part| part.data);
        let backup = unpack(&self.config.data_dir, pieces.map_err(io::Error::other)).await;
        let backup = backup.map_err(refused)?;
        let metadata = match self.metadata() {
            // A forced restore needs no quorum, so it does not wait for one.
            Ok(metadata) if force && metadata.linearizable().await.is_ok() => Some(metadata),
            Ok(metadata) if !force && catch_up(metadata).await.is_ok() => Some(metadata),
            _ => None,
        };
        let needed = FeatureLevel::after_restore(force);
        let state = self.member.control.get().map(|parts| parts.metadata.local());
        let cluster = state.and_then(|state| view::cluster(&state).ok().flatten());
        let has_finalized_upgrade = cluster.is_some_and(|cluster| cluster.feature_level < needed);
        // Finalizing first refuses a restore that older nodes could not follow. Without a quorum, the new epoch finalizes.
        let window = if has_finalized_upgrade && metadata.is_some() {
            self.finalize_upgrade(needed)
                .await
                .map_err(|error| not_finalized(&*error))?;
            ". The rollback window has ended"
        } else {
            ""
        };
        let Some(metadata) = metadata.filter(|_| !force) else {
            let config = Arc::clone(&self.config);
            let replacing = spawn_blocking(move || replace_and_restart(&config, backup, force));
            let replaced = replacing
                .await
                .map_err(|error| Status::internal(error.to_string()))
                .flatten();
            replaced.map_err(|status| Status::new(status.code(), format!("{}{window}", status.message())))?;
            return Ok(Response::new(RestoreReply {
                n_added: None,
                grants_left_out: Vec::new(),
                has_finalized_upgrade,
            }));
        };
        let objects = self.member.control.get().and_then(|parts| parts.reports.objects());
        match merge(metadata, &backup, Origin::Backup(objects.map(Objects::bucket))).await {
            Ok(n_added) => Ok(Response::new(RestoreReply {
                n_added: Some(n_added),
                grants_left_out: grants_left_out(metadata, &backup),
                has_finalized_upgrade,
            })),
            Err(error) => Err(Status::failed_precondition(format!(
                "the restore has stopped halfway ({}); nothing is lost, so repeat it{window}",
                one_line(&error)
            ))),
        }
    }
}

fn not_finalized(error: &(dyn Error + 'static)) -> Status {
    Status::failed_precondition(format!(
        "nothing restored: finalizing the upgrade failed ({}); upgrade and start all cache nodes, then restore again",
        one_line(error)
    ))
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of map_err")]
fn refused(error: RestoreError) -> Status {
    Status::failed_precondition(one_line(&error))
}

/// Replaces the state with the backup, and restarts this process. It does both even if the client has disconnected.
fn replace_and_restart(config: &Config, backup: Unpacked, force: bool) -> Result<(), Status> {
    let replaced = backup.replace_state(&consensus::settings(config), force);
    replaced.map_err(refused)?;
    tracing::info!("restarting with a restored backup");
    kill_process(getpid(), Signal::TERM).map_err(|error| Status::internal(error.to_string()))
}

/// Writes the state in `data_dir` to `parts`. Ends early if the client has disconnected.
fn save(data_dir: &Path, parts: mpsc::Sender<Result<BackupPart, Status>>) {
    let mut writer = BufWriter::with_capacity(
        PIECE_BYTES,
        PipeWriter::new(parts.clone(), |data| Ok(BackupPart { data, force: false })),
    );
    if let Err(error) = raft::backup(data_dir, &mut writer) {
        parts.blocking_send(Err(Status::unavailable(one_line(&error)))).ok();
    }
}
