//! Ports for servers whose port is in their configuration, and which a test may stop and restart.
//!
//! Tests run in many processes at once, so each reserves whole ranges of ports. The owner of a range listens on its first
//! port. No other test takes a port of the range before its server starts, or while the server is down.

use std::fmt;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::{Mutex, PoisonError};

/// The lowest port. All ranges are below the default ports of `kuik up`, and below the ephemeral ports, which the system
/// assigns to outgoing connections and to listeners on port 0.
const FIRST: u16 = 10_000;
const N_RANGES: u16 = 100;
/// More than twice what `kuik up` needs for nine nodes.
const RANGE_SIZE: u16 = 100;
/// The ranges that begin with these ports are never reserved. The clusters in `tests/e2e/tests/data/d649f581` have their
/// addresses there.
const RECORDED: [u16; 4] = [10_400, 11_100, 16_000, 19_300];

/// Loopback ports that no other test gets until this is dropped. Prints as the value of `kuik up --ports`.
#[derive(Debug)]
pub struct PortRange {
    ports: RangeInclusive<u16>,
    _reservation: TcpListener,
}

impl PortRange {
    /// Reserves a range. The search starts at a random one, so that late requests of a finished test reach nobody.
    ///
    /// # Panics
    /// Panics if all ranges are reserved.
    pub fn reserve() -> Self {
        let start = fastrand::u16(..N_RANGES);
        let try_range = |offset| {
            let first = FIRST + (start + offset) % N_RANGES * RANGE_SIZE;
            if RECORDED.contains(&first) {
                return None;
            }
            Some(Self {
                _reservation: TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?,
                ports: first + 1..=first + RANGE_SIZE - 1,
            })
        };
        (0..N_RANGES).find_map(try_range).expect("a free range of ports")
    }

    /// Returns the ports.
    pub fn ports(&self) -> RangeInclusive<u16> {
        self.ports.clone()
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ports.start(), self.ports.end())
    }
}

/// Returns a loopback port on which nothing listens, and which no other caller gets while this process runs.
///
/// # Panics
/// Panics if there is none.
pub fn free_port() -> u16 {
    /// The ranges of this process, with the ports that it has not returned yet.
    static RANGES: Mutex<Vec<PortRange>> = Mutex::new(Vec::new());
    let mut ranges = RANGES.lock().unwrap_or_else(PoisonError::into_inner);
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    loop {
        match ranges.last_mut().and_then(|range| range.ports.find(is_free)) {
            Some(port) => return port,
            None => ranges.push(PortRange::reserve()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn free_port_returns_no_port_twice_and_none_in_use() {
        let first = free_port();
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 1));
        let others: BTreeSet<u16> = (0..250).map(|_| free_port()).collect();
        assert_eq!(others.len(), 250);
        assert!(!others.contains(&first));
        assert!(taken.is_err() || !others.contains(&(first + 1)));
    }

    #[test]
    fn reserved_ranges_do_not_overlap() {
        let ranges = [(); 20].map(|()| PortRange::reserve());
        let ports: BTreeSet<u16> = ranges.iter().flat_map(PortRange::ports).collect();
        assert_eq!(ports.len(), 20 * 99);
        assert!(!ports.contains(&free_port()));
    }
}
