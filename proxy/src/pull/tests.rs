//! Tests of pulls with scripted backends, on tokio's paused time.

mod bodies;
mod hedging;
mod manifests;
mod node_queries;
mod redirects;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use distribution::Source;
use oci::{ByteRange, Digest, RangeHeader, Repository};

use super::*;
use crate::backend_client::scripted::{Behaviour, Break, Script, ScriptedBackends};
use crate::cache_nodes::tests::nodes;

const NODES: Ordinal = 3;

fn pull_over(backends: ScriptedBackends) -> Arc<Pull<ScriptedBackends>> {
    let metrics = Metrics::new();
    Arc::new(Pull {
        backends,
        cache_nodes: Arc::new(nodes(0..NODES)),
        breakers: Breakers::new(&[0, 1, 2], metrics.clone()).into(),
        tag_versions: TagVersions::default(),
        delegated_tokens: Arc::new(DelegatedTokens::new().0),
        recalls: crate::recalls::Recalls::read(Default::default(), None),
        missed_manifests: MissedManifests::default(),
        peers: None,
        metrics,
        download_turns: DownloadTurns::default(),
        next_host_limit: Duration::from_secs(3),
        source_timeouts: upstream::Timeouts::default(),
    })
}

fn pull() -> Arc<Pull<ScriptedBackends>> {
    pull_over(ScriptedBackends::default())
}

fn repository() -> Repository {
    Repository::new("quay.io".parse().unwrap(), "a/b".parse().unwrap())
}

fn content(length: usize) -> Bytes {
    (0..length).map(|n| (n * 31 % 251) as u8).collect()
}

impl Pull<ScriptedBackends> {
    /// Returns the cache nodes in the order in which a blob's request queries them.
    fn nodes_for(&self, body: &Bytes) -> Vec<Backend> {
        let order = self.cache_nodes.ranked(&placement::digest_key(&Digest::sha256(body)));
        order.into_iter().map(Backend::Node).collect()
    }

    fn serve(&self, backend: Backend, script: Script) {
        self.backends.set(backend, Behaviour::Serves(script));
    }
}

/// Reads a blob like a client. Returns the bytes, and whether the end was clean.
async fn fetch(
    pull: &Arc<Pull<ScriptedBackends>>,
    body: &Bytes,
    range: Option<&str>,
    fallback: ClientFallback,
) -> Result<(Bytes, Result<(), Refusal>), Refusal> {
    let request = BlobRequest {
        client: fallback.into(),
        repository: repository(),
        digest: Digest::sha256(body),
        is_resumed: false,
        offer: Offer::default(),
    };
    let range = range.map(|range| RangeHeader::parse(range).unwrap());
    let (stat, mut found) = pull.blob(request, range).await?;
    let chosen = range
        .zip(stat.size)
        .and_then(|(range, size)| match range.resolve(size) {
            ResolvedRange::Partial(range) => Some(range),
            ResolvedRange::Full | ResolvedRange::Unsatisfiable => None::<ByteRange>,
        });
    found.select(chosen);
    let mut got = Vec::new();
    loop {
        match found.next().await {
            Ok(Some(bytes)) => got.extend_from_slice(&bytes),
            Ok(None) => return Ok((got.into(), Ok(()))),
            Err(refusal) => return Ok((got.into(), Err(refusal))),
        }
    }
}

async fn fetch_whole(pull: &Arc<Pull<ScriptedBackends>>, body: &Bytes) -> (Bytes, Result<(), Refusal>) {
    fetch(pull, body, None, ClientFallback::None).await.unwrap()
}

fn from(start: u64) -> Part {
    Part { start, end: None }
}
