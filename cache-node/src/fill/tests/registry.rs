//! A simulated source registry with a latency, limited rates and faulty ranges.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;
use futures::stream;
use oci::SourceHost;
use tokio::time::{Instant, sleep, sleep_until};
use upstream::{DownloadLimits, Gate};

use super::*;

const PIECE_BYTES: u64 = 32 << 10;
/// What a connection sends although nobody reads it.
const SOCKET_BYTES: u64 = 128 << 10;

static HOST: LazyLock<SourceHost> = LazyLock::new(|| "registry.test".parse().unwrap());

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Refusal,
    /// Also of all later ranges.
    NoMoreRanges,
    /// Also of all later requests of any kind.
    NoMoreRequests,
    Silence,
    Drip,
    TooShort,
    TooLong,
    OtherLength,
    /// Also in all later ranges.
    WrongByte,
}

#[derive(Clone)]
pub(super) struct Registry {
    pub(super) content: Bytes,
    pub(super) digest: Digest,
    pub(super) latency: Duration,
    /// In bytes per second.
    pub(super) connection_rate: u64,
    pub(super) link_rate: u64,
    /// Hits the request with this number. The first request has the number 0.
    pub(super) fault: Option<(usize, Fault)>,
    pub(super) limits: DownloadLimits,
    pub(super) usage: Arc<Mutex<Usage>>,
}

#[derive(Default)]
pub(super) struct Usage {
    pub(super) n_requests: usize,
    pub(super) n_connections_max: usize,
    pub(super) sent_bytes: u64,
    pub(super) gate: Gate,
    connections: Arc<()>,
    link_free_at: Option<Instant>,
}

impl Usage {
    pub(super) fn n_connections(&self) -> usize {
        Arc::strong_count(&self.connections) - 1
    }
}

impl Registry {
    /// Returns a far registry that limits each connection, with a blob of this size.
    pub(super) fn with_blob(length: usize) -> Self {
        let content = Bytes::from(content(100_003).repeat(length.div_ceil(100_003))).slice(..length);
        Self {
            digest: Digest::sha256(&content),
            content,
            latency: Duration::from_millis(70),
            connection_rate: 2_000_000,
            link_rate: u64::MAX,
            fault: None,
            limits: DownloadLimits::default(),
            usage: Arc::default(),
        }
    }

    /// Returns the same registry before its first request.
    pub(super) fn unused(&self) -> Self {
        let usage = Arc::default();
        Self { usage, ..self.clone() }
    }

    pub(super) fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap()
    }

    pub(super) fn n_downloads(&self) -> f64 {
        self.usage().sent_bytes as f64 / self.content.len() as f64
    }

    /// Returns how long one connection takes for `n_bytes`.
    pub(super) fn direct_time(&self, n_bytes: usize) -> Duration {
        self.latency + Duration::from_secs_f64(n_bytes as f64 / self.connection_rate.min(self.link_rate) as f64)
    }

    pub(super) fn attach(&self, kit: &Kit) -> FillReader {
        let plan = FillPlan {
            repository: "registry.test/app".parse().unwrap(),
            size_bytes: Some(self.content.len() as u64),
            sources: Box::new(Some(self.clone())),
            sharing: Sharing::Shared,
            may_store: true,
        };
        kit.fills.attach(&self.digest, plan).unwrap()
    }

    pub(super) async fn client(&self, kit: &Kit) -> FillReader {
        let mut reader = self.attach(kit);
        reader.mark_as_client();
        reader.first_byte().await.unwrap();
        reader
    }

    fn connect(&self, is_range: bool) -> (Arc<()>, Option<Fault>) {
        let mut usage = self.usage();
        let number = usage.n_requests;
        usage.n_requests += 1;
        usage.n_connections_max = usage.n_connections_max.max(Arc::strong_count(&usage.connections));
        let hits = |(at, fault): &(usize, Fault)| match fault {
            Fault::NoMoreRequests => number >= *at,
            Fault::NoMoreRanges | Fault::WrongByte => is_range && number >= *at,
            _ => is_range && number == *at,
        };
        (
            Arc::clone(&usage.connections),
            self.fault.filter(hits).map(|(_, fault)| fault),
        )
    }

    async fn respond(&self, mut range: Range<u64>, is_range: bool) -> Result<SourceStream, PullError> {
        let (connection, fault) = self.connect(is_range);
        sleep(self.latency).await;
        let (mut total, mut rate) = (self.content.len() as u64, self.connection_rate);
        match fault {
            Some(Fault::Refusal | Fault::NoMoreRanges | Fault::NoMoreRequests) => {
                return Err(PullError::unavailable("429"));
            }
            Some(Fault::Silence) => rate = 1,
            Some(Fault::Drip) => rate /= 200,
            Some(Fault::TooShort) => range.end -= 1,
            Some(Fault::TooLong) => range.end = total,
            Some(Fault::OtherLength) => total += 1,
            Some(Fault::WrongByte) => range = range.start - 1..range.end - 1,
            None => {}
        }
        let time = |n_bytes: u64, rate: u64| Duration::from_secs_f64(n_bytes as f64 / rate as f64);
        let (registry, mut due) = (self.clone(), Instant::now());
        let pieces = stream::iter(range.clone().step_by(PIECE_BYTES as usize)).then(move |start| {
            let (_open, now) = (&connection, Instant::now());
            let (n_bytes, mut usage) = (PIECE_BYTES.min(range.end - start), registry.usage());
            let link_free_at = usage.link_free_at.unwrap_or(now).max(now - Duration::from_millis(2));
            let link_free_at = *usage
                .link_free_at
                .insert(link_free_at + time(n_bytes, registry.link_rate));
            due = due.max(now - time(SOCKET_BYTES, registry.connection_rate)) + time(n_bytes, rate);
            usage.sent_bytes += n_bytes;
            let piece = registry.content.slice(start as usize..(start + n_bytes) as usize);
            async move {
                sleep_until(due.max(link_free_at)).await;
                Ok(piece)
            }
        });
        Ok(SourceStream {
            total: Some(total),
            stream: pieces.boxed(),
            read_limit: None,
        })
    }
}

impl SourcePlan for Option<Registry> {
    fn next(&mut self, _: Option<&SourceFailure>) -> Option<Box<dyn Source>> {
        Some(Box::new(self.take()?))
    }
}

#[async_trait]
impl Source for Registry {
    fn name(&self) -> SourceName {
        SourceName::Registry
    }

    async fn open(&self, offset: u64) -> Result<SourceStream, PullError> {
        self.respond(offset..self.content.len() as u64, false).await
    }

    fn may_wait_for_registry(&self) -> bool {
        true
    }

    fn ranges(&self) -> Option<Arc<dyn RangeSource>> {
        Some(Arc::new(self.clone()))
    }

    fn host(&self) -> Option<&SourceHost> {
        Some(&HOST)
    }

    fn gate(&self) -> Gate {
        self.usage().gate.clone()
    }

    fn download_limits(&self) -> DownloadLimits {
        self.limits
    }
}

#[async_trait]
impl RangeSource for Registry {
    async fn open_range(&self, range: Range<u64>) -> Result<SourceStream, PullError> {
        self.respond(range, true).await
    }
}
