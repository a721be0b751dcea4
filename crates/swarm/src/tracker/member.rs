//! What a tracker knows about one member. Points in time are seconds since the start of the swarm.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use proto::swarm::{FAN_OUT_MAX, Join, Progress, REPORT_INTERVAL, STALL_TIMEOUT, Ticket};

/// A rate needs this share of [`STALL_TIMEOUT`] since the last one. Reports that follow each other sooner ask for hashes.
const MEASURED_AFTER: f64 = 0.9;

/// Where a member reads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    CacheNode,
    Peer(Ticket),
    /// From a member that is not known, or from nowhere because it has finished.
    Unknown,
}

/// A member that can take another child. The order is that of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FreeSlot {
    ends_at_us: u64,
    number: u64,
    pub(super) ticket: Ticket,
}

impl FreeSlot {
    pub(super) fn new(ticket: Ticket, ends_at: f64, number: u64) -> Self {
        let ends_at_us = (ends_at * 1e6) as u64;
        Self {
            ends_at_us,
            number,
            ticket,
        }
    }
}

pub(super) struct Member {
    pub(super) address: Option<SocketAddr>,
    fan_out: usize,
    pub(super) n_slots_lost: usize,
    /// Whether a child has reported its failure. It gets no more children.
    pub(super) has_failed: bool,
    pub(super) slot: Option<FreeSlot>,
    pub(super) link: Link,
    pub(super) children: BTreeSet<Ticket>,
    /// Its bytes at `measured_at`, and its bytes per second before then.
    pub(super) offset: f64,
    pub(super) rate: f64,
    measured_at: f64,
    pub(super) ends_at: f64,
    pub(super) waits: bool,
    pub(super) has_finished: bool,
    pub(super) heard_at: Duration,
    n_moves: i32,
    stays_until: f64,
}

impl Member {
    pub(super) fn new(join: &Join, offset: u64, now: Duration) -> Self {
        Self {
            address: join.address,
            fan_out: join.fan_out.min(FAN_OUT_MAX).into(),
            n_slots_lost: 0,
            has_failed: false,
            slot: None,
            link: Link::Unknown,
            children: BTreeSet::new(),
            offset: offset as f64,
            rate: 0.0,
            measured_at: now.as_secs_f64(),
            ends_at: 0.0,
            waits: false,
            has_finished: false,
            heard_at: now,
            n_moves: 0,
            stays_until: 0.0,
        }
    }

    /// Takes a report. Returns whether it gave a new rate.
    pub(super) fn update(&mut self, join: &Join, progress: &Progress, size_bytes: f64, now: Duration) -> bool {
        self.heard_at = now;
        // It did not find the blob in its content store.
        self.has_failed |= join.address.is_none();
        let (seconds, offset) = (now.as_secs_f64(), (progress.offset as f64).min(size_bytes));
        let elapsed = seconds - self.measured_at;
        if elapsed < MEASURED_AFTER * STALL_TIMEOUT.as_secs_f64() {
            return false;
        }
        self.rate = (offset - self.offset).max(0.0) / elapsed;
        (self.offset, self.measured_at, self.waits) = (offset, seconds, progress.waits);
        self.ends_at = seconds + (size_bytes - offset) / self.rate.max(1.0);
        true
    }

    pub(super) fn finish(&mut self, size_bytes: f64, seconds: f64) {
        (self.offset, self.rate, self.ends_at) = (size_bytes, 0.0, seconds);
        (self.has_finished, self.waits) = (true, false);
    }

    /// Returns the bytes that it probably has at a time.
    pub(super) fn position(&self, seconds: f64) -> f64 {
        self.offset + self.rate * (seconds - self.measured_at)
    }

    pub(super) fn has_free_slot(&self) -> bool {
        self.address.is_some() && !self.has_failed && self.children.len() + self.n_slots_lost < self.fan_out
    }

    /// Whether it waits, and its pause between two moves is over. There is no pause while a peer sends it nothing.
    pub(super) fn wants_to_move(&self, seconds: f64) -> bool {
        let is_stalled = self.rate == 0.0 && self.link != Link::CacheNode;
        self.waits && (seconds >= self.stays_until || is_stalled)
    }

    /// Doubles the pause before its next move. A new root counts as waiting, so that roots are added one at a time.
    pub(super) fn note_move(&mut self, seconds: f64) {
        self.waits = self.link == Link::CacheNode;
        self.stays_until = seconds + (2_f64.powi(self.n_moves) - 1.0) * REPORT_INTERVAL.as_secs_f64();
        self.n_moves = self.n_moves.saturating_add(1);
    }
}
