//! Fetches ranges of a blob in parallel, ahead of the main response, which has everything up to the blob's end (ADR
//! 47).
//!
//! Each range is written to its place in the blob's file, so it needs little memory, and any reader can read it there.
//! The ranges that clients wait for start first. Further ranges are read ahead as long as more connections raise the
//! rate. No failure of a range fails the fill: another range or the main response delivers the missing bytes.
//!
//! A registry may start to refuse all new requests at any moment. A direct pull would survive that, because it needs
//! only the response that it already has. So some ranges request everything up to the blob's end, and their responses
//! stay open as *standbys*. One standby is always close enough to the next missing byte to reach it before any reader
//! times out.

mod coverage;
mod forwarder;
mod parallelism;
mod permits;
mod transfer;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use daemon::backoff::Backoff;
use tokio::time::{Instant, sleep};

use self::coverage::{Coverage, Incoming, RANGE_BYTES_MAX};
use self::parallelism::{Parallelism, Sample};
use self::transfer::{Outcome, Standby, Transfer};
use super::flight::Flight;
use super::response::{Progress, SourceResponse};
use super::{FillLimits, RangeSource, Source, SourceName};

pub(super) use self::forwarder::Forwarder;
pub(super) use self::permits::Permits;
pub(super) use self::transfer::init_metrics;

/// If fewer bytes are missing, further connections are not worth their requests.
const LARGE_BYTES_MIN: u64 = 16 << 20;
/// A rate is measured over at least this many bytes.
const MEASURED_BYTES_MIN: u64 = 1 << 20;
/// For the object store, the minimum length of a range and the minimum number of bytes over which a rate is measured.
/// It is higher than for a registry, because an object's bytes arrive in whole verified chunks of 1 MiB.
const OBJECT_BYTES_MIN: u64 = 4 << 20;
/// Minimum length of a read-ahead range, just enough for one measurement of the rate. It is small because no other
/// cache node has these bytes, so they are lost if this node fails.
const READ_AHEAD_BYTES_MIN: u64 = 768 << 10;
/// Read-ahead divides a blob from a registry into this many ranges, unless they would exceed [`RANGE_BYTES_MAX`].
const REGISTRY_RANGES: u64 = 12;
/// How often the ranges are checked while any run or are wanted.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Upper limit for the estimate of a source's latency. If the first response took longer, the cause was not the network
/// distance, and further requests need not take as long.
const LATENCY_MAX: Duration = Duration::from_secs(1);
/// The shortest time without progress after which a range is requested again. It doubles with each failure.
const STALL_MIN: Duration = Duration::from_secs(1);
/// A range also counts as stalled if it is this many times slower than its share of a full link.
const STALL_SLOWDOWN: f64 = 8.0;
/// This many broken ranges count as a refusal. Each complete range lowers the count by one.
const FAILURES_MAX: u32 = 3;
/// After a refusal, the source gets no range at all for this long.
const REFUSAL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Where the next byte of a fill comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextFrom {
    /// A range has written it.
    Disk,
    /// A range is about to write it.
    Range,
    /// The main response.
    Response,
    /// A new request, because the main response is so far behind that a new one is faster.
    NewResponse,
}

/// The ranges of one download. They end when this is dropped.
pub(super) struct Ranges<'a> {
    source: &'a dyn Source,
    range_source: Option<Arc<dyn RangeSource>>,
    flight: &'a Arc<Flight>,
    limits: &'a FillLimits,
    permits: Permits,
    transfers: Vec<Transfer>,
    standbys: Vec<Standby>,
    /// The offset of the main response's next byte.
    response_at: u64,
    parallelism: Parallelism,
    speed: Speed,
    failures: Failures,
}

/// The speed of the source, as measured during this download.
#[derive(Default)]
struct Speed {
    latency: Duration,
    /// The rate of one connection.
    bytes_per_second: f64,
    /// The rate of the last standby, which includes no idle or throttled time.
    standby_bytes_per_second: f64,
    /// How long the fill has waited for the source, and not for its own hash or disk.
    waited: Duration,
}

#[derive(Default)]
struct Failures {
    n_broken: u32,
    /// The refusals since the last complete range.
    n_refusals: u32,
    paused_until: Option<Instant>,
}

impl<'a> Ranges<'a> {
    pub(super) fn new(
        source: &'a dyn Source,
        flight: &'a Arc<Flight>,
        limits: &'a FillLimits,
        permits: Permits,
    ) -> Self {
        Self {
            source,
            range_source: source.ranges(),
            flight,
            limits,
            permits,
            transfers: Vec::new(),
            standbys: Vec::new(),
            response_at: 0,
            parallelism: Parallelism::new(Instant::now()),
            speed: Speed::default(),
            failures: Failures::default(),
        }
    }

    pub(super) fn note_wait(&mut self, time: Duration) {
        self.speed.waited += time;
    }

    /// Whether the bandwidth limit for background downloads applies now.
    pub(super) fn is_throttled(&self) -> bool {
        self.source.download_limits().background_bytes_per_second.is_some() && !self.flight.has_client()
    }

    /// Returns a standby whose position the fill has reached. It replaces the main response, which is further behind.
    pub(super) fn take_standby(&mut self) -> Option<SourceResponse<'a>> {
        let Standby { response, progress, .. } = self.standbys.swap_remove(self.reached_standby()?);
        Some(SourceResponse::of_standby(self.source, response, progress, self.limits))
    }

    fn reached_standby(&self) -> Option<usize> {
        let is_reached = |standby: &Standby| standby.progress.next <= self.flight.received_bytes();
        self.standbys.iter().position(is_reached)
    }

    /// Keeps the ranges running until the fill's next byte comes from somewhere other than `from`, or until the fill
    /// reaches a standby. Cancel safe.
    pub(super) async fn run_while(&mut self, from: NextFrom, response: Option<Progress>) {
        loop {
            let is_active = !self.transfers.is_empty() || !self.flight.wanted().is_empty();
            tokio::select! {
                () = self.flight.ranges_changed() => {}
                () = transfer::any_end(&mut self.transfers) => {}
                () = sleep(CHECK_INTERVAL), if is_active => {}
            }
            if self.update(response) != from || self.reached_standby().is_some() {
                return;
            }
        }
    }

    /// Ends and starts ranges as needed now.
    pub(super) fn update(&mut self, response: Option<Progress>) -> NextFrom {
        let (Some(response), Some(total)) = (response, self.flight.total()) else {
            return NextFrom::Response;
        };
        let now = Instant::now();
        self.speed.latency = response.latency.min(LATENCY_MAX);
        // Ended ranges and the readers' positions are collected before the extents are read. So the extents include
        // every byte that an ended range has written or a reader has read.
        self.collect_ended(now);
        self.response_at = response.next;
        self.standbys.retain(|standby| standby.progress.next > response.next);
        let wanted = self.flight.wanted();
        let sparse = self.flight.sparse();
        let extents = sparse.as_ref().map(|sparse| sparse.extents()).unwrap_or_default();
        let mut coverage = Coverage::new(total, self.flight.received_bytes(), extents);
        if !wanted.is_empty() {
            // A range that was cancelled during a write has not woken the readers of its last bytes.
            self.flight.wake_readers(|next| coverage.first_missing(next) > next);
        }
        let is_overtaken =
            |range: &Range<u64>| range.start < response.next && coverage.rest_of(range).start <= response.next;
        self.transfers
            .retain(|transfer| sparse.is_some() && !is_overtaken(&transfer.range));
        self.end_stalled(&coverage, now);
        self.make_way();
        self.add_incoming(&mut coverage, response, now);
        if response.next > 0 && !self.failures.is_paused(now) {
            self.start_wanted(&mut coverage, wanted);
            self.read_ahead(&mut coverage, now);
        }
        coverage.next_from()
    }

    /// Ends one read-ahead range if other pulls need its connection. It chooses the range that is furthest ahead, and
    /// spares ranges that will become standbys as long as there are others.
    fn make_way(&mut self) {
        let ahead = self
            .transfers
            .iter()
            .enumerate()
            .filter(|(_, transfer)| !transfer.is_wanted);
        let least_useful = ahead.max_by_key(|(_, transfer)| (!transfer.is_open_ended, transfer.range.start));
        if let Some((position, _)) = least_useful
            && self.permits.gate.is_crowded()
        {
            self.transfers.remove(position);
        }
    }

    fn add_incoming(&mut self, coverage: &mut Coverage, response: Progress, now: Instant) {
        let latency = self.speed.latency.as_secs_f64();
        let rate = |n_bytes: u64, since: Instant| n_bytes as f64 / (now - since).as_secs_f64().max(1e-3);
        let incoming = |rest, rate: f64| Incoming {
            rest,
            soon_bytes: (rate * latency) as u64,
        };
        let response_rate = rate(response.next - response.start, response.requested_at);
        coverage.add_response(incoming(response.next..coverage.total, response_rate));
        if coverage.has_response() {
            self.speed.bytes_per_second = response_rate;
        }
        for transfer in &self.transfers {
            let rest = coverage.rest_of(&transfer.range);
            let rate = rate(rest.start - transfer.range.start, transfer.requested_at);
            coverage.add_range(incoming(rest, rate));
        }
    }

    fn start_wanted(&mut self, coverage: &mut Coverage, wanted: Vec<Range<u64>>) {
        for wanted in wanted {
            if let Some(range) = coverage.range_for(&wanted)
                && self.start(coverage, range, true).is_none()
            {
                return;
            }
        }
    }

    fn read_ahead(&mut self, coverage: &mut Coverage, now: Instant) {
        if coverage.total < LARGE_BYTES_MIN || !self.source.allows_read_ahead() || self.is_throttled() {
            self.parallelism.restart();
            return;
        }
        let sample = Sample {
            at: now,
            arrived_bytes: coverage.total - coverage.missing_bytes(),
            waited: self.speed.waited,
        };
        let may_grow = coverage.missing_bytes() >= LARGE_BYTES_MIN;
        let (measured_min, length_min) = match self.source.name() {
            SourceName::ObjectStore => (OBJECT_BYTES_MIN, OBJECT_BYTES_MIN),
            SourceName::Registry | SourceName::Node(_) => (MEASURED_BYTES_MIN, READ_AHEAD_BYTES_MIN),
        };
        let n_connections = self
            .parallelism
            .update(sample, self.speed.latency, measured_min, may_grow);
        if n_connections == 1 {
            return;
        }
        let n_ahead = self.transfers.iter().filter(|transfer| !transfer.is_wanted).count();
        let length = self.read_ahead_bytes(coverage).clamp(length_min, RANGE_BYTES_MAX);
        for _ in n_ahead + usize::from(coverage.has_response())..n_connections {
            let range = coverage.range_to_read_ahead(length);
            if range.and_then(|range| self.start(coverage, range, false)).is_none() {
                return;
            }
        }
    }

    /// Returns the length of the next read-ahead range. Registries count requests against their limits, so a blob is
    /// divided into few, long ranges. Only the first range is short, because it tests whether a second connection helps
    /// at all.
    fn read_ahead_bytes(&self, coverage: &Coverage) -> u64 {
        let efficient = (6.0 * self.speed.latency.as_secs_f64() * self.speed.bytes_per_second) as u64;
        let share = match self.source.name() {
            _ if self.parallelism.is_first_trial() => 0,
            SourceName::Registry => coverage.total / REGISTRY_RANGES,
            SourceName::ObjectStore | SourceName::Node(_) => {
                coverage.missing_bytes() / (2 * parallelism::CONNECTIONS_MAX as u64)
            }
        };
        efficient.max(share).min(coverage.total / 8)
    }

    /// Starts a range, unless a limit of this node or of the source is reached.
    fn start(&mut self, coverage: &mut Coverage, range: Range<u64>, is_wanted: bool) -> Option<()> {
        let parts = transfer::Parts {
            source: self.range_source.clone()?,
            sparse: self.flight.sparse()?,
            flight: Arc::clone(self.flight),
            total: coverage.total,
            is_open_ended: !is_wanted && self.needs_standby_at(range.end, coverage),
            permit: self.permits.try_take(self.source.download_limits(), is_wanted)?,
        };
        self.transfers.push(Transfer::start(parts, range.clone(), is_wanted));
        coverage.add_range(Incoming {
            rest: range,
            soon_bytes: 0,
        });
        Some(())
    }

    /// Whether a standby is needed at `offset`: no open response could get there, by reading and discarding bytes,
    /// within half of the readers' timeout.
    fn needs_standby_at(&self, offset: u64, coverage: &Coverage) -> bool {
        let rate = self.speed.bytes_per_second.max(self.speed.standby_bytes_per_second);
        let skipped_max = (rate * self.limits.no_progress.as_secs_f64() / 2.0) as u64;
        let open_ended = self.transfers.iter().filter(|transfer| transfer.is_open_ended);
        let mut offsets = (open_ended.map(|transfer| transfer.range.end))
            .chain(self.standbys.iter().map(|standby| standby.progress.next))
            .chain([self.response_at]);
        self.source.name() == SourceName::Registry
            && coverage.first_missing(offset) < coverage.total
            && !offsets.any(|other| (other..=other + skipped_max).contains(&offset))
    }

    fn collect_ended(&mut self, now: Instant) {
        for mut transfer in std::mem::take(&mut self.transfers) {
            match transfer.take_end() {
                Some((outcome, standby)) => {
                    self.note(outcome, now);
                    if let Some(Standby { progress, .. }) = &standby {
                        let seconds = (now - progress.requested_at).as_secs_f64().max(1e-3);
                        self.speed.standby_bytes_per_second = (progress.next - progress.start) as f64 / seconds;
                    }
                    self.standbys.extend(standby);
                }
                None => self.transfers.push(transfer),
            }
        }
    }

    /// Returns how long a range may make no progress. It leaves the readers of the fill most of their own timeout.
    fn stall_timeout(&self) -> Duration {
        let shortest = STALL_MIN.max(4 * self.speed.latency);
        match self.source.name() {
            // The other node replaces its stalled ranges itself.
            SourceName::Node(_) => self.limits.no_progress,
            SourceName::ObjectStore => shortest,
            SourceName::Registry => {
                Backoff::new(shortest, self.limits.no_progress / 3).pause(self.failures.n_broken + 1)
            }
        }
    }

    fn end_stalled(&mut self, coverage: &Coverage, now: Instant) {
        let timeout = self.stall_timeout();
        let share = self.speed.bytes_per_second / (self.transfers.len() + 1) as f64;
        let bytes_min = (share * timeout.as_secs_f64() / STALL_SLOWDOWN) as u64;
        for mut transfer in std::mem::take(&mut self.transfers) {
            let next = coverage.rest_of(&transfer.range).start;
            // Some sources are slow to send the first byte of a range. As long as that delays only the clients of this
            // range, and not the fill, the range gets the full timeout, as in a direct pull.
            let may_begin_late = transfer.is_wanted && next == transfer.range.start && next > coverage.first_missing(0);
            let timeout = if may_begin_late {
                self.limits.no_progress
            } else {
                timeout
            };
            if transfer.time_without(bytes_min, next, now) < timeout {
                self.transfers.push(transfer);
            } else {
                self.note(Outcome::Stalled.counted(), now);
            }
        }
    }

    fn note(&mut self, outcome: Outcome, now: Instant) {
        self.failures.note(outcome, now);
        if self.failures.is_paused(now) {
            self.parallelism.back_off(now);
        }
    }
}

impl Failures {
    fn note(&mut self, outcome: Outcome, now: Instant) {
        let is_refusal = match outcome {
            Outcome::Complete => {
                self.n_broken = self.n_broken.saturating_sub(1);
                self.n_refusals = 0;
                false
            }
            Outcome::Broken | Outcome::Stalled => {
                self.n_broken = FAILURES_MAX.min(self.n_broken + 1);
                self.n_broken == FAILURES_MAX
            }
            Outcome::Refused => true,
        };
        if is_refusal && !self.is_paused(now) {
            self.n_refusals += 1;
            self.paused_until = Some(now + REFUSAL_BACKOFF.pause(self.n_refusals));
        }
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }
}
