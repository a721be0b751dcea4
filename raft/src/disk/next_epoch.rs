//! Records that a node is to bootstrap the next epoch of its cluster at its next start.

use std::collections::BTreeSet;
use std::fs;
use std::io;

use meta::ClusterId;
use serde::{Deserialize, Serialize};

use super::data_dir::{DataDir, invalid};
use super::sync_dir;

const FILE: &str = "next-epoch.json";

/// The next epoch of a cluster that has permanently lost its quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextEpoch {
    /// Id of the cluster in that epoch.
    pub cluster: ClusterId,
    /// Number of the epoch, greater than the current one.
    pub epoch: u64,
    /// When the epoch was planned, by the clock of the node that bootstraps it. That clock may have been wrong.
    pub planned_at_ms: u64,
    /// Address of the node that bootstraps the epoch, according to its last membership.
    pub address: String,
    /// Failure domain of that node.
    pub zone: String,
    /// The voters whose disks are lost. If one of them returns before the epoch begins, the plan is dropped.
    pub gone: BTreeSet<u64>,
    /// Addresses of the nodes whose disks an operator has declared lost. The plan is also dropped if one of these disks
    /// returns.
    pub declared_lost: BTreeSet<String>,
    /// Addresses of the other nodes.
    pub others: BTreeSet<String>,
}

/// `next-epoch.json`.
#[derive(Serialize, Deserialize)]
struct Document {
    cluster_id: String,
    epoch: u64,
    /// Earlier releases do not write this field. Their plans count as old.
    #[serde(default)]
    planned_at_ms: u64,
    address: String,
    zone: String,
    gone: BTreeSet<u64>,
    #[serde(default)]
    declared_lost: BTreeSet<String>,
    others: BTreeSet<String>,
}

impl DataDir {
    /// Makes the next process that opens this directory begin `next`.
    pub(crate) fn record_next_epoch(&self, next: &NextEpoch) -> io::Result<()> {
        let document = Document {
            cluster_id: next.cluster.to_string(),
            epoch: next.epoch,
            planned_at_ms: next.planned_at_ms,
            address: next.address.clone(),
            zone: next.zone.clone(),
            gone: next.gone.clone(),
            declared_lost: next.declared_lost.clone(),
            others: next.others.clone(),
        };
        self.write_json(FILE, &document)
    }

    /// Returns the epoch that is to begin.
    pub(crate) fn next_epoch(&self) -> io::Result<Option<NextEpoch>> {
        let document: Document = match fs::read(self.join(FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(invalid)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        Ok(Some(NextEpoch {
            cluster: document.cluster_id.parse().map_err(invalid)?,
            epoch: document.epoch,
            planned_at_ms: document.planned_at_ms,
            address: document.address,
            zone: document.zone,
            gone: document.gone,
            declared_lost: document.declared_lost,
            others: document.others,
        }))
    }

    /// Removes the plan, because the epoch has begun or is not needed.
    pub(crate) fn forget_epoch(&self) -> io::Result<()> {
        match fs::remove_file(self.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => sync_dir(&self.join("")),
        }
    }
}
