//! The settings and periods of retention.

/// An image is in use for this long after a pull.
const IN_USE_S: u64 = 600;
/// Replaces `IN_USE_S` in tests with short timers. Other periods are divided by `SHORT_DIVISOR`, but this one is
/// shortened much more, because most tests of a full cache wait for it.
const SHORT_IN_USE_S: u64 = 10;
const SHORT_DIVISOR: u64 = 5;

/// How long images are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// How long a removed image can still be used. A pull in that time keeps it.
    pub grace_s: u64,
    /// How long an unused image is kept; `None` keeps it as long as there is free space.
    pub expiry_s: Option<u64>,
    /// Whether an image expires or is evicted only if its registry still has it.
    pub keeps_only_copies: bool,
    pub(crate) in_use_s: u64,
    divisor: u64,
}

impl Rules {
    /// Returns rules with these periods, and with `keeps_only_copies` set.
    pub fn new(grace_s: u64, expiry_s: Option<u64>) -> Self {
        Self {
            grace_s,
            expiry_s,
            keeps_only_copies: true,
            in_use_s: IN_USE_S,
            divisor: 1,
        }
    }

    /// Shortens the fixed periods, for tests.
    pub fn with_short_timers(self) -> Self {
        Self {
            in_use_s: SHORT_IN_USE_S,
            divisor: SHORT_DIVISOR,
            ..self
        }
    }

    /// Returns how long an image is in use after a pull.
    pub fn in_use_s(&self) -> u64 {
        self.in_use_s
    }

    /// Returns how long a pulled image waits for space. That is longer than an image stays in use, so the images that
    /// were in use at the time of the pull can still be evicted for it.
    pub(crate) fn waiting_s(&self) -> u64 {
        self.in_use_s + self.scaled(IN_USE_S)
    }

    /// Returns how long users are warned before an only copy is evicted.
    pub(crate) fn warning_s(&self) -> u64 {
        self.scaled(600)
    }

    /// Returns how long a registry that does not answer is expected to come back.
    pub(crate) fn outage_s(&self) -> u64 {
        self.scaled(24 * 3600)
    }

    pub(crate) fn scaled(&self, seconds: u64) -> u64 {
        seconds / self.divisor
    }
}
