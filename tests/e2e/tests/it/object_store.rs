//! Blobs in an object store, on a real server or on an imitation.

mod check;
mod identity;
mod large;
mod operator;
mod ownership;
mod providers;
mod storing;
mod tls;
mod trouble;
pub(crate) mod world;
