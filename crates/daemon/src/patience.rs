//! Lets tests lengthen the timeouts after which a component takes a silent cache node for failed. Release builds always
//! use the real timeouts.
//!
//! Unoptimised nodes on a busy machine are often silent for longer than those timeouts. They would then hold elections and
//! repeat each other's work, which fails tests that count requests or wait for one node.

use std::sync::OnceLock;
use std::time::Duration;

/// The environment variable that makes a process patient, whatever its value.
const VARIABLE: &str = "KUIK_PATIENT_TIMEOUTS";

const FACTOR: u32 = 5;

static IS_PATIENT: OnceLock<bool> = OnceLock::new();

/// Returns the timeout, or five times as much if a test has asked for patience.
pub fn lengthened(timeout: Duration) -> Duration {
    let is_patient = cfg!(debug_assertions) && *IS_PATIENT.get_or_init(|| std::env::var_os(VARIABLE).is_some());
    if is_patient { timeout * FACTOR } else { timeout }
}

/// Decides for this process, for a test that runs nodes in it. Has no effect after an earlier call, or once a timeout was
/// used.
pub fn set(is_patient: bool) {
    IS_PATIENT.get_or_init(|| is_patient);
}
