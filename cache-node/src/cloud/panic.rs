//! Turns a panic in the `object_store` crate into an error.
//!
//! The crate may panic on an invalid URL or header. Settings are validated beforehand, but token files and the
//! responses of identity services end up in requests too.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;

use super::CloudError;

/// Runs a call of `object_store`.
pub(crate) async fn catch<T>(call: impl Future<Output = object_store::Result<T>>) -> object_store::Result<T> {
    let ended = AssertUnwindSafe(call).catch_unwind().await;
    ended.unwrap_or_else(|payload| Err(error(payload)))
}

/// Returns the error for a panic. Its message, which may quote a key, is left out.
pub(crate) fn error(_payload: Box<dyn Any + Send>) -> object_store::Error {
    CloudError::invalid_request().into()
}
