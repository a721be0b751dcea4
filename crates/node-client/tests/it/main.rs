//! Tests of the clients of the cache nodes, against real sockets.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks")]

mod http_client;
