//! Tests of the program `kuik`.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod cli;
mod completions;
mod up;
