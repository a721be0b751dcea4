//! Backups, and the saved states in an object store, which have the same format.

use meta::{Command, Envelope, Family, MemoryState, ReadError, RequestId, invariant, merge, snapshot};

use crate::Target;

const BACKUP: &[u8] = include_bytes!("../../e2e/tests/data/8a36b19e/kuik.backup");

pub(crate) const BACKUPS: Target = Target {
    name: "backups",
    check,
    examples: || vec![BACKUP.to_vec()],
};

/// The hash at the end rejects nearly every edit, so the records are also used without it, as in a crafted backup.
fn check(bytes: &[u8]) {
    snapshot::cluster(&mut &*bytes).ok();
    let (theirs, is_intact) = records(bytes, |_| true);
    assert!(snapshot::summarize(&mut &*bytes).is_err() || is_intact);
    invariant::violations(&theirs);
    merge_into_empty_cluster(&theirs).ok();
}

/// Returns the records of some families, and whether the backup is intact.
fn records(mut bytes: &[u8], is_wanted: impl Fn(Family) -> bool) -> (MemoryState, bool) {
    let mut state = MemoryState::new();
    let read = snapshot::read(&mut bytes, |record| {
        state.apply_mutations(is_wanted(record.family).then_some(record));
        Ok(())
    });
    (state, read.is_ok())
}

/// Restores the records as a cache node does. Whatever they are, the state that receives them must stay readable.
fn merge_into_empty_cluster(theirs: &MemoryState) -> Result<(), ReadError> {
    let (mut ours, _) = records(BACKUP, |family| family == Family::Cluster);
    let (mut plan, mut sequence) = (merge::Plan::new(&ours)?, 0);
    while let Some(merge) = plan.next(theirs, &ours)? {
        sequence += 1;
        let envelope = Envelope {
            request: RequestId { client: 1, sequence },
            now_ms: 1,
            command: Command::Merge(merge),
        };
        let (_, mutations) = meta::apply(&ours, &envelope).expect("a failed apply stops every cache node");
        ours.apply_mutations(mutations);
    }
    Ok(())
}
