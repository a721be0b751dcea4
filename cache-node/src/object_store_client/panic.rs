//! Turns a panic in the `object_store` crate into a problem of the object store.
//!
//! The crate panics on an invalid URL or header. Settings are validated beforehand, but token files and the responses
//! of identity services end up in requests too.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;

use super::{BucketError, ErrorKind};

/// Runs a call of `object_store`.
pub(super) async fn catch<T>(call: impl Future<Output = object_store::Result<T>>) -> object_store::Result<T> {
    let ended = AssertUnwindSafe(call).catch_unwind().await;
    ended.unwrap_or_else(|payload| Err(error(payload)))
}

/// Returns the error for a panic. Its message, which may quote a key, is left out.
pub(super) fn error(_payload: Box<dyn Any + Send>) -> object_store::Error {
    let detail = "a setting or a token cannot be part of a request; check them for spaces and line ends";
    BucketError::new(ErrorKind::Misconfigured, detail).into()
}
