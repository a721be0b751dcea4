//! A cluster and a source registry in this process that injects faults.

use std::time::Duration;

use e2e::image::ImageDigests;
use e2e::{Cluster, ClusterBuilder, http, image, wait};
use oci::Digest;
use proto::report::FillProgress;
use testkit::{FakeRegistry, Image};
use tokio::runtime::Runtime;

/// The host of the source registry in image names.
pub(crate) const HOST: &str = "registry.test";

/// After this time the cache checks a tag with its source again; it reuses the last answer for a second.
pub(crate) const CHECK_EXPIRED: Duration = Duration::from_millis(1200);

/// Timeout for the recovery of a source. A source that was down for a while is only checked every few seconds.
pub(crate) const RECOVERY_MAX: Duration = Duration::from_secs(40);

/// Timeout for a node to report its progress with a fill.
const FETCHING_DEADLINE: Duration = Duration::from_secs(20);

pub(crate) struct World {
    // Dropped first, so that it does not send requests to a stopped source.
    pub(crate) cluster: Cluster,
    pub(crate) source: FakeRegistry,
    runtime: Runtime,
}

impl World {
    /// Starts an empty source registry for [`HOST`], and a cluster that `configure` can change. `configure` gets the
    /// URL of the source.
    pub(crate) fn start(configure: impl FnOnce(ClusterBuilder, &str) -> ClusterBuilder) -> Self {
        let runtime = Runtime::new().unwrap();
        let source = runtime.block_on(FakeRegistry::start());
        let builder = Cluster::builder().upstream(HOST, &source.url());
        let cluster = configure(builder, &source.url()).start().unwrap();
        Self {
            cluster,
            source,
            runtime,
        }
    }

    pub(crate) fn stop_source(&mut self) {
        self.runtime.block_on(self.source.stop());
    }

    pub(crate) fn restart_source(&mut self) {
        self.runtime.block_on(self.source.restart()).unwrap();
    }

    /// Returns the base URLs of all client listeners: those of the nodes, then the proxy's.
    pub(crate) fn listeners(&self) -> Vec<String> {
        let nodes = self.cluster.nodes().iter().map(|node| node.url.clone());
        nodes.chain([self.cluster.proxy_url().to_owned()]).collect()
    }

    /// Pulls an image through the proxy and checks its digests.
    pub(crate) fn assert_pulls(&self, image: &Image) {
        let pulled = image::digests(self.cluster.proxy_url(), &name(image)).unwrap();
        assert_eq!(pulled, digests(image), "{}", name(image));
    }

    /// Pulls an image through the proxy and waits until the cluster reports it as complete.
    pub(crate) fn cache(&self, image: &Image) {
        self.assert_pulls(image);
        self.cluster.wait_complete(&name(image)).unwrap();
    }

    /// Pulls only the manifest of an image through the proxy, as clients do before they request blobs.
    pub(crate) fn pull_manifest(&self, image: &Image) {
        http::get_bytes(&manifest_url(self.cluster.proxy_url(), image)).unwrap();
    }

    /// Waits until a node has fetched `bytes` of a blob from the source, and returns its index.
    pub(crate) fn fetching_node(&self, digest: &Digest, bytes: u64) -> usize {
        let fetches = |node: &usize| {
            let fill = self.fill(digest, *node);
            fill.is_some_and(|fill| fill.source == "upstream" && fill.bytes_done >= bytes)
        };
        let all = 0..self.cluster.nodes().len();
        wait::until(FETCHING_DEADLINE, "a node that fetches", || {
            Ok(all.clone().find(fetches))
        })
        .unwrap()
    }

    /// Waits until all nodes that fetch a blob have received the bytes that the source has sent, except for
    /// `in_transit`.
    pub(crate) fn wait_arrived(&self, digest: &Digest, in_transit: u64) {
        let has_arrived = |node: usize| {
            let fill = self.fill(digest, node);
            fill.is_none_or(|fill| self.source.bytes_sent(digest) < fill.bytes_done + in_transit)
        };
        wait::until(FETCHING_DEADLINE, "the sent bytes to arrive", || {
            Ok((0..self.cluster.nodes().len()).all(has_arrived).then_some(()))
        })
        .unwrap();
    }

    /// Returns the progress of a node with a blob, if it is fetching it.
    pub(crate) fn fill(&self, digest: &Digest, node: usize) -> Option<FillProgress> {
        let status = self.cluster.node_status(node).ok()?;
        status.fills.into_iter().find(|fill| fill.digest == digest.as_str())
    }

    /// Waits for a manifest that is not marked as stale, and returns its digest. It is stale if the source did not
    /// respond in time.
    pub(crate) fn fresh_answer(&self, image: &Image) -> Digest {
        wait::until(RECOVERY_MAX, "a manifest that is not stale", || {
            let answer = http::get(&manifest_url(self.cluster.proxy_url(), image))?;
            let is_marked = answer.header("Warning").is_some();
            Ok((!is_marked).then_some(Digest::sha256(&answer.bytes()?)))
        })
        .unwrap()
    }
}

/// Returns the full name of the image.
pub(crate) fn name(image: &Image) -> String {
    format!("{HOST}/{}:{}", image.repository(), image.tag())
}

/// Returns the digests of an image.
pub(crate) fn digests(image: &Image) -> ImageDigests {
    let all = image.manifests().keys().chain(image.blobs().keys());
    ImageDigests {
        top: image.root().to_string(),
        all: all.map(Digest::to_string).collect(),
    }
}

/// Returns the URL of an image's manifest, by its tag.
pub(crate) fn manifest_url(base: &str, image: &Image) -> String {
    format!("{base}/v2/{HOST}/{}/manifests/{}", image.repository(), image.tag())
}

/// Returns the URL of a blob of an image.
pub(crate) fn blob_url(base: &str, image: &Image, digest: &Digest) -> String {
    format!("{base}/v2/{HOST}/{}/blobs/{digest}", image.repository())
}
