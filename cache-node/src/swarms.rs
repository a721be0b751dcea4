//! Tracks peer exchange: which proxy reads a blob from which other proxy, and the hashes with which they verify it.
//!
//! A swarm is soft state in this node's memory; another node rebuilds it from the members' reports. Callers check that a
//! proxy may read the blob before it becomes a member. The rule itself is [`Tracker`].

mod hashes;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use lru::LruCache;
use oci::{Digest, Repository};
use proto::swarm::{Assignment, BLOB_BYTES, Exchanged, Join, REPORT_INTERVAL, Report, Supplier, Ticket};
use swarm::Tracker;
use tokio::time::{Instant, sleep};

use crate::pull::blobs::Blobs;
use hashes::Hashes;

/// Maximum number of swarms: the large layers of some dozen images that roll out within a minute. Further blobs are
/// served without peers.
const SWARMS_MAX: usize = 256;
/// Maximum number of members of a swarm: twice the nodes of the largest Kubernetes cluster.
const MEMBERS_MAX: usize = 10_000;
/// Maximum length of a zone, as of any label's value.
const ZONE_BYTES_MAX: usize = 63;
/// Number of blobs for which `kuik explain` can say where their bytes came from.
const EXCHANGED_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
/// Members that lack hashes ask again after this pause for each member, which makes 5 000 reports a second, but not
/// sooner than after the minimum.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(200);
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Interval between checks whether a swarm has ended.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A blob of a repository.
pub(crate) type BlobName = (Repository, Digest);

/// The swarms that this node tracks.
pub(crate) struct Swarms {
    /// By blob and zone.
    all: Mutex<HashMap<(BlobName, String), Arc<Swarm>>>,
    exchanged: Mutex<LruCache<BlobName, Exchanged>>,
    blobs: Arc<Blobs>,
    /// Whether members may have loopback addresses, because the whole cluster runs on one machine.
    allows_loopback: bool,
    tasks: TaskSet,
}

struct Swarm {
    size_bytes: u64,
    began: Instant,
    members: Mutex<Members>,
    hashes: Hashes,
}

struct Members {
    tracker: Tracker,
    /// The bytes that each member had at its last report.
    counted: HashMap<Ticket, Exchanged>,
}

impl Swarms {
    pub(crate) fn new(blobs: Arc<Blobs>, allows_loopback: bool, tasks: TaskSet) -> Self {
        Self {
            all: Mutex::default(),
            exchanged: Mutex::new(LruCache::new(EXCHANGED_MAX)),
            blobs,
            allows_loopback,
            tasks,
        }
    }

    /// Adds a proxy whose request for the blob is about to be answered. Returns whether it is referred to peers.
    pub(crate) fn join(self: &Arc<Self>, blob: &BlobName, size_bytes: u64, join: &Join) -> bool {
        // The blob can be read again, so its swarm starts over.
        let known = self.get(blob, join).filter(|swarm| !swarm.hashes.have_failed());
        let Some(swarm) = known.or_else(|| self.create(blob, size_bytes, join)) else {
            return false;
        };
        let mut members = lock(&swarm.members);
        if members.tracker.n_members() >= MEMBERS_MAX {
            return false;
        }
        members.counted.insert(join.ticket, Exchanged::default());
        members.tracker.join(&self.checked(join), swarm.began.elapsed()) != Supplier::CacheNode
    }

    /// Whether the proxy is a member, which has shown that it may read the blob.
    pub(crate) fn is_member(&self, blob: &BlobName, join: &Join) -> bool {
        let swarm = self.get(blob, join);
        swarm.is_some_and(|swarm| lock(&swarm.members).tracker.contains(join.ticket))
    }

    /// Makes sure that the blob has a swarm, for a member of another node's swarm.
    pub(crate) fn take_over(self: &Arc<Self>, blob: &BlobName, size_bytes: u64, join: &Join) {
        if self.get(blob, join).is_none() {
            self.create(blob, size_bytes, join);
        }
    }

    /// Takes a report. Returns the assignment, and the bytes that peers have sent the member since its last report.
    /// `None` if the blob has no swarm, or the swarm is full.
    pub(crate) fn report(&self, blob: &BlobName, report: &Report) -> Option<(Assignment, u64)> {
        let (swarm, join) = (self.get(blob, &report.member)?, self.checked(&report.member));
        let mut members = lock(&swarm.members);
        if !members.tracker.contains(join.ticket) && members.tracker.n_members() >= MEMBERS_MAX {
            return None;
        }
        let mut progress = report.progress;
        progress.refuses_parents |= swarm.hashes.have_failed();
        let supplier = members.tracker.report(&join, &progress, swarm.began.elapsed());
        let n_members = u32::try_from(members.tracker.n_members()).unwrap_or(u32::MAX);
        let new = members.count(report, swarm.size_bytes);
        drop(members);
        let mut exchanged = lock(&self.exchanged);
        let total = exchanged.get_or_insert_mut(blob.clone(), Exchanged::default);
        *total = [*total, new].into_iter().sum();
        drop(exchanged);
        // A swarm without children costs no hashing.
        let hashes_from = report.hashes_from.filter(|_| supplier != Some(Supplier::CacheNode));
        let (hashes, verified) = hashes_from.map_or_else(Default::default, |first| swarm.hashes.get(first));
        let pause = (PAUSE_PER_MEMBER * n_members).clamp(PAUSE_MIN, REPORT_INTERVAL);
        let assignment = Assignment {
            supplier,
            hashes,
            verified,
            filling: hashes_from.is_some_and(|first| swarm.hashes.is_filling_at(first)),
            ask_again_ms: pause.as_millis() as u64,
        };
        Some((assignment, new.peer_bytes))
    }

    /// Returns where the members of a blob's swarms got it from.
    pub(crate) fn exchanged(&self, blob: &BlobName) -> Exchanged {
        lock(&self.exchanged).peek(blob).copied().unwrap_or_default()
    }

    fn get(&self, blob: &BlobName, join: &Join) -> Option<Arc<Swarm>> {
        lock(&self.all).get(&(blob.clone(), join.zone.clone())).cloned()
    }

    fn create(self: &Arc<Self>, blob: &BlobName, size_bytes: u64, join: &Join) -> Option<Arc<Swarm>> {
        let (key, mut all) = ((blob.clone(), join.zone.clone()), lock(&self.all));
        if let Some(swarm) = all.get(&key).filter(|swarm| !swarm.hashes.have_failed()) {
            return Some(Arc::clone(swarm));
        }
        if all.len() >= SWARMS_MAX || !BLOB_BYTES.contains(&size_bytes) || join.zone.len() > ZONE_BYTES_MAX {
            return None;
        }
        let swarm = Arc::new(Swarm {
            size_bytes,
            began: Instant::now(),
            members: Mutex::new(Members {
                tracker: Tracker::new(size_bytes, join.fan_out),
                counted: HashMap::new(),
            }),
            hashes: Hashes::default(),
        });
        all.insert(key.clone(), Arc::clone(&swarm));
        let (running, stop) = (Arc::clone(self).run(key, Arc::clone(&swarm)), self.tasks.stop_token());
        self.tasks.spawn_request(async move {
            stop.run_until_cancelled(running).await;
        });
        Some(swarm)
    }

    /// Computes the hashes of a swarm once they are needed, and removes the swarm after its last member.
    async fn run(self: Arc<Self>, key: (BlobName, String), swarm: Arc<Swarm>) {
        let hashing = async {
            swarm.hashes.compute(&self.blobs, &key.0, swarm.size_bytes).await;
            std::future::pending().await
        };
        tokio::select! {
            () = hashing => {}
            () = swarm.ended() => {}
        }
        let mut all = lock(&self.all);
        if all.get(&key).is_some_and(|current| Arc::ptr_eq(current, &swarm)) {
            all.remove(&key);
        }
    }

    /// Removes an address at which other proxies would reach themselves or a metadata service.
    fn checked(&self, join: &Join) -> Join {
        let is_usable = |address: &SocketAddr| match address.ip().to_canonical() {
            ip if ip.is_loopback() => self.allows_loopback,
            IpAddr::V4(ip) => !ip.is_link_local() && !ip.is_unspecified(),
            IpAddr::V6(ip) => !ip.is_unicast_link_local() && !ip.is_unspecified(),
        };
        Join {
            address: join.address.filter(is_usable),
            ..join.clone()
        }
    }
}

impl Swarm {
    async fn ended(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let Members { tracker, counted } = &mut *lock(&self.members);
            tracker.expire(self.began.elapsed());
            counted.retain(|ticket, _| tracker.contains(*ticket));
            if tracker.n_members() == 0 {
                return;
            }
        }
    }
}

impl Members {
    /// Returns the bytes that a member has received since its last report. Another node has counted the earlier bytes
    /// of a member that is new here.
    fn count(&mut self, report: &Report, size_bytes: u64) -> Exchanged {
        let offset = report.progress.offset.min(size_bytes);
        let peer_bytes = report.peer_bytes.min(offset);
        let reported = Exchanged {
            cache_node_bytes: offset - peer_bytes,
            peer_bytes,
        };
        let counted = self.counted.entry(report.member.ticket).or_insert(reported);
        // The offset includes the unverified part of a parent's chunk, which is no byte of a cache node.
        let is_exact = report.progress.parent.is_none() || offset == size_bytes && report.progress.event.is_some();
        let new = Exchanged {
            cache_node_bytes: if is_exact {
                reported.cache_node_bytes.saturating_sub(counted.cache_node_bytes)
            } else {
                0
            },
            peer_bytes: peer_bytes.saturating_sub(counted.peer_bytes),
        };
        *counted = [*counted, new].into_iter().sum();
        new
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
