//! Tells when bytes arrive from a server, on any connection to it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::address::origin::Origin;

/// Signals that bytes have arrived from one server.
pub(super) type Signal = watch::Sender<()>;

/// The signals of the servers that have a connection or a listener. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Arrivals(Arc<Mutex<HashMap<Origin, Signal>>>);

impl Arrivals {
    /// Returns a receiver that changes whenever bytes arrive from `server`.
    pub fn from_server(&self, server: &Origin) -> watch::Receiver<()> {
        self.signal(server).subscribe()
    }

    pub(super) fn signal(&self, server: &Origin) -> Signal {
        let mut signals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !signals.contains_key(server) {
            signals.retain(|_, signal| signal.sender_count() > 1 || !signal.is_closed());
        }
        signals.entry(server.clone()).or_default().clone()
    }
}
