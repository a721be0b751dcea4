//! The cluster of a test run. One test at a time uses it.
//!
//! The first test creates it. Each test restores the state it found, except that it may leave the sources stopped. After a
//! test that has failed or added a node, the next one gets a new cluster. The cluster is deleted when the test runner ends,
//! even if it is killed.

use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};

use crate::access::{Access, KUBECONFIG_VARIABLE};
use crate::cluster::Cluster;
use crate::handover::Handover;
use crate::infrastructure::{Infrastructure, Source};
use crate::installer::{Installer, wait_until_cache_nodes_stop};
use crate::kuik::{Kuik, delete_cached_images, delete_volumes};
use crate::report;

/// The number of nodes that a test expects of the cluster.
const N_NODES: usize = 3;

/// Three nodes: the second has the containerd of this machine (1.6 on Debian 12), the others the newest one.
const OWN_CLUSTER: [&str; 4] = ["--nodes", "3", "--containerd", "mixed"];

/// The same cluster without IPv4.
const OWN_CLUSTER_OF_IPV6: [&str; 6] = ["--nodes", "3", "--containerd", "mixed", "--ip", "6"];

/// The cluster for the newest Kubernetes, which does not support containerd 1.6.
const NEWEST_CLUSTER: [&str; 4] = ["--nodes", "3", "--containerd", "2"];

/// Environment variable of `tools/cluster` that selects the newest Kubernetes.
pub const KUBERNETES_VARIABLE: &str = "KUIK_KUBERNETES";

/// Environment variable with the image of the tests' pods, for clusters that the tests did not create.
const APP_IMAGE_VARIABLE: &str = "KUIK_E2E_APP_IMAGE";

/// The image of the tests' pods if the variable is not set.
const PUBLIC_IMAGE: &str = "registry.k8s.io/pause:3.10";

/// Serializes the tests of one process, for `cargo test`. cargo-nextest starts a process for each test, one at a time.
static TURN: Mutex<()> = Mutex::new(());

/// Exclusive access of one test to the cluster.
#[derive(Debug)]
pub struct Fixture {
    cluster: Cluster,
    state: Handover,
    _turn: MutexGuard<'static, ()>,
}

impl Fixture {
    /// Returns a cluster with kuik installed. The test `needs Kubernetes`.
    ///
    /// # Panics
    /// If the cluster or kuik does not start, with the reason.
    pub fn with_kuik() -> Self {
        Self::any(&own_cluster()).install_kuik()
    }

    /// As [`Fixture::with_kuik`], but only on a cluster of `tools/cluster`, whose nodes and registries tests can stop.
    /// The test `needs the test cluster`.
    ///
    /// # Panics
    /// As [`Fixture::with_kuik`].
    pub fn own_with_kuik() -> Self {
        Self::bare_own().install_kuik()
    }

    /// As [`Fixture::own_with_kuik`], but installs kuik again with these values.
    ///
    /// # Panics
    /// As [`Fixture::with_kuik`].
    pub fn own_with_values(values: &[&str]) -> Self {
        let mut fixture = Self::bare_own();
        fixture.remove_kuik();
        let installed = Kuik::install(fixture.cluster(), fixture.image(), values);
        fixture.state.kuik = Some(fixture.must(installed));
        fixture
    }

    /// As [`Fixture::own_with_kuik`], on a cluster without IPv4.
    ///
    /// # Panics
    /// As [`Fixture::with_kuik`].
    pub fn own_without_ipv4() -> Self {
        Self::own(&OWN_CLUSTER_OF_IPV6).install_kuik()
    }

    /// Returns a cluster of `tools/cluster`; kuik may be installed or not.
    ///
    /// # Panics
    /// If the cluster does not start, with the reason.
    pub fn bare_own() -> Self {
        Self::own(&own_cluster())
    }

    fn own(arguments: &[&str]) -> Self {
        let is_named = std::env::var_os(KUBECONFIG_VARIABLE).is_some();
        assert!(
            !is_named,
            "this test stops nodes or registries: unset {KUBECONFIG_VARIABLE}"
        );
        Self::any(arguments)
    }

    /// Returns the cluster. Creates it with `arguments` of `tools/cluster`, if there is none yet and none is named.
    fn any(arguments: &[&str]) -> Self {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = Cluster::new(access());
        let run = format!("{} {}", runner(), arguments.join(" "));
        let state = Handover::take(&cluster, &run).map_or_else(|| start(&cluster, arguments, run), Ok);
        Self {
            state: state.unwrap_or_else(|error| panic!("cannot start a cluster: {error:#}")),
            cluster,
            _turn: turn,
        }
    }

    fn install_kuik(mut self) -> Self {
        if self.state.kuik.is_none() {
            self.state.kuik = Some(self.must(Kuik::install(&self.cluster, self.image(), &[])));
        }
        self
    }

    /// Uninstalls kuik, if it is installed, and deletes its volumes and CachedImages.
    ///
    /// # Panics
    /// If that fails.
    pub fn remove_kuik(&mut self) {
        self.forget_kuik();
        self.must(Installer::Helm3.uninstall(self.cluster(), self.image(), &[]));
        // A pod that is still stopping would delay its successor in the next installation.
        self.must(wait_until_cache_nodes_stop(self.cluster()));
        self.must(delete_volumes(self.cluster()));
        self.must(delete_cached_images(self.cluster()));
    }

    /// Returns the cluster.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the nodes, control plane and source registries of the cluster.
    ///
    /// # Panics
    /// If the cluster is not one of `tools/cluster`: use [`Fixture::own_with_kuik`].
    pub fn infra(&self) -> &Infrastructure {
        self.cluster().infra().expect("the test uses Fixture::own_with_kuik")
    }

    /// Returns the installation of kuik.
    ///
    /// # Panics
    /// If kuik is not installed.
    pub fn kuik(&self) -> &Kuik {
        self.state.kuik.as_ref().expect("kuik is installed")
    }

    /// Returns an image for pods: a new one, or on a cluster that the tests did not create a public one.
    ///
    /// # Panics
    /// If the push to the source registry fails.
    pub fn app_image(&self, name: &str) -> String {
        match self.cluster().infra() {
            Some(infra) => self.must(infra.publish(Source::Public, name)),
            None => std::env::var(APP_IMAGE_VARIABLE).unwrap_or_else(|_| PUBLIC_IMAGE.to_owned()),
        }
    }

    /// Returns the name of kuik's image.
    pub fn image(&self) -> &str {
        &self.state.image
    }

    /// Marks the installation of kuik as changed, so that the next test installs it again.
    pub fn forget_kuik(&mut self) {
        self.state.kuik = None;
    }

    /// Leaves the cluster to the next test, unless this test has added a node.
    fn hand_over(&self) -> Result<()> {
        if let Some(infra) = self.cluster.infra() {
            if self.cluster.nodes()?.len() != N_NODES {
                return Ok(());
            }
            infra.start_sources()?;
        }
        self.state.leave(&self.cluster)
    }

    /// Returns the value of `result`, or panics with the error and its causes.
    #[track_caller]
    pub fn must<T>(&self, result: Result<T>) -> T {
        match result {
            Ok(value) => value,
            Err(error) => panic!("{error:#}"),
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            report::print(self.cluster());
        } else {
            self.must(self.hand_over());
        }
    }
}

fn own_cluster() -> [&'static str; 4] {
    std::env::var_os(KUBERNETES_VARIABLE).map_or(OWN_CLUSTER, |_newest| NEWEST_CLUSTER)
}

fn start(cluster: &Cluster, arguments: &[&str], run: String) -> Result<Handover> {
    if let Some(infra) = cluster.infra() {
        infra.down().context("delete the cluster of an earlier test")?;
        infra.up(&[arguments, &["--owner", &runner().to_string()]].concat())?;
    }
    Ok(Handover {
        run,
        image: Kuik::provide_image(cluster)?,
        kuik: None,
    })
}

/// An own cluster has a name that is unique to the test run, so that several can run on one machine.
fn access() -> Access {
    match std::env::var_os(KUBECONFIG_VARIABLE) {
        Some(path) => Access::Kubeconfig(path.into()),
        None => Access::Own {
            name: format!("e2e-{}", runner()),
        },
    }
}

/// Returns the id of the process that lasts for the whole test run.
fn runner() -> u32 {
    if std::env::var_os("NEXTEST").is_none() {
        return std::process::id();
    }
    let runner = std::env::var("KUIK_TEST_RUNNER").ok().and_then(|id| id.parse().ok());
    runner.expect("tools/run-test sets KUIK_TEST_RUNNER")
}
