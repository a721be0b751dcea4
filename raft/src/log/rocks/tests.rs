//! The log database across restarts, truncations, purges, power loss and missing file descriptors.

use super::*;

fn put(index: u64, byte: u8) -> LogOp {
    LogOp::Put {
        index,
        value: vec![byte; 100].into(),
    }
}

#[test]
fn the_log_survives_reopening() {
    let temp = tempfile::tempdir().unwrap();
    let log = RocksLog::open(temp.path()).unwrap();
    log.write(&[put(1, 1), put(2, 2), put(3, 3), LogOp::Vote(b"v"[..].into())])
        .unwrap();
    log.write(&[
        LogOp::Truncate(3..4),
        LogOp::Purge {
            upto: 1,
            record: b"p"[..].into(),
        },
    ])
    .unwrap();
    log.sync().unwrap();
    drop(log);

    let log = RocksLog::open(temp.path()).unwrap();
    let recovered = log.recover().unwrap();
    assert_eq!(recovered.vote.as_deref(), Some(&b"v"[..]));
    assert_eq!(recovered.purged.as_deref(), Some(&b"p"[..]));
    assert_eq!(recovered.last, Some((2, vec![2; 100].into())));
    assert_eq!(log.read(0..9, usize::MAX).unwrap(), vec![(2, vec![2; 100].into())]);
}

#[test]
fn a_read_stops_at_its_byte_limit_but_returns_at_least_one_entry() {
    let temp = tempfile::tempdir().unwrap();
    let log = RocksLog::open(temp.path()).unwrap();
    log.write(&[put(1, 1), put(2, 2), put(3, 3)]).unwrap();
    assert_eq!(log.read(1..4, 250).unwrap().len(), 2);
    assert_eq!(log.read(1..4, 1).unwrap().len(), 1);
}

fn flush(log: &RocksLog) {
    let flushed = log.with_database(|log| log.db.flush_cf(log.entries()?).map_err(to_io));
    flushed.unwrap();
}

fn entries_in_files(log: &RocksLog) -> u64 {
    let files = log.with_database(|log| log.db.live_files().map_err(to_io)).unwrap();
    let files = files.iter().filter(|file| file.column_family_name == database::ENTRIES);
    files.map(|file| file.num_entries).sum()
}

#[test]
fn truncated_entries_leave_the_files_and_later_ones_stay() {
    let temp = tempfile::tempdir().unwrap();
    let log = RocksLog::open(temp.path()).unwrap();
    let all: Vec<_> = (1..1001).map(|index| put(index, 1)).collect();
    log.write(&all).unwrap();
    flush(&log);
    assert_eq!(entries_in_files(&log), 1000);

    log.write(&[LogOp::Truncate(501..1001), put(501, 2)]).unwrap();

    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
    while entries_in_files(&log) != 501 {
        assert!(
            std::time::Instant::now() < deadline,
            "{} entries",
            entries_in_files(&log)
        );
        std::thread::yield_now();
    }
    let entries = log.read(500..1001, usize::MAX).unwrap();
    assert_eq!(entries, vec![(500, vec![1; 100].into()), (501, vec![2; 100].into())]);
    drop(log);
    RocksLog::open(temp.path()).unwrap();
}

/// Set in the child process that is to run out of descriptors: the other tests must not.
const HAS_FEW: &str = "KUIK_TEST_HAS_FEW_DESCRIPTORS";

#[test]
fn a_log_reopens_without_loss_when_file_descriptors_run_out() {
    if std::env::var_os(HAS_FEW).is_some() {
        return write_without_descriptors();
    }
    let name = "log::rocks::tests::a_log_reopens_without_loss_when_file_descriptors_run_out";
    let output = std::process::Command::new("sh")
        .args(["-c", "ulimit -n 100; exec \"$@\"", "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(HAS_FEW, "1")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(stdout.contains("1 passed"), "{stdout}");
}

fn write_without_descriptors() {
    const ENTRIES: u64 = 300;
    let temp = tempfile::tempdir().unwrap();
    let log = RocksLog::open(temp.path()).unwrap();
    let mut other_files: Vec<_> = std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()).collect();
    let written = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for index in 1..=ENTRIES {
                let value = vec![7; 100_000].into();
                log.write(&[LogOp::Put { index, value }]).unwrap();
                log.sync().unwrap();
                written.store(index, Ordering::Relaxed);
            }
        });
        // Close one of the others only when nothing else helps.
        let mut before = 0;
        while !writing.is_finished() {
            std::thread::sleep(std::time::Duration::from_millis(200));
            let now = written.load(Ordering::Relaxed);
            if now == before {
                other_files.pop();
            }
            before = now;
        }
    });
    drop(other_files);
    let reopened = std::fs::read_dir(temp.path()).unwrap().filter(|entry| {
        let name = entry.as_ref().unwrap().file_name();
        name.to_string_lossy().starts_with("LOG.old")
    });
    assert_ne!(reopened.count(), 0, "descriptors never ran out");
    assert_eq!(log.read(0..ENTRIES + 1, usize::MAX).unwrap().len() as u64, ENTRIES);
    drop(log);
    let log = RocksLog::open(temp.path()).unwrap();
    assert_eq!(log.read(0..ENTRIES + 1, usize::MAX).unwrap().len() as u64, ENTRIES);
}

#[test]
fn a_torn_tail_is_dropped() {
    let temp = tempfile::tempdir().unwrap();
    let log = RocksLog::open(temp.path()).unwrap();
    log.write(&[put(1, 1)]).unwrap();
    log.write(&[put(2, 2)]).unwrap();
    log.sync().unwrap();
    drop(log);
    let wal = files(temp.path(), "log").pop().unwrap();
    let length = std::fs::metadata(&wal).unwrap().len();
    std::fs::OpenOptions::new()
        .write(true)
        .open(&wal)
        .unwrap()
        .set_len(length - 7)
        .unwrap();

    let log = RocksLog::open(temp.path()).unwrap();
    assert_eq!(log.recover().unwrap().last, Some((1, vec![1; 100].into())));
}

fn files(path: &Path, extension: &str) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries
        .filter(|path| path.extension().is_some_and(|actual| actual == extension))
        .collect()
}

#[test]
fn a_power_loss_after_a_purge_leaves_the_log_complete_or_purged() {
    let temp = tempfile::tempdir().unwrap();
    let log = RocksLog::open(temp.path()).unwrap();
    let all: Vec<LogOp> = (1..2000).map(|index| put(index, 1)).collect();
    log.write(&all).unwrap();
    flush(&log);
    let compacted = log.with_database(|log| {
        log.db.compact_range_cf(log.entries()?, None::<&[u8]>, None::<&[u8]>);
        Ok(())
    });
    compacted.unwrap();
    log.write(&[put(2000, 2), put(2001, 2)]).unwrap();
    log.sync().unwrap();
    let synced: std::collections::BTreeMap<_, _> = files(temp.path(), "log")
        .into_iter()
        .map(|path| {
            (
                path.file_name().unwrap().to_owned(),
                std::fs::metadata(&path).unwrap().len(),
            )
        })
        .collect();
    let record = b"p"[..].into();
    log.write(&[LogOp::Purge { upto: 2000, record }]).unwrap();

    let after_loss = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(temp.path()).unwrap() {
        let (from, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
        let to = after_loss.path().join(&name);
        std::fs::copy(from, &to).unwrap();
        if let Some(length) = synced.get(&name) {
            std::fs::OpenOptions::new()
                .write(true)
                .open(&to)
                .unwrap()
                .set_len(*length)
                .unwrap();
        }
    }
    let log_after_loss = RocksLog::open(after_loss.path()).unwrap();
    assert_eq!(log_after_loss.recover().unwrap().purged, None);
    assert_eq!(log_after_loss.read(1..2002, usize::MAX).unwrap().len(), 2001);

    log.sync().unwrap();
    assert!(files(temp.path(), "sst").is_empty(), "the space is not freed");
    assert_eq!(log.read(1..2002, usize::MAX).unwrap().len(), 1);
}

#[test]
fn corruption_before_the_tail_fails_the_open() {
    let temp = tempfile::tempdir().unwrap();
    let log = RocksLog::open(temp.path()).unwrap();
    for index in 1..50 {
        log.write(&[put(index, 1)]).unwrap();
    }
    log.sync().unwrap();
    drop(log);
    let wal = files(temp.path(), "log").pop().unwrap();
    let mut bytes = std::fs::read(&wal).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    std::fs::write(&wal, bytes).unwrap();

    assert!(RocksLog::open(temp.path()).is_err());
}

#[test]
fn corrupt_table_fails_the_next_open_after_it_has_failed_a_read_or_a_write() {
    let read: fn(&RocksLog) -> io::Result<()> = |log| log.read(1..1001, usize::MAX).map(drop);
    let compact_purged_entries: fn(&RocksLog) -> io::Result<()> = |log| {
        let record = b"p"[..].into();
        log.write(&[LogOp::Purge { upto: 990, record }]).unwrap();
        log.with_database(|log| {
            log.db.compact_range_cf(log.entries()?, None::<&[u8]>, None::<&[u8]>);
            Ok(())
        })?;
        log.write(&[put(1001, 1)])
    };
    for fail in [read, compact_purged_entries] {
        let temp = tempfile::tempdir().unwrap();
        let log = RocksLog::open(temp.path()).unwrap();
        let all: Vec<_> = (1..1001).map(|index| put(index, 1)).collect();
        log.write(&all).unwrap();
        flush(&log);
        drop(log);
        let table = files(temp.path(), "sst").pop().unwrap();
        let intact = std::fs::read(&table).unwrap();
        let mut flipped = intact.clone();
        flipped[intact.len() / 3] ^= 1;
        std::fs::write(&table, flipped).unwrap();

        let failure = fail(&RocksLog::open(temp.path()).unwrap()).unwrap_err();
        assert_eq!(failure.kind(), io::ErrorKind::InvalidData);
        let refusal = RocksLog::open(temp.path()).map(drop).unwrap_err();
        assert!(crate::OpenError::log(refusal).is_lost_disk());

        // A read error that does not repeat costs no disk.
        std::fs::write(&table, intact).unwrap();
        RocksLog::open(temp.path()).unwrap();
        assert!(!temp.path().join("CHECK").exists());
    }
}
