//! Records in the running cluster how many nodes it should have, as the controllers do on Kubernetes.
//!
//! A node beyond that number is decommissioned when it stops. A decommissioned node rejoins only when the number
//! includes it again.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use daemon::task::TaskSet;
use proto::v1::SetSizeRequest;
use proto::v1::control_client::ControlClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::local::certificates::CertificateError;
use crate::local::cluster::Cluster;
use crate::local::control::Control;
use crate::local::data_dir::DataDir;

/// Timeout of one call. It is answered once the change is committed.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A cluster with a quorum elects a new leader within seconds.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster did not record its number of nodes.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster did not record that it should have {n_nodes} nodes: {reason}; start kuik up again: no data is lost"
)]
pub(crate) struct SizeError {
    n_nodes: u32,
    reason: String,
}

/// The wanted number of nodes, and the nodes that can record it.
pub(crate) struct Size {
    n_nodes: u32,
    control: Control,
}

impl Size {
    pub(crate) fn new(n_nodes: u32, cluster: &Cluster, data: &DataDir) -> Result<Self, CertificateError> {
        let control = Control::new(cluster, data)?;
        Ok(Self { n_nodes, control })
    }

    /// Records the number.
    ///
    /// # Errors
    /// If no node does so within a minute.
    pub(crate) async fn record(&self) -> Result<(), SizeError> {
        let mut reason = "no response".to_owned();
        let recorded = async {
            while let Err(refused) = self.record_once().await {
                refused.message().clone_into(&mut reason);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let recorded = tokio::time::timeout(RECORD_TIMEOUT, recorded).await;
        recorded.map_err(|_elapsed| SizeError {
            n_nodes: self.n_nodes,
            reason,
        })
    }

    /// Records the number as soon as there is a quorum, in `tasks`. A cluster that refuses it has never recorded one, and
    /// needs none.
    pub(crate) fn start(self, tasks: &TaskSet) {
        let stop = tasks.stop_token();
        let recording = async move {
            while let Err(refused) = self.record_once().await {
                if refused.code() == Code::FailedPrecondition {
                    return;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        tasks.spawn("cluster size", async move {
            stop.run_until_cancelled_owned(recording).await;
        });
    }

    /// Asks each node once. Only the leader can record a smaller number during an upgrade.
    async fn record_once(&self) -> Result<(), Status> {
        let set_size =
            |mut node: ControlClient<Channel>| async move { node.set_size(self.request_now()).await.map(drop) };
        self.control.call_any(CALL_TIMEOUT, set_size).await
    }

    /// The cluster keeps the newest number, so each request has the current time.
    fn request_now(&self) -> SetSizeRequest {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        SetSizeRequest {
            replicas: self.n_nodes,
            created_at: since_1970.as_secs(),
            generation: u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX),
            lost_volumes: None,
        }
    }
}
