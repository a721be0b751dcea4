//! Reads the chain of causes of an error.

use std::error::Error;
use std::io;

/// Returns the outermost error of type `T` in a chain of causes.
pub(crate) fn find_cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    let mut current = Some(error);
    while let Some(error) = current {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `source()` of an I/O error skips the error that it wraps, and returns the cause of that one.
        let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        current = wrapped.map(|wrapped| wrapped as _).or_else(|| error.source());
    }
    None
}
