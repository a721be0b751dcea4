//! Tests of fills with scripted sources and paused time.

mod faults;
mod kit;
mod properties;
mod ranges;
mod registry;
mod unstored;

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;

use self::kit::{Kit, Script, Step, read_all, read_until_error};
use super::flight::TAIL_BYTES;
use super::*;
use crate::blob_store::local::{LocalBlobStore, LocalOptions};
use crate::blob_store::memory::MemoryBlobStore;
use crate::blob_store::suite::{content, get, key_of, put};

const MIB: usize = 1 << 20;

#[tokio::test(start_paused = true)]
async fn many_readers_share_one_fetch() {
    let kit = Kit::new();
    let content = content(5 * MIB + 3);
    let script = Script::of(&content).send(MIB).sleep(1).send(3 * MIB).sleep(1).rest();
    let readers: Vec<_> = (0..64)
        .map(|_| kit.attach(&content, [script.clone()]).unwrap())
        .collect();
    for got in join_all(readers.into_iter().map(|reader| read_all(reader.read(0, None)))).await {
        assert!(got.unwrap() == content);
    }
    assert_eq!(kit.opens(), [("source-0".to_owned(), 0)]);
}

#[tokio::test(start_paused = true)]
async fn fill_continues_after_its_reader_disconnects() {
    let kit = Kit::new();
    let content = content(3 * MIB);
    let script = Script::of(&content).send(MIB).sleep(5).rest();
    let mut stream = kit.attach(&content, [script]).unwrap().read(0, None);
    stream.next().await.unwrap().unwrap();
    drop(stream);
    let filled = kit.committed().await;
    assert_eq!(filled.blob.size_bytes, content.len() as u64);
    assert_eq!(filled.source, Some(SourceName::Node(0)));
    assert_eq!(filled.repository.to_string(), "reg.example/app");
    let stored = get(&kit.store, &filled.blob.key, 0..content.len() as u64)
        .await
        .unwrap();
    assert!(stored == content);
}

#[tokio::test(start_paused = true)]
async fn committed_blob_is_in_the_store_and_no_longer_in_flight() {
    let kit = Kit::new();
    let content = content(10);
    kit.attach(&content, [Script::of(&content).rest()]).unwrap();
    let filled = kit.committed().await;
    assert_eq!(
        kit.store.find(&filled.blob.key.digest).await.unwrap(),
        Some(filled.blob)
    );
    assert_eq!(kit.fills.status(), []);
    assert!(kit.fills.attach_in_flight(&Digest::sha256(&content)).is_none());
}

#[tokio::test(start_paused = true)]
async fn end_of_a_fill_can_be_awaited() {
    let kit = Kit::new();
    let (stored, failed) = (content(10), content(20));
    kit.fills.ended(&Digest::sha256(&stored)).await;
    kit.attach(&stored, [Script::of(&stored).sleep(5).rest()]).unwrap();
    kit.fills.ended(&Digest::sha256(&stored)).await;
    assert!(kit.store.find(&Digest::sha256(&stored)).await.unwrap().is_some());
    kit.attach(&failed, [Script::refusing(PullError::NotFound)]).unwrap();
    kit.fills.ended(&Digest::sha256(&failed)).await;
    assert_eq!(kit.fills.status(), []);
}

#[tokio::test(start_paused = true)]
async fn blob_stored_in_the_meantime_is_read_from_the_store() {
    let kit = Kit::new();
    let content = content(2 * MIB);
    put(&kit.store, &key_of(&content, 1), &content).await;
    let mut reader = kit.attach(&content, [Script::of(&content).rest()]).unwrap();
    assert_eq!(reader.first_byte().await.unwrap(), Some(content.len() as u64));
    assert!(read_all(reader.read(5, None)).await.unwrap() == content[5..]);
    assert_eq!(kit.opens(), []);
}

#[tokio::test(start_paused = true)]
async fn late_reader_gets_bytes_that_are_no_longer_in_memory() {
    let kit = Kit::new();
    let content = content(8 * MIB);
    let script = Script::of(&content).send(6 * MIB).sleep(10).rest();
    let first = kit.attach(&content, [script.clone()]).unwrap().read(0, None);
    let mut first = first.take(5);
    while first.next().await.is_some() {}
    let from_start = kit.attach(&content, [script.clone()]).unwrap().read(0, None);
    let from_offset = kit.attach(&content, [script]).unwrap().read(7 * MIB as u64, None);
    let (start, offset) = tokio::join!(read_all(from_start), read_all(from_offset));
    assert!(start.unwrap() == content);
    assert!(offset.unwrap() == content[7 * MIB..]);
    assert_eq!(kit.opens().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn bytes_are_streamed_as_they_arrive_except_for_the_tail() {
    let kit = Kit::new();
    let content = content(MIB);
    let script = Script::of(&content).send(1000).sleep(10).send(MIB - 1).sleep(10).rest();
    let started = tokio::time::Instant::now();
    let mut reader = kit.attach(&content, [script]).unwrap();
    assert_eq!(reader.first_byte().await.unwrap(), Some(MIB as u64));
    assert_eq!(started.elapsed(), Duration::ZERO);
    let mut stream = reader.read(0, None);
    let mut got = 0;
    while got < MIB {
        let bytes = stream.next().await.unwrap().unwrap();
        got += bytes.len();
        let expected_at = match got {
            0..=1000 => 0,
            _ if got as u64 <= MIB as u64 - TAIL_BYTES => 10,
            _ => 20,
        };
        assert_eq!(started.elapsed().as_secs(), expected_at, "{got} bytes");
    }
    assert!(stream.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn range_waits_only_for_its_own_bytes_unless_it_ends_the_blob() {
    let kit = Kit::new();
    let content = content(2 * MIB);
    let script = Script::of(&content).send(MIB).sleep(10).rest();
    let started = tokio::time::Instant::now();
    for (part, expected_at) in [(100..2000, 0), (MIB..MIB + 10, 10), (2000..2 * MIB, 10)] {
        let (start, end) = (part.start as u64, part.end as u64);
        let reader = kit.attach(&content, [script.clone()]).unwrap();
        assert!(read_all(reader.read(start, Some(end))).await.unwrap() == content[part]);
        assert_eq!(started.elapsed().as_secs(), expected_at);
    }
}

#[tokio::test(start_paused = true)]
async fn blob_of_unknown_length_is_fetched() {
    for length in [0, 1, TAIL_BYTES as usize, 2 * MIB + 1] {
        let kit = Kit::new();
        let content = content(length);
        let script = Script::of(&content).total(None).rest();
        let mut reader = kit.attach_sized(&content, None, [script]).unwrap();
        reader.first_byte().await.unwrap();
        assert!(read_all(reader.read(0, None)).await.unwrap() == content);
        assert_eq!(kit.committed().await.blob.size_bytes, length as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn range_that_starts_beyond_the_end_is_an_error() {
    let kit = Kit::new();
    let content = content(100);
    let reader = kit.attach(&content, [Script::of(&content).rest()]).unwrap();
    let error = read_all(reader.read(101, None)).await.unwrap_err();
    assert!(error.to_string().contains("ends at 100 bytes"), "{error}");
    let reader = kit.attach(&content, [Script::of(&content).rest()]).unwrap();
    assert_eq!(read_all(reader.read(100, None)).await.unwrap(), b"");
}

#[tokio::test(start_paused = true)]
async fn status_shows_the_progress_of_a_fill() {
    let kit = Kit::new();
    let content = content(MIB);
    let script = Script::of(&content).send(1000).sleep(60).rest();
    let mut reader = kit.attach(&content, [script]).unwrap();
    reader.first_byte().await.unwrap();
    let status = kit.fills.status();
    let expected = FillStatus {
        digest: Digest::sha256(&content),
        done_bytes: 1000,
        ahead_bytes: 0,
        total_bytes: Some(MIB as u64),
        repository: Some("reg.example/app".parse().unwrap()),
        source: Some(SourceName::Node(0)),
        running_for: Duration::ZERO,
        n_readers: 1,
        has_client: false,
        is_storing: true,
    };
    assert_eq!(status, [expected]);
}

#[tokio::test(start_paused = true)]
async fn fills_beyond_the_limit_wait_as_long_as_they_have_a_reader() {
    let kit = Kit::with_limits(FillLimits {
        fills_max: 1,
        ..FillLimits::default()
    });
    let (one, two) = (content(10), content(11));
    let first = kit.attach(&one, [Script::of(&one).sleep(5).rest()]).unwrap();
    let began = tokio::time::Instant::now();
    let second = kit.attach(&two, [Script::of(&two).rest()]).unwrap();
    let three = content(12);
    drop(kit.attach(&three, [Script::of(&three).rest()]).unwrap());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(kit.fills.n_queued(), 1);
    assert!(read_all(second.read(0, None)).await.unwrap() == two);
    assert_eq!(began.elapsed().as_secs(), 5);
    assert!(read_all(first.read(0, None)).await.unwrap() == one);
}

#[tokio::test(start_paused = true)]
async fn unresponsive_registries_leave_slots_for_others() {
    let kit = Kit::with_limits(FillLimits {
        fills_max: 16,
        ..FillLimits::default()
    });
    let content_of = |host: usize, n: usize| content(100 * host + n + 1);
    let mut waiting = Vec::new();
    for host in 0..3 {
        let repository = format!("r{host}.example/team/app");
        let silent = |n| {
            let content = content_of(host, n);
            kit.attach_as(&repository, &content, [Script::of(&content).sleep(200).rest()])
        };
        waiting.extend((0..20).map(|n| silent(n).unwrap()));
    }
    let began = tokio::time::Instant::now();
    let other = content(10_000);
    let reader = kit
        .attach_as("quay.io/a/b", &other, [Script::of(&other).rest()])
        .unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == other);
    assert_eq!(began.elapsed().as_secs(), 0);
}

#[tokio::test(start_paused = true)]
async fn late_readers_of_fills_with_small_buffers_get_every_byte() {
    let kit = Kit::with_limits(FillLimits::default());
    let contents: Vec<_> = (0..buffers::LARGE_MAX + 2).map(|n| content(700_000 + n)).collect();
    let attach = |content| {
        kit.attach(content, [Script::of(content).send(600_000).sleep(5).rest()])
            .unwrap()
    };
    let readers: Vec<_> = contents.iter().map(attach).collect();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let read = futures::future::join_all(readers.into_iter().map(|reader| read_all(reader.read(0, None)))).await;
    assert!(
        read.into_iter()
            .zip(&contents)
            .all(|(read, content)| read.unwrap() == *content)
    );
}

#[tokio::test(start_paused = true)]
async fn stopping_process_finishes_only_fills_with_readers() {
    let kit = Kit::new();
    let (read, unread) = (content(MIB), content(MIB + 1));
    let reader = kit.attach(&read, [Script::of(&read).sleep(5).rest()]).unwrap();
    kit.attach(&unread, [Script::of(&unread).sleep(5).rest()]).unwrap();
    let (stopped, got) = tokio::join!(kit.tasks.stop(Duration::from_secs(8)), read_all(reader.read(0, None)));
    assert_eq!(stopped, Ok(()));
    assert!(got.unwrap() == read);
    assert_eq!(kit.store.find(&Digest::sha256(&unread)).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn next_fill_works_after_a_panic() {
    let kit = Kit::new();
    let content = content(MIB);
    let script = Script::of(&content).send(1000).step(Step::Panic);
    let reader = kit.attach(&content, [script]).unwrap();
    let (_, error) = read_until_error(reader.read(0, None)).await;
    assert!(error == stopped(), "{error}");
    let reader = kit.attach(&content, [Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
}

#[tokio::test(start_paused = true)]
async fn fill_into_files_serves_early_and_late_readers() {
    let root = tempfile::TempDir::new().unwrap();
    let store = LocalBlobStore::open(root.path(), LocalOptions::default())
        .await
        .unwrap();
    let kit = Kit::over(
        Arc::new(store.clone()),
        MemoryBlobStore::default(),
        FillLimits::default(),
    );
    let content = content(9 * MIB + 5);
    let script = Script::of(&content).send(6 * MIB).sleep(10).rest();
    let early = kit.attach(&content, [script.clone()]).unwrap();
    let late = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let late = kit.attach(&content, [script.clone()]).unwrap();
        read_all(late.read(1, None)).await
    };
    let (early, late) = tokio::join!(read_all(early.read(0, None)), late);
    assert!(early.unwrap() == content);
    assert!(late.unwrap() == content[1..]);
    let filled = kit.committed().await;
    let stored = get(&store, &filled.blob.key, 0..content.len() as u64).await.unwrap();
    assert!(stored == content);
    assert_eq!(kit.opens().len(), 1);
}
