//! Opens a node on a data directory, on RocksDB and tokio.

use std::sync::Arc;

use meta::ClusterId;

use super::{Opened, Storage, open};
use crate::config::Config;
use crate::disk::data_dir::DataDir;
use crate::disk::identity::IdentityStore;
use crate::environment::fatal::OnFatal;
use crate::environment::runtime::Tokio;
use crate::error::OpenError;
use crate::formation::Dependencies;
use crate::formation::next_epoch::begin_planned_epoch;
use crate::formation::rejoin::{RejoinError, rejoin};
use crate::log::rocks::RocksLog;
use crate::log::store::Driver;
use crate::state::rocks::RocksState;

/// Opens a node on a data directory. First does what an earlier process could not do while it ran: begins the next
/// epoch of a cluster that has lost its quorum, or joins the cluster again as a new node if this disk is lost.
///
/// # Errors
/// [`OpenError`]. If the disk is lost, the other nodes have no quorum now, or there are none.
pub async fn open_or_rejoin(
    config: Config,
    dependencies: Dependencies,
    directory: DataDir,
) -> Result<Opened, OpenError> {
    let path = directory.join("");
    directory.adopt_restored().map_err(OpenError::Identity)?;
    begin_planned_epoch(&config, &dependencies, &directory).await?;
    let error = match open_on_disk(config.clone(), dependencies.clone(), directory) {
        Err(error) if error.is_lost_disk() => error,
        opened => return opened,
    };
    let defect = error.defect();
    tracing::error!(
        defect,
        "this disk cannot be used as it is, joining the cluster again as a new node"
    );
    let directory = DataDir::open(&path).map_err(OpenError::DataDir)?;
    match rejoin(&config, &dependencies, &directory, &defect).await {
        Ok(()) => {}
        // This disk is intact. The new epoch has no quorum, so this disk's epoch may be needed again.
        Err(RejoinError::NoQuorum) if directory.has_successor().map_err(OpenError::Identity)? => {
            directory.keep_identity().map_err(OpenError::Identity)?;
        }
        Err(refused) => {
            tracing::error!(reason = %refused, "cannot rejoin as a new node, retrying at the next start");
            return Err(error);
        }
    }
    open_on_disk(config, dependencies, directory)
}

/// Opens a node on a data directory.
///
/// # Errors
/// [`OpenError`] if something in the directory is corrupt. Nothing is repaired by dropping a part of it: that part may
/// contain entries or votes that this node has acknowledged.
pub fn open_on_disk(config: Config, dependencies: Dependencies, directory: DataDir) -> Result<Opened, OpenError> {
    if let Some(reason) = directory.loss().map_err(OpenError::Identity)? {
        return Err(OpenError::LostDisk { reason });
    }
    let log = RocksLog::open(&directory.join("log")).map_err(OpenError::log)?;
    let state = RocksState::open(directory.join("state"), directory.join("snap")).map_err(OpenError::state)?;
    let directory = Arc::new(directory);
    let on_fatal = MarkLost {
        directory: Arc::clone(&directory),
        on_fatal: dependencies.on_fatal,
    };
    let dependencies = Dependencies {
        on_fatal: Arc::new(on_fatal),
        ..dependencies
    };
    let identity: Arc<dyn IdentityStore> = Arc::<DataDir>::clone(&directory);
    let storage = Storage {
        identity,
        log,
        driver: Driver::Thread,
        state: state.keep_locked(directory),
    };
    open::<Tokio, _, _>(config, dependencies, storage)
}

/// Records the loss of a disk on that disk before the process ends, so that the next process does not start on it.
struct MarkLost {
    directory: Arc<DataDir>,
    on_fatal: Arc<dyn OnFatal>,
}

impl OnFatal for MarkLost {
    fn fatal(&self, reason: &str) {
        self.on_fatal.fatal(reason);
    }

    fn restart(&self, reason: &str) {
        self.on_fatal.restart(reason);
    }

    fn lost_disk(&self, reason: &str, successor: Option<ClusterId>) {
        if let Err(error) = self.directory.mark_lost(reason, successor) {
            tracing::error!(%error, "cannot mark the disk as lost");
        }
        self.on_fatal.lost_disk(reason, successor);
    }
}
