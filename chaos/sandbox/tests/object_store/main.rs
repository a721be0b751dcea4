//! Blobs in an object store, on a real server.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod check;
mod identity;
mod large;
mod ownership;
mod storing;
mod tls;
mod trouble;
mod world;
