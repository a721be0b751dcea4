//! Tests of the controller, against a real API server and as a program.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks and read the clock")]

mod kubernetes;
mod program;
