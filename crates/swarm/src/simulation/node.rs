//! A simulated node, and what its proxy does after each step.

use std::time::Duration;

use proto::swarm::{
    Event, Join, PEER_TIMEOUT, Progress, REPORT_INTERVAL, STALL_TIMEOUT, Supplier, Ticket, WAITING_SHARE,
};

use super::{SIZE_BYTES, STEP};
use crate::Tracker;

/// Time for a report and a new TLS connection.
const CONNECT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Crash,
    Hang,
    /// The node sends wrong bytes, and its own pull continues.
    Lie,
}

/// Rates are in bytes per second.
pub(super) struct Node {
    pub(super) join: Join,
    pub(super) zone: usize,
    /// The rate of its runtime, and the lower of that rate and its downlink.
    pub(super) intake: f64,
    pub(super) speed: f64,
    pub(super) uplink: f64,
    pub(super) start: Duration,
    pub(super) fault: Option<(Fault, Duration)>,
    /// Its bytes now, and before this step.
    pub(super) has: f64,
    pub(super) had: f64,
    pub(super) supplier: Supplier,
    pub(super) connected_at: Duration,
    pub(super) received_at: Duration,
    pub(super) reported_at: Duration,
    pub(super) waited_seconds: f64,
    pub(super) end: Option<Duration>,
}

impl Node {
    pub(super) fn new(number: usize, fan_out: u8) -> Self {
        Self {
            join: Join {
                ticket: Ticket::numbered(number),
                zone: String::new(),
                address: Some(([10, 0, 0, 1], 1).into()),
                fan_out,
            },
            zone: 0,
            intake: 0.0,
            speed: 0.0,
            uplink: 0.0,
            start: Duration::ZERO,
            fault: None,
            has: 0.0,
            had: 0.0,
            supplier: Supplier::CacheNode,
            connected_at: Duration::MAX,
            received_at: Duration::ZERO,
            reported_at: Duration::ZERO,
            waited_seconds: 0.0,
            end: None,
        }
    }

    /// Returns its time over the time that it would take alone, if it has finished.
    pub(super) fn relative_time(&self) -> Option<f64> {
        Some((self.end? - self.start).as_secs_f64() / (SIZE_BYTES / self.speed))
    }

    fn fault(&self, now: Duration) -> Option<Fault> {
        self.fault.filter(|(_, at)| now >= *at).map(|(fault, _)| fault)
    }

    pub(super) fn is_faulty(&self, now: Duration) -> bool {
        self.fault(now).is_some()
    }

    /// A child notices a reset or a wrong chunk at once. A parent that hangs is just very slow.
    pub(super) fn fails_visibly(&self, now: Duration) -> bool {
        matches!(self.fault(now), Some(Fault::Crash | Fault::Lie))
    }

    pub(super) fn is_pulling(&self, now: Duration) -> bool {
        self.connected_at != Duration::MAX && self.end.is_none() && matches!(self.fault(now), None | Some(Fault::Lie))
    }

    pub(super) fn is_receiving(&self, now: Duration) -> bool {
        self.is_pulling(now) && now >= self.connected_at
    }

    pub(super) fn join(&mut self, tracker: &mut Tracker, now: Duration) {
        (self.connected_at, self.received_at, self.reported_at) = (now, now, now);
        let supplier = tracker.join(&self.join, now);
        self.follow(supplier, now);
    }

    pub(super) fn act(&mut self, tracker: &mut Tracker, has_parent_failed: bool, now: Duration) {
        self.waited_seconds += STEP.as_secs_f64() - (self.has - self.had) / self.intake;
        if self.has > self.had {
            self.received_at = now;
        }
        let parent = match self.supplier {
            Supplier::CacheNode => None,
            Supplier::Peer(parent) => Some(parent.ticket),
        };
        let silent_for = parent.map_or(Duration::ZERO, |_| now - self.received_at);
        let event = match () {
            () if self.has >= SIZE_BYTES - 1.0 => Some(Event::Finished),
            () if silent_for >= PEER_TIMEOUT => Some(Event::TimedOut),
            () => has_parent_failed.then_some(Event::ParentFailed),
        };
        let (since, is_stalled) = (now - self.reported_at, silent_for >= STALL_TIMEOUT);
        if event.is_none() && since < if is_stalled { STALL_TIMEOUT } else { REPORT_INTERVAL } {
            return;
        }
        if event == Some(Event::Finished) {
            (self.end, self.has) = (Some(now), SIZE_BYTES);
        }
        let progress = Progress {
            parent,
            offset: self.has as u64,
            waits: self.waited_seconds > WAITING_SHARE * since.as_secs_f64(),
            refuses_parents: false,
            event,
        };
        (self.reported_at, self.waited_seconds) = (now, 0.0);
        if let Some(supplier) = tracker.report(&self.join, &progress, now) {
            self.follow(supplier, now);
        }
    }

    fn follow(&mut self, supplier: Supplier, now: Duration) {
        if supplier != self.supplier {
            (self.supplier, self.connected_at) = (supplier, now + CONNECT);
        }
    }
}
