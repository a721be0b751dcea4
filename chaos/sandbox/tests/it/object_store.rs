//! Blobs in an object store, on a real server.

mod check;
mod identity;
mod large;
mod ownership;
mod storing;
mod tls;
mod trouble;
mod world;
