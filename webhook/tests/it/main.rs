//! Tests of the webhook, in this process and as a program.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks and read the clock")]
#![allow(unreachable_pub, reason = "a test program exports nothing")]

mod admission;
mod program;
