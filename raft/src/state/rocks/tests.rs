//! The state opens in an older version, and snapshots are consistent while it changes.

use std::sync::atomic::{AtomicBool, Ordering};

use meta::{Family, Read};
use rocksdb::DB;

use super::*;
use crate::disk::rocks::common;
use crate::types::{CommittedLeaderId, LogId};

/// A family that the older version does not know.
const NEW: Family = Family::KnownHosts;

/// Opens or creates a state like a version that knows only the other families.
fn open_as_older_version(path: &std::path::Path) -> Result<(), rocksdb::Error> {
    let older_families = Family::ALL.into_iter().filter(|family| *family != NEW);
    let names = older_families.map(Family::name).chain(["applied"]);
    DB::open_cf(&common(), path, names).map(drop)
}

fn record(family: Family) -> Vec<Mutation> {
    let (key, value) = (b"key".to_vec(), Some(b"value".to_vec()));
    vec![Mutation { family, key, value }]
}

fn n_records(state: &impl Read, family: Family) -> usize {
    assert_eq!(
        state.get(family, b"key").unwrap().is_some(),
        !state.scan(family, b"", None, 9).unwrap().is_empty()
    );
    state.scan(family, b"", None, 9).unwrap().len()
}

#[test]
fn a_new_family_locks_out_no_older_version_before_its_first_record() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("state");
    let database = path.join("1");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("CURRENT"), "1").unwrap();
    open_as_older_version(&database).unwrap();
    let open = || RocksState::open(path.clone(), temp.path().join("snap")).unwrap();

    let state = open();
    state.commit(record(Family::Tags), Bytes::new()).unwrap();
    assert_eq!(n_records(&state.latest(), NEW), 0);
    let checkpoint = temp.path().join("checkpoint");
    state.current().db().checkpoint(&checkpoint).unwrap();
    open_as_older_version(&checkpoint).unwrap();
    drop(state);
    open_as_older_version(&database).unwrap();

    let state = open();
    let before = state.view();
    state.commit(record(NEW), Bytes::new()).unwrap();
    assert_eq!((n_records(&before, NEW), n_records(&state.view(), NEW)), (0, 1));
    drop((before, state));
    assert_eq!(n_records(&open().latest(), NEW), 1);
    assert!(
        open_as_older_version(&database).is_err(),
        "it would lose the family's records"
    );
}

/// Commits entry `index`, which adds one record to each of two families.
fn commit_entry(state: &RocksState, index: u64) {
    let put = |family| Mutation {
        family,
        key: index.to_be_bytes().into(),
        value: Some(Vec::new()),
    };
    let applied = AppliedState {
        last: Some(LogId::new(CommittedLeaderId::new(1), index)),
        ..AppliedState::default()
    };
    state
        .commit(vec![put(Family::Tags), put(Family::Unneeded)], applied.encode())
        .unwrap();
}

#[test]
fn snapshot_has_exactly_the_entries_up_to_its_index_while_commits_go_on() {
    let temp = tempfile::tempdir().unwrap();
    let open = |name: &str| {
        let path = temp.path().join(name);
        RocksState::open(path.join("state"), path.join("snap")).unwrap()
    };
    let (sender, receiver, is_over) = (open("sender"), open("receiver"), AtomicBool::new(false));
    commit_entry(&sender, 1);
    let snapshots: io::Result<Vec<Snapshot>> = std::thread::scope(|scope| {
        let indexes = (2..200_000).take_while(|_| !is_over.load(Ordering::Relaxed));
        scope.spawn(|| indexes.for_each(|index| commit_entry(&sender, index)));
        let snapshot = |_| sender.seal(sender.checkpoint(Manifest::of(proto::v1::AppliedState::default()))?);
        let snapshots = (0..10).map(snapshot).collect();
        is_over.store(true, Ordering::Relaxed);
        snapshots
    });
    for snapshot in snapshots.unwrap() {
        receiver.install(&snapshot).unwrap();
        for family in [Family::Tags, Family::Unneeded] {
            let records = receiver.latest().scan(family, b"", None, usize::MAX).unwrap();
            assert_eq!(records.len() as u64, snapshot.manifest.index(), "{family}");
        }
    }
}

#[tokio::test]
async fn records_that_were_read_from_the_disk_are_in_memory() {
    let temp = tempfile::tempdir().unwrap();
    let state = RocksState::open(temp.path().join("state"), temp.path().join("snap")).unwrap();
    state.commit(record(Family::Tags), Bytes::new()).unwrap();
    let generation = state.current();
    let column = generation.db().column(Family::Tags).unwrap();
    generation.db().flush_cf(&column).unwrap();
    // An ignored error must not pass for a missing record.
    let read = |state: &dyn Read| state.get(Family::Tags, b"key").ok().flatten();
    let (view, value) = (state.view(), Some(b"value".to_vec()));

    assert_eq!(view.read_from_memory(read), None);
    assert_eq!(view.read_from_disk(read).await.unwrap(), value);
    assert_eq!(view.read_from_memory(read), Some(value));
}

#[test]
fn state_ends_before_a_page_that_a_power_cut_has_lost() {
    const PAGE: usize = 4096;
    let temp = tempfile::tempdir().unwrap();
    let open = || RocksState::open(temp.path().join("state"), temp.path().join("snap")).unwrap();
    let state = open();
    for number in 1..=200_u8 {
        let (family, key, value) = (Family::Tags, vec![number], Some(vec![number; 500]));
        let mutations = vec![Mutation { family, key, value }];
        state.commit(mutations, vec![number].into()).unwrap();
    }
    drop(state);
    let files = fs::read_dir(temp.path().join("state/1")).unwrap();
    let mut paths = files.map(|file| file.unwrap().path());
    let log = paths.find(|path| path.extension() == Some("log".as_ref())).unwrap();
    let mut bytes = fs::read(&log).unwrap();
    bytes[10 * PAGE..11 * PAGE].fill(0);
    fs::write(log, bytes).unwrap();

    let state = open();
    let n_applied = usize::from(state.applied().unwrap().unwrap()[0]);
    assert!((60..80).contains(&n_applied), "{n_applied}");
    let records = state.latest().scan(Family::Tags, b"", None, 200).unwrap();
    assert_eq!(records.len(), n_applied);
}

fn flip_tables(generation: &std::path::Path) {
    for file in fs::read_dir(generation).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            let mut bytes = fs::read(&path).unwrap();
            bytes[5] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
}

#[tokio::test]
async fn corrupt_table_that_has_failed_a_snapshot_fails_the_next_start() {
    use openraft::RaftSnapshotBuilder;
    use openraft::storage::RaftStateMachine;

    use crate::state::machine::StateMachine;
    type Types = crate::types::TypeConfig<crate::environment::runtime::Tokio>;

    let temp = tempfile::tempdir().unwrap();
    let open = || RocksState::open(temp.path().join("state"), temp.path().join("snap"));
    let state = open().unwrap();
    state.commit(record(NEW), AppliedState::default().encode()).unwrap();
    state.note_failure();
    drop(state);
    let state = open().expect("an intact state passes the check");
    assert!(!temp.path().join("state/CHECK").exists());

    let mut machine = StateMachine::open(state, crate::LogDisk::default()).unwrap();
    flip_tables(&temp.path().join("state/1"));
    let mut builder = RaftStateMachine::<Types>::get_snapshot_builder(&mut machine).await;
    assert!(
        RaftSnapshotBuilder::<Types>::build_snapshot(&mut builder)
            .await
            .is_err()
    );
    drop((builder, machine));
    assert_eq!(open().err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData));
}

#[test]
fn corrupt_table_that_has_failed_a_read_fails_the_next_start() {
    let temp = tempfile::tempdir().unwrap();
    let open = || RocksState::open(temp.path().join("state"), temp.path().join("snap"));
    let state = open().unwrap();
    state.commit(record(NEW), AppliedState::default().encode()).unwrap();
    let manifest = Manifest::of(proto::v1::AppliedState::default());
    state.seal(state.checkpoint(manifest).unwrap()).unwrap();
    flip_tables(&temp.path().join("state/1"));
    let family = record(NEW)[0].family;
    assert!(state.view().scan(family, &[], None, 1).is_err());
    drop(state);
    assert_eq!(open().err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData));
}

#[tokio::test]
async fn table_that_a_corrupt_snapshot_shares_fails_every_later_start() {
    let temp = tempfile::tempdir().unwrap();
    let open = || RocksState::open(temp.path().join("state"), temp.path().join("snap"));
    let state = open().unwrap();
    state.commit(record(NEW), AppliedState::default().encode()).unwrap();
    let manifest = Manifest::of(proto::v1::AppliedState::default());
    let snapshot = state.seal(state.checkpoint(manifest).unwrap()).unwrap();
    flip_tables(&temp.path().join("state/1"));
    assert!(snapshot.verify().await.is_err());
    drop(state);
    for _ in 0..2 {
        assert_eq!(open().err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData));
    }
}
