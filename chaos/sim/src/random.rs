//! Random numbers that the seed of a simulation determines.

use std::sync::{Arc, Mutex, PoisonError};

use raft::Entropy;

/// A seeded random generator that several tasks of one simulation share.
#[derive(Clone)]
pub(crate) struct SharedRandom(Arc<Mutex<fastrand::Rng>>);

impl SharedRandom {
    pub(crate) fn new(seed: u64) -> Self {
        SharedRandom(Arc::new(Mutex::new(fastrand::Rng::with_seed(seed))))
    }

    pub(crate) fn below(&self, end: u64) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).u64(0..end)
    }
}

impl Entropy for SharedRandom {
    fn draw(&self) -> u128 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).u128(..)
    }
}
