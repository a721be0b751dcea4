//! Invariants of the objects in the object store.

use super::{Violation, ensure};
use crate::read::Read;
use crate::record::ObjectName;
use crate::view;

const PAGE: usize = 1000;

/// The object of a blob is never garbage, its blob is Present, and the cluster's counters include it and the bootstrap set.
///
/// # Errors
/// [`Violation`].
pub fn objects_are_counted_and_no_garbage<R: Read>(state: &R) -> Result<(), Violation> {
    const NAME: &str = "objects are counted and no garbage";
    let (mut after, mut found) = (None, (0_u64, 0_u64));
    loop {
        let page = view::list_blobs(state, after.as_ref(), PAGE)?;
        let Some((last, _)) = page.last() else { break };
        after = Some(last.clone());
        for (digest, blob) in page {
            let Some(generation) = blob.object else { continue };
            let object = ObjectName { digest, generation };
            let is_valid = blob.present().is_some() && view::loose_object(state, &object)?.is_none();
            ensure(is_valid, NAME, &object)?;
            found = (found.0 + 1, found.1.wrapping_add(blob.size));
        }
    }
    let found = (found.0, found.1, view::bootstrap_set(state)?.len() as u64);
    let counted = view::object_store(state)?.map(|store| (store.n_objects, store.object_bytes, store.n_bootstrap));
    let counted = counted.unwrap_or_default();
    ensure(found == counted, NAME, format!("found {found:?}, counted {counted:?}"))
}
