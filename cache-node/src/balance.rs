//! Spreads the readers of blobs over the cache nodes (ADR 44), and measures what this node sends.
//!
//! All proxies of a zone ask the same node first for a blob. That node serves a reader, or redirects it to a node that is
//! less busy, which fetches the blob like any other if it lacks it. [`loads`] makes the choice.

mod loads;
mod meter;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use distribution::{BlobAnswer, BlobQuery, BlobReader, BlobStream, RegistryError};
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt};
use oci::{ByteRange, Digest, Repository};
use proto::report::Load;
use proto::v1::GetLoadReply;
use tokio::time::timeout;
use upstream::liveness::QUIET_AFTER;

use crate::peers::{Ordinal, Peers};
use crate::pull::blobs::Blobs;
use crate::request::RequestScope;
use crate::worker::{Next, Worker, WorkerError, Workers};
use loads::{Loads, Read, Report};
use meter::Meter;

/// A shorter response is sent in less time than a redirect takes, and does not count as a reader.
const BODY_BYTES_MIN: u64 = 1 << 20;

/// Knows the readers of this node, and how many the other nodes have.
pub(crate) struct Balancer {
    peers: Peers,
    blobs: Arc<Blobs>,
    loads: Mutex<Loads>,
    meter: Meter,
}

impl Balancer {
    pub(crate) fn start(peers: Peers, blobs: Arc<Blobs>, workers: &Workers) -> Arc<Self> {
        let balancer = Arc::new(Self {
            peers,
            blobs,
            loads: Mutex::default(),
            meter: Meter::new(),
        });
        workers.start(LoadUpdates(Arc::clone(&balancer)));
        balancer
    }

    /// Returns `answer` with a body that counts towards this node's load.
    ///
    /// # Errors
    /// [`RegistryError::Redirected`] if another node is to send the blob.
    pub(crate) fn admit(
        self: &Arc<Self>,
        repository: &Repository,
        query: &BlobQuery,
        answer: BlobAnswer,
        request: RequestScope,
    ) -> Result<BlobAnswer, RegistryError> {
        let is_to_node = request.is_from_cache_node();
        let mut reader = None;
        if let Some(size_bytes) = answer.size
            && request.has_client()
            && query.body_bytes(size_bytes) >= BODY_BYTES_MIN
        {
            let read = (!is_to_node).then(|| self.read(repository, query, size_bytes));
            reader = Some(self.add_reader(read)?);
        }
        let balancer = Arc::clone(self);
        let body = CountedBody {
            bytes: answer.reader,
            balancer,
            is_to_node,
            reader,
        };
        Ok(BlobAnswer {
            reader: Box::new(body),
            ..answer
        })
    }

    /// Returns this node's load, for the other nodes.
    pub(crate) fn report(&self) -> GetLoadReply {
        // A queued fill has a reader that gets no bytes yet.
        let n_queued = self.blobs.n_queued_fills() as u32;
        GetLoadReply {
            readers: self.loads().n_readers() + n_queued,
            spare_bytes: self.blobs.spare_space.bytes(),
        }
    }

    /// Returns this node's load, for operators.
    pub(crate) fn status(&self) -> Load {
        let readers = self.loads().n_readers();
        Load {
            readers,
            sent_bytes: self.meter.total_bytes(),
            sent_bytes_per_second: self.meter.bytes_per_second(),
            queued_fills: self.blobs.n_queued_fills() as u64,
        }
    }

    fn read(&self, repository: &Repository, query: &BlobQuery, size_bytes: u64) -> Read {
        let view = self.peers.view();
        let is_replicated = self.blobs.is_replicated(&query.digest);
        // A swarm has one tracker.
        let has_swarm = query.context.swarm.is_some() && proto::swarm::BLOB_BYTES.contains(&size_bytes);
        // Even a replica node may still have to copy the blob, and would reach a range too late.
        let is_range = query.body_bytes(size_bytes) < size_bytes;
        let may_redirect =
            !has_swarm && !is_range && (is_replicated || self.blobs.can_supply(repository, &query.digest));
        let is_usable =
            |node: Ordinal| query.context.alternatives.contains(&node) && view.is_up(node) && !view.is_leaving(node);
        let mut alternatives = view.ranking(query.digest.as_str());
        alternatives.retain(|node| may_redirect && is_usable(*node));
        Read {
            digest: query.digest.clone(),
            size_bytes,
            alternatives,
            replica_nodes: view.current_replicas(&query.digest),
            is_replicated,
        }
    }

    /// Adds a client with its `read`, or a cache node.
    fn add_reader(self: &Arc<Self>, read: Option<Read>) -> Result<Reader, RegistryError> {
        let mut loads = self.loads();
        if let Some(node) = read.as_ref().and_then(|read| loads.assign(read)) {
            return Err(RegistryError::Redirected { node });
        }
        let blob = read.map(|read| read.digest);
        loads.begin(blob.as_ref());
        let balancer = Arc::clone(self);
        Ok(Reader { balancer, blob })
    }

    fn loads(&self) -> MutexGuard<'_, Loads> {
        self.loads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts as a reader of this node until it is dropped.
struct Reader {
    balancer: Arc<Balancer>,
    blob: Option<Digest>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.balancer.loads().end(self.blob.as_ref());
    }
}

struct CountedBody {
    bytes: Box<dyn BlobReader>,
    balancer: Arc<Balancer>,
    is_to_node: bool,
    reader: Option<Reader>,
}

impl BlobReader for CountedBody {
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        let Self {
            bytes,
            balancer,
            is_to_node,
            reader,
        } = *self;
        let counted = bytes.read(range).inspect_ok(move |bytes| {
            // The stream owns the reader until it is dropped.
            let _reader = &reader;
            balancer.meter.add(bytes.len() as u64, is_to_node);
        });
        counted.boxed()
    }
}

/// Asks the other nodes for their load. A node that is too slow to answer, or runs an earlier version, gets no readers.
struct LoadUpdates(Arc<Balancer>);

impl Worker for LoadUpdates {
    const NAME: &'static str = "load balancing";
    const INTERVAL: Duration = QUIET_AFTER;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let peers = &self.0.peers;
        let view = peers.view();
        let nodes = view.others().map(|peer| peer.ordinal);
        let nodes: Vec<Ordinal> = nodes.filter(|node| view.is_up(*node)).collect();
        let ask = |node| async move {
            let reply = timeout(Self::INTERVAL, peers.get_load(node)).await.ok()?.ok()?;
            let report = Report {
                n_readers: reply.readers,
                spare_bytes: reply.spare_bytes,
            };
            Some((node, report))
        };
        let reports = join_all(nodes.into_iter().map(ask)).await;
        self.0.loads().update(reports.into_iter().flatten());
        self.0.meter.sample();
        Ok(Next::Interval)
    }
}
