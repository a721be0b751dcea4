//! Decides when work may send a request to a registry, and learns the registry's limits from its refusals.
//!
//! Pure: the caller passes the time.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::time::Duration;

use daemon::backoff::Backoff;
use http::StatusCode;
use tokio::time::Instant;

use crate::health::rate_limits::BLOCK_DEFAULT;

const MINUTE: Duration = Duration::from_mins(1);
/// Limit of concurrent requests of [`Work::Request`] and [`Work::Routine`] together.
const REQUESTS_AT_ONCE: usize = 8;
/// Routine work sends 80 requests a minute. Even with a full burst, it stays below 100 in a minute.
const ROUTINE_INTERVAL: Duration = Duration::from_millis(750);
const ROUTINE_BURST: u32 = 15;
/// While routine work has a backlog, its rate grows by 80 requests a minute every hour, up to this multiple of the
/// initial rate. So a large cache finishes within a day, and a small cache never runs into a registry's limit.
const ROUTINE_SPEEDUP_MAX: u32 = 4;
/// A backlog has ended after this time without routine work.
const ROUTINE_IDLE: Duration = Duration::from_mins(10);
/// Limit of the remembered responses. A rate is estimated just as well from the newest ones.
const RESPONSES_MAX: usize = 1024;
/// No limit is learned from a refusal after fewer responses, or with fewer open connections. Such a refusal has other
/// causes than this client's load.
const RESPONSES_MIN: usize = 10;
const CONNECTIONS_MIN: usize = 4;
/// The lowest limit of connections that is learned.
const LIMIT_MIN: usize = 2;
/// A longer `Retry-After` means a ban or a quota that lasts for hours. No rate can be learned for that from the
/// responses of the last minute.
const WINDOW_MAX: Duration = Duration::from_mins(2);
/// Extra work gets this share of the estimated rate, and leaves the rest to pulls.
const EXTRA_SHARE: f64 = 2.0 / 3.0;
/// The pause of extra work after a refusal because of too many connections.
const CROWDED_PAUSE: Duration = Duration::from_secs(2);
/// The time in which a registry notices that connections were closed.
const SETTLING_TIME: Duration = Duration::from_millis(300);
/// How long a learned limit is remembered. A single refusal may have been an accident, so the time is short at first.
/// It grows each time that the same registry's limit has to be learned again.
const REMEMBERED_FOR: Backoff = Backoff::new(Duration::from_hours(1), Duration::from_hours(7 * 24));
/// A limit that returns later than this counts as new, so that rare accidents do not add up.
const UNRELATED_AFTER: Duration = Duration::from_hours(14 * 24);

/// The purpose of a request, by who waits for it. Everything but a pull is extra work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Work {
    /// A download that a direct pull would start too. The registry's limits never hold it back.
    Pull,
    /// A further connection that makes a download faster.
    ReadAhead,
    /// A download that no client waits for, as of `kuik warm`.
    Download,
    /// A short request that a user or an eviction waits for, but no client.
    Request,
    /// A short request that nobody waits for, such as a check before an image expires.
    Routine,
}

/// What extra work may use of a registry that has refused requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LearnedLimit {
    /// The time between two requests.
    pub interval: Option<Duration>,
    /// The number of connections, including the downloads of pulls.
    pub connections: Option<usize>,
}

/// Why work may not begin now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closed {
    Until(Instant),
    /// Other work has to end first.
    Full,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    n_open: [usize; Work::COUNT],
    /// The times of the responses in the last minute, since the last refusal that taught a rate.
    responses: VecDeque<Instant>,
    lesson: Option<Lesson>,
    /// When extra work may send its next request.
    next_at: Option<Instant>,
    /// When the learned limit last held work back.
    held_at: Option<Instant>,
    routine: Option<Backlog>,
}

/// What the last refusal has taught.
#[derive(Clone, Copy, Debug)]
struct Lesson {
    limit: LearnedLimit,
    learned_at: Instant,
    /// When a refusal last changed the limit.
    changed_at: Instant,
    /// Refusals until then belong to the same event.
    paused_until: Instant,
    /// How often a limit had to be learned anew.
    n_times: u32,
    has_read_ahead: bool,
}

/// The pace of routine work.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    began_at: Instant,
    /// The time by which the requests so far would have been sent at the regular interval, without a burst.
    paid_at: Instant,
}

impl Work {
    pub(super) const COUNT: usize = 5;
}

impl Schedule {
    /// Counts `work` as open, unless it has to wait.
    pub(super) fn enter(
        &mut self,
        work: Work,
        downloads_max: Option<NonZeroUsize>,
        now: Instant,
    ) -> Result<(), Closed> {
        let n_requests = self.count(&[Work::Request, Work::Routine]);
        let is_full = match work {
            Work::Request | Work::Routine => n_requests >= REQUESTS_AT_ONCE,
            _ => downloads_max.is_some_and(|max| self.n_all() - n_requests >= max.get()),
        };
        if is_full {
            return Err(Closed::Full);
        }
        if work != Work::Pull {
            let limit = self.limit(now);
            self.check_limit(work, limit, now)
                .inspect_err(|_| self.held_at = Some(now))?;
            if work == Work::Routine {
                self.routine = Some(Backlog::after_request(self.routine, now)?);
            }
            self.next_at = limit.interval.map(|interval| now + interval);
        }
        self.n_open[work as usize] += 1;
        Ok(())
    }

    pub(super) fn leave(&mut self, work: Work) {
        self.n_open[work as usize] -= 1;
    }

    pub(super) fn is_crowded(&self, now: Instant) -> bool {
        self.limit(now).connections.is_some_and(|max| self.n_all() > max)
    }

    pub(super) fn holding_limit(&self, now: Instant) -> Option<LearnedLimit> {
        let (limit, held_at) = (self.limit(now), self.held_at?);
        (now <= held_at + MINUTE && limit != LearnedLimit::default()).then_some(limit)
    }

    pub(super) fn has_learned_since(&self, time: Instant) -> bool {
        self.lesson.is_some_and(|lesson| lesson.changed_at >= time)
    }

    pub(super) fn settles_in(&self, now: Instant) -> Duration {
        match self.lesson {
            Some(lesson) if lesson.has_read_ahead => (lesson.learned_at + SETTLING_TIME).saturating_duration_since(now),
            _ => Duration::ZERO,
        }
    }

    pub(super) fn note_response(&mut self, status: StatusCode, after: Option<Duration>, now: Instant) {
        let n_old = self.responses.partition_point(|at| *at + MINUTE < now);
        let n_surplus = (self.responses.len() + 1).saturating_sub(RESPONSES_MAX);
        self.responses.drain(..n_old.max(n_surplus));
        if !matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            self.responses.push_back(now);
        } else if self.lesson.is_none_or(|lesson| lesson.paused_until <= now) {
            self.learn(status == StatusCode::TOO_MANY_REQUESTS, after, now);
        }
    }

    /// Servers refuse a surplus connection with 429 or 503. A 429 with a `Retry-After` is about the rate alone.
    fn learn(&mut self, is_rate_limit: bool, after: Option<Duration>, now: Instant) {
        let (known, mut pause) = (self.limit(now), None);
        let mut limit = known;
        // A known limit may be too high, and yet keep the connections below the number from which a first limit is learned.
        let n_min = known.connections.map_or(CONNECTIONS_MIN, |_| LIMIT_MIN + 1);
        if self.n_all() >= n_min && !(is_rate_limit && after.is_some()) {
            let half = (self.n_all() / 2).max(LIMIT_MIN);
            limit.connections = Some(half.min(known.connections.unwrap_or(usize::MAX)));
            pause = Some(CROWDED_PAUSE);
        }
        if is_rate_limit && self.responses.len() >= RESPONSES_MIN && after.is_none_or(|after| after <= WINDOW_MAX) {
            // Estimate the allowed rate: the registry accepts exactly the remembered requests in the time from the
            // first of them to the end of its pause.
            let wait = after.unwrap_or(BLOCK_DEFAULT).clamp(Duration::from_secs(1), MINUTE);
            let window = now + wait - self.responses[0];
            limit.interval = Some(window.div_f64(self.responses.len() as f64 * EXTRA_SHARE));
            self.responses.clear();
            pause = Some(wait);
        }
        let Some(pause) = pause else { return };
        let is_new = known == LearnedLimit::default();
        let related = self.lesson.filter(|lesson| now < lesson.learned_at + UNRELATED_AFTER);
        self.lesson = Some(Lesson {
            limit,
            learned_at: now,
            changed_at: self
                .lesson
                .filter(|_| limit == known)
                .map_or(now, |lesson| lesson.changed_at),
            paused_until: now + pause,
            n_times: related.map_or(0, |lesson| lesson.n_times) + u32::from(is_new),
            has_read_ahead: self.count(&[Work::ReadAhead]) > 0,
        });
        self.next_at = Some(now + pause);
    }

    /// Checks `work` against the learned limit. One request of each kind of work may exceed the limit of connections,
    /// so that busy pulls cannot block a download or a check forever. Read-ahead has no such exception, since nothing
    /// depends on it.
    fn check_limit(&self, work: Work, limit: LearnedLimit, now: Instant) -> Result<(), Closed> {
        if let Some(next_at) = self.next_at.filter(|next_at| now < *next_at) {
            return Err(Closed::Until(next_at));
        }
        let is_first = work != Work::ReadAhead && self.count(&[work]) == 0;
        if !is_first && limit.connections.is_some_and(|max| self.n_all() >= max) {
            return Err(Closed::Full);
        }
        Ok(())
    }

    pub(super) fn limit(&self, now: Instant) -> LearnedLimit {
        let is_remembered = |lesson: &Lesson| now < lesson.learned_at + REMEMBERED_FOR.pause(lesson.n_times);
        self.lesson
            .filter(is_remembered)
            .map(|lesson| lesson.limit)
            .unwrap_or_default()
    }

    fn count(&self, kinds: &[Work]) -> usize {
        kinds.iter().map(|work| self.n_open[*work as usize]).sum()
    }

    fn n_all(&self) -> usize {
        self.n_open.iter().sum()
    }
}

impl Backlog {
    /// Returns the pace after one more request, unless that request would be too early.
    fn after_request(before: Option<Self>, now: Instant) -> Result<Self, Closed> {
        let running = before.filter(|backlog| now < backlog.paid_at + ROUTINE_IDLE);
        let (began_at, paid_at) = running.map_or((now, now), |backlog| (backlog.began_at, backlog.paid_at.max(now)));
        let n_hours = u32::try_from((now - began_at).as_secs() / 3600).unwrap_or(u32::MAX);
        let interval = ROUTINE_INTERVAL / n_hours.saturating_add(1).min(ROUTINE_SPEEDUP_MAX);
        let early_by = (paid_at - now).saturating_sub(interval * (ROUTINE_BURST - 1));
        if !early_by.is_zero() {
            return Err(Closed::Until(now + early_by));
        }
        let paid_at = paid_at + interval;
        Ok(Self { began_at, paid_at })
    }
}
