//! The blobs that this proxy offers to other proxies, and the registry that serves them on the peer port. A request to
//! that registry has the ticket of an offer in place of the repository name.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use daemon::backoff::Backoff;
use daemon::task::TaskSet;
use distribution::{
    BlobAnswer, BlobQuery, BlobReader, BlobStream, ManifestAnswer, ManifestQuery, Notes, Registry, RegistryError,
};
use futures::{StreamExt, stream};
use metrics::{Counter, counter};
use oci::{ByteRange, Digest};
use proto::swarm::{PEER_TIMEOUT, Ticket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::content_store;
use super::download::FILL_TIMEOUT;

/// Maximum number of offers. Each keeps a file open, and with it the disk space of a layer that containerd has deleted.
const OFFERS_MAX: usize = 64;
/// Number of blobs that a proxy can send to all their children at once. containerd downloads three layers of an image
/// at a time.
const BLOBS_SENT_MAX: usize = 4;
/// How long the file of a blob is looked for. containerd creates it before it reads the first byte.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Pauses between checks of a file that has not appeared or grown yet. Each proxy in a chain of peers delays a chunk by
/// up to the longest pause.
const POLL: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(16));
/// Maximum length of one read.
const READ_BYTES: u64 = 256 << 10;
/// Interval between checks whether the content store is readable.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Offers {
    root: Option<Arc<Path>>,
    is_readable: AtomicBool,
    all: Mutex<HashMap<Ticket, (Digest, watch::Receiver<Content>)>>,
    responses: Arc<Semaphore>,
    sent_bytes: Counter,
}

#[derive(Clone)]
enum Content {
    /// The file is being looked for.
    Awaited,
    Open(Arc<File>, u64),
    Missing,
}

/// One offered blob. Dropping it ends its responses.
pub(super) struct Offer {
    offers: Arc<Offers>,
    ticket: Ticket,
    digest: Digest,
    content: watch::Sender<Content>,
}

impl Offers {
    /// Starts to watch the content store in `root`.
    pub(super) fn start(root: Option<PathBuf>, fan_out: u8, tasks: &TaskSet) -> Arc<Self> {
        let offers = Arc::new(Self {
            root: root.map(Arc::from),
            is_readable: AtomicBool::new(false),
            all: Mutex::default(),
            responses: Arc::new(Semaphore::new(BLOBS_SENT_MAX * usize::from(fan_out))),
            sent_bytes: counter!("kube_image_keeper_proxy_peer_served_bytes_total"),
        });
        let (checking, stop) = (Arc::clone(&offers).check_content_store(), tasks.stop_token());
        tasks.spawn("content store", async move {
            stop.run_until_cancelled(checking).await;
        });
        offers
    }

    pub(super) fn has_content_store(&self) -> bool {
        self.is_readable.load(Ordering::Relaxed)
    }

    /// Offers a blob that the runtime is about to download; `None` if there are too many offers.
    pub(super) fn offer(self: &Arc<Self>, ticket: Ticket, digest: &Digest) -> Option<Offer> {
        let mut all = self.lock();
        (all.len() < OFFERS_MAX).then(|| {
            let (content, receiver) = watch::channel(Content::Awaited);
            all.insert(ticket, (digest.clone(), receiver));
            let (offers, digest) = (Arc::clone(self), digest.clone());
            Offer {
                offers,
                ticket,
                digest,
                content,
            }
        })
    }

    async fn check_content_store(self: Arc<Self>) {
        let mut before = None;
        while let Some(root) = self.root.clone() {
            let is_readable = spawn_blocking(move || content_store::is_readable(&root))
                .await
                .unwrap_or(false);
            self.is_readable.store(is_readable, Ordering::Relaxed);
            if before.replace(is_readable) != Some(false) && !is_readable {
                tracing::warn!("no readable content store, only receiving from peers: check peers.contentStore");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Ticket, (Digest, watch::Receiver<Content>)>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Offer {
    /// Looks for the blob's file.
    pub(super) async fn open(&self, size_bytes: u64) {
        let file = timeout(OPEN_TIMEOUT, self.find()).await.ok().flatten();
        self.content
            .send_replace(file.map_or(Content::Missing, |file| Content::Open(Arc::new(file), size_bytes)));
    }

    /// Whether the file was found, or may still be.
    pub(super) fn stands(&self) -> bool {
        !matches!(*self.content.borrow(), Content::Missing)
    }

    async fn find(&self) -> Option<File> {
        let mut pause = Duration::ZERO;
        loop {
            let (root, digest) = (self.offers.root.clone()?, self.digest.clone());
            if let Some(file) = spawn_blocking(move || content_store::open(&root, &digest)).await.ok()? {
                return Some(file);
            }
            pause = POLL.next(pause);
            sleep(pause).await;
        }
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.offers.lock().remove(&self.ticket);
        self.content.send_replace(Content::Missing);
    }
}

impl Registry for Offers {
    async fn manifest(&self, _query: ManifestQuery) -> Result<ManifestAnswer, RegistryError> {
        Err(RegistryError::ManifestUnknown)
    }

    async fn blob(&self, query: BlobQuery) -> Result<BlobAnswer, RegistryError> {
        let offer = query
            .name
            .as_str()
            .parse()
            .ok()
            .and_then(|ticket| self.lock().get(&ticket).cloned());
        let (digest, mut content) = offer
            .filter(|(digest, _)| *digest == query.digest)
            .ok_or(RegistryError::BlobUnknown)?;
        let permit = Arc::clone(&self.responses).try_acquire_owned();
        let permit = permit.map_err(|_| RegistryError::unavailable("this proxy serves too many peers"))?;
        let is_settled = |content: &Content| !matches!(content, Content::Awaited);
        let settled = timeout(PEER_TIMEOUT, async {
            content.wait_for(is_settled).await.map(|content| content.clone())
        });
        let Ok(Ok(Content::Open(file, size_bytes))) = settled.await else {
            return Err(RegistryError::BlobUnknown);
        };
        let reader = GrowingFile {
            file,
            remaining: 0..size_bytes,
            content,
            sent_bytes: self.sent_bytes.clone(),
            _permit: permit,
        };
        Ok(BlobAnswer {
            digest,
            size: Some(size_bytes),
            notes: Notes::default(),
            reader: Box::new(reader),
        })
    }
}

/// Sends a file while the runtime writes it.
struct GrowingFile {
    file: Arc<File>,
    remaining: Range<u64>,
    content: watch::Receiver<Content>,
    sent_bytes: Counter,
    _permit: OwnedSemaphorePermit,
}

impl BlobReader for GrowingFile {
    fn read(mut self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        if let Some(range) = range {
            self.remaining = range.start()..range.end_exclusive();
        }
        stream::try_unfold(self, Self::next).boxed()
    }
}

impl GrowingFile {
    /// Returns the next bytes, and waits for the runtime to write them. Fails if the pull was cancelled, or if the file
    /// has not grown for so long that the child has given up.
    async fn next(mut self: Box<Self>) -> io::Result<Option<(Bytes, Box<Self>)>> {
        let (deadline, mut pause) = (Instant::now() + FILL_TIMEOUT + PEER_TIMEOUT, Duration::ZERO);
        while !self.remaining.is_empty() {
            let (file, remaining) = (Arc::clone(&self.file), self.remaining.clone());
            let bytes = spawn_blocking(move || read_written(&file, remaining)).await??;
            if !bytes.is_empty() {
                self.remaining.start += bytes.len() as u64;
                self.sent_bytes.increment(bytes.len() as u64);
                return Ok(Some((bytes, self)));
            }
            if Instant::now() >= deadline || matches!(*self.content.borrow(), Content::Missing) {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            pause = POLL.next(pause);
            sleep(pause).await;
        }
        Ok(None)
    }
}

/// Reads the start of a range, as far as the file has it (blocking).
fn read_written(file: &File, range: Range<u64>) -> io::Result<Bytes> {
    let n_bytes = file
        .metadata()?
        .len()
        .min(range.end)
        .saturating_sub(range.start)
        .min(READ_BYTES);
    let mut bytes = vec![0; n_bytes as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes.into())
}
