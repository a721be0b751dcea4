//! The calls about desired images: the controller changes their list, and watches their status.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use futures::{Stream, StreamExt, stream};
use meta::{ChangeDesired, Command, DESIRED_AT_ONCE_MAX, DesiredImage, Outcome, view};
use proto::v1 as pb;
use raft::MetaHandle;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use super::ControlParts;
use super::wire::{parse_reference, parse_references, write};
use crate::images::desired::status_log::{ImageStatusLog, WatchCursor};
use crate::images::desired::{bootstrap, platforms};

/// A watcher receives a message at least this often, so that it notices a dead connection.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Changes within this time are sent in one message.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of parallel requests to sources for one refresh.
const REFRESHED_AT_ONCE: usize = 16;
/// Timeout of a refresh. The controller waits longer, and sends no more images in one call than can be checked in this
/// time. A slower request to a source continues, and shows whether the source is up.
const REFRESH_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum number of commands that end one complete list. Each drops a bounded number of images.
const ENDS_MAX: usize = 200;

/// The stream of a watcher.
pub(super) type Changes = Pin<Box<dyn Stream<Item = Result<pb::ImageChanges, Status>> + Send>>;

/// Commits a change of the desired images.
pub(super) async fn change_all(metadata: &MetaHandle, request: pb::ChangeDesiredRequest) -> Result<(), Status> {
    for command in change_commands(request)? {
        change(metadata, command).await?;
    }
    Ok(())
}

/// Makes the blobs of these images the bootstrap set.
pub(super) async fn set_bootstrap_images(metadata: &MetaHandle, references: &[String]) -> Result<(), Status> {
    let images = parse_references(references)?;
    // A lagging node would remove from the set the blobs of images that it does not know yet.
    let current = metadata.linearizable().await;
    current.map_err(|error| Status::unavailable(one_line(&error)))?;
    let state = metadata.local();
    let changes = spawn_blocking(move || bootstrap::changes(&state, &images)).await;
    let changes = changes.map_err(|error| Status::internal(one_line(&error)))?;
    for change in changes.map_err(|error| Status::internal(one_line(&error)))? {
        write(metadata, Command::ChangeBootstrapSet(change)).await?;
    }
    Ok(())
}

/// Checks images at their sources. Waits until all are checked, or for [`REFRESH_DEADLINE`].
pub(super) async fn refresh(parts: &ControlParts, request: &pb::RefreshRequest) -> Result<(), Status> {
    let mut references = parse_references(&request.references)?;
    // A rate limit may leave time for only some images, which must not always be the same.
    fastrand::shuffle(&mut references);
    let refreshed = stream::iter(references).for_each_concurrent(REFRESHED_AT_ONCE, |reference| async move {
        let image = reference.normalized();
        if let Some(tag) = &image.tag
            && let Err(error) = parts.tags.refresh(&image.repository, tag, request.skip_never).await
        {
            tracing::debug!(%image, error = one_line(&error), "tag refresh failed");
        }
        // Pods get these images by digest.
        if image.digest.is_some() || view::is_frozen(&parts.metadata.local(), &image).unwrap_or(false) {
            parts.source_checks.check(image).await.ok();
        }
    });
    timeout(REFRESH_DEADLINE, refreshed).await.ok();
    Ok(())
}

/// Returns the stream of a watcher: first the changes after `cursor`, then every new change, and keepalives in between.
pub(super) fn changes(status_log: Arc<ImageStatusLog>, cursor: WatchCursor, permit: OwnedSemaphorePermit) -> Changes {
    struct Watcher {
        log_changes: watch::Receiver<u64>,
        status_log: Arc<ImageStatusLog>,
        cursor: WatchCursor,
        has_sent: bool,
        _permit: OwnedSemaphorePermit,
    }
    let watcher = Watcher {
        log_changes: status_log.changes(),
        status_log,
        cursor,
        has_sent: false,
        _permit: permit,
    };
    let messages = stream::unfold(watcher, |mut watcher| async move {
        loop {
            watcher.log_changes.borrow_and_update();
            if let Some(changes) = watcher.status_log.next(&mut watcher.cursor) {
                watcher.has_sent = true;
                return Some((Ok(changes), watcher));
            }
            if !watcher.has_sent {
                watcher.has_sent = true;
                return Some((Ok(watcher.status_log.keepalive(&watcher.cursor)), watcher));
            }
            match timeout(KEEPALIVE, watcher.log_changes.changed()).await {
                Ok(Ok(())) => tokio::time::sleep(BATCH_DELAY).await,
                Ok(Err(_)) => return None,
                Err(_) => return Some((Ok(watcher.status_log.keepalive(&watcher.cursor)), watcher)),
            }
        }
    });
    messages.boxed()
}

/// Splits a request into commands of bounded size. The first begins a complete list, the last ends it.
fn change_commands(request: pb::ChangeDesiredRequest) -> Result<Vec<ChangeDesired>, Status> {
    let platforms = request.platforms.iter().map(|text| platforms::parse(text));
    let platforms = platforms
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let put = request
        .put
        .into_iter()
        .map(|image| {
            Ok(DesiredImage {
                reference: parse_reference(&image.reference)?.normalized(),
                retain: image.retain,
            })
        })
        .collect::<Result<Vec<_>, Status>>()?;
    let drop = request
        .drop
        .iter()
        .map(|text| parse_reference(text).map(|image| image.normalized()));
    let drop = drop.collect::<Result<Vec<_>, _>>()?;
    let mut commands = vec![ChangeDesired {
        begin: request.replace,
        platforms,
        ..ChangeDesired::default()
    }];
    commands.extend(put.chunks(DESIRED_AT_ONCE_MAX).map(|put| ChangeDesired {
        put: put.to_vec(),
        ..ChangeDesired::default()
    }));
    commands.extend(drop.chunks(DESIRED_AT_ONCE_MAX).map(|drop| ChangeDesired {
        drop: drop.to_vec(),
        ..ChangeDesired::default()
    }));
    commands.push(ChangeDesired {
        end: request.last,
        ..ChangeDesired::default()
    });
    commands.retain(|command| *command != ChangeDesired::default());
    Ok(commands)
}

async fn change(metadata: &MetaHandle, command: ChangeDesired) -> Result<(), Status> {
    for _ in 0..ENDS_MAX {
        match write(metadata, Command::ChangeDesired(command.clone())).await? {
            Outcome::DesiredChanged { pending: true } if command.end => {}
            _ => return Ok(()),
        }
    }
    Err(Status::unavailable("too many images to drop in one call, try again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(count: usize, replace: bool, last: bool) -> pb::ChangeDesiredRequest {
        let image = |number| pb::DesiredImage {
            reference: format!("a.example/b:{number}"),
            retain: false,
        };
        pb::ChangeDesiredRequest {
            put: (0..count).map(image).collect(),
            replace,
            last,
            ..pb::ChangeDesiredRequest::default()
        }
    }

    #[test]
    fn long_list_is_split_with_one_begin_and_one_end() {
        let commands = change_commands(request(DESIRED_AT_ONCE_MAX + 1, true, true)).unwrap();
        let shape: Vec<_> = commands
            .iter()
            .map(|command| (command.begin, command.put.len(), command.end))
            .collect();
        assert_eq!(
            shape,
            [
                (true, 0, false),
                (false, DESIRED_AT_ONCE_MAX, false),
                (false, 1, false),
                (false, 0, true)
            ]
        );
        assert_eq!(change_commands(request(0, false, false)).unwrap(), []);
    }

    #[test]
    fn references_are_stored_by_digest_or_by_tag() {
        let digest = oci::Digest::sha256(b"x");
        let table = [
            (format!("a.example/b:1@{digest}"), format!("a.example/b@{digest}")),
            ("nginx".to_owned(), "docker.io/library/nginx:latest".to_owned()),
        ];
        for (text, expected) in table {
            assert_eq!(parse_reference(&text).unwrap().normalized().to_string(), expected);
        }
    }
}
