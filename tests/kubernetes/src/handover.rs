//! The state of the cluster that a test leaves for the next one, which runs in another process.
//!
//! It is a ConfigMap that exists only between two tests. A test that fails or is killed leaves none, so the next test
//! does not trust the cluster.

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::Cluster;
use crate::kuik::Kuik;

const NAME: &str = "kuik-e2e-handover";
const NAMESPACE: &str = "kube-public";

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Handover {
    /// Identifies the test run and the kind of cluster.
    pub(crate) run: String,
    /// kuik's image.
    pub(crate) image: String,
    /// The installation, if there is one that the next test can use.
    pub(crate) kuik: Option<Kuik>,
}

impl Handover {
    /// Removes and returns the state that the last test of this run has left. Returns `None` if there is none, or no
    /// cluster.
    pub(crate) fn take(cluster: &Cluster, run: &str) -> Option<Self> {
        let object = ["configmap", NAME, "--namespace", NAMESPACE];
        let found = cluster.get(&object).ok()?;
        cluster
            .kubectl(&[&["delete", "--wait=false"], &object[..]].concat())
            .ok()?;
        let state: Self = serde_json::from_str(found["data"]["state"].as_str()?).ok()?;
        (state.run == run).then_some(state)
    }

    /// Leaves this state for the next test.
    pub(crate) fn leave(&self, cluster: &Cluster) -> Result<()> {
        cluster.create(&[json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": NAME, "namespace": NAMESPACE},
            "data": {"state": serde_json::to_string(self)?},
        })])
    }
}
