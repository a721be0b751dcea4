//! Stores values that many objects have in common only once.

use std::collections::BTreeSet;
use std::sync::Arc;

/// Unused values are not removed until the interner has more than this number of values.
const SWEPT_MIN: usize = 1000;

/// The shared values, including some that are no longer in use.
#[derive(Debug)]
pub(super) struct Interner<T: ?Sized> {
    values: BTreeSet<Arc<T>>,
    /// Number of values that were left after unused values were last removed.
    n_stayed: usize,
}

impl<T: ?Sized> Default for Interner<T> {
    fn default() -> Self {
        Self {
            values: BTreeSet::new(),
            n_stayed: 0,
        }
    }
}

impl<T: Ord + ?Sized> Interner<T> {
    /// Replaces `value` with an equal stored value, or stores it if there is none.
    pub(super) fn share(&mut self, value: &mut Arc<T>) {
        match self.values.get(value) {
            Some(known) => *value = Arc::clone(known),
            None => _ = self.values.insert(Arc::clone(value)),
        }
        if self.values.len() > SWEPT_MIN.max(2 * self.n_stayed) {
            self.values.retain(|known| Arc::strong_count(known) > 1);
            self.n_stayed = self.values.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_values_are_removed() {
        let mut interner = Interner::default();
        let mut used = Arc::new(0);
        interner.share(&mut used);
        for n in 1..10 * SWEPT_MIN {
            interner.share(&mut Arc::new(n));
            assert!(interner.values.len() <= SWEPT_MIN + 1);
        }
        let mut again = Arc::new(0);
        interner.share(&mut again);
        assert!(Arc::ptr_eq(&used, &again));
    }
}
