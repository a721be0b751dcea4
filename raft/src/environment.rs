//! The environment of consensus besides disk and network: time ([`Clock`]), random numbers ([`Entropy`]), an async
//! runtime, and a way to end the process.

pub(crate) mod fatal;
pub mod runtime;

use std::time::{SystemTime, UNIX_EPOCH};

use ring::rand::{SecureRandom, SystemRandom};

/// The time of day.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch. The clock may jump, so Raft's timeouts do not use it.
    fn now_ms(&self) -> u64;
}

/// Random numbers for ids that must not repeat.
pub trait Entropy: Send + Sync + 'static {
    /// Returns a number that was never returned before.
    fn draw(&self) -> u128;
}

/// The clock and the random numbers of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct System;

impl Clock for System {
    fn now_ms(&self) -> u64 {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Entropy for System {
    fn draw(&self) -> u128 {
        let mut bytes = [0; 16];
        SystemRandom::new()
            .fill(&mut bytes)
            .expect("the operating system has random numbers");
        u128::from_be_bytes(bytes)
    }
}
