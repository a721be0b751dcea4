//! Tests that every [`BlobStore`] must pass. An adapter's tests call [`run`] with a harness that can corrupt its data.

use std::assert_matches;

use meta::Gen;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use oci::Digest;
use proptest::prelude::{Strategy, prop_oneof};
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, TestRunner};
use proto::report::BlobCount;

use super::{BlobKey, BlobStat, BlobStore, CHUNK_BYTES, ReadError, WriteError};

const CHUNK: usize = CHUNK_BYTES as usize;

/// A blob store, and ways to crash it and corrupt its data.
#[async_trait::async_trait]
pub(crate) trait Harness: Send + Sync {
    /// Returns the open blob store.
    fn store(&self) -> Arc<dyn BlobStore>;
    /// Opens the blob store again as after a crash, without a clean shutdown.
    async fn reopen(&mut self, quota_bytes: Option<u64>);
    /// Flips a bit of the byte `at` of a committed blob.
    fn flip_data(&self, key: &BlobKey, at: u64);
    /// Flips a bit of the checksums of a committed blob.
    fn flip_sums(&self, key: &BlobKey);
}

/// Runs all tests, each on a new blob store.
pub(crate) async fn run<H: Harness>(new: impl AsyncFn() -> H) {
    blobs_are_visible_only_when_committed(&new().await).await;
    blob_with_wrong_digest_is_removed(new().await).await;
    unknown_digest_algorithms_are_refused(&new().await).await;
    any_range_can_be_read(&new().await).await;
    unfinished_blobs_can_be_read(&new().await).await;
    parts_are_written_in_any_order_and_never_replaced(&new().await).await;
    open_readers_survive_a_delete(&new().await).await;
    list_is_paged_in_key_order(&new().await).await;
    newest_generation_is_found(&new().await).await;
    total_counts_all_replicas(new().await).await;
    corrupt_data_is_never_returned(&new().await).await;
    token_changes_when_a_copy_is_gone(&new().await).await;
    changed_replicas_are_noted(&new().await).await;
    corrupt_checksums_are_detected(new().await).await;
    only_committed_blobs_survive_a_crash(new().await).await;
    full_store_refuses_blobs_and_removes_partial_ones(new().await).await;
}

/// Returns bytes without a pattern, the same for each call with this length.
pub(crate) fn content(length: usize) -> Bytes {
    testkit::random_bytes(length, 1)
}

/// Returns the key of `content`, with `counter` in its generation.
pub(crate) fn key_of(content: &[u8], counter: u64) -> BlobKey {
    key(Digest::sha256(content), counter)
}

fn key(digest: Digest, counter: u64) -> BlobKey {
    let generation = Gen {
        epoch: 1,
        node: meta::NodeId::new(2),
        boot_count: 3,
        counter,
    };
    BlobKey { digest, generation }
}

/// Stores `content` in several appends.
pub(crate) async fn put(store: &dyn BlobStore, key: &BlobKey, content: &Bytes) -> BlobStat {
    let size = content.len() as u64;
    let mut writer = store.begin_write(key, Some(size)).await.unwrap();
    for start in (0..content.len()).step_by(300_000) {
        let piece = content.slice(start..content.len().min(start + 300_000));
        let (head, tail) = piece.split_at(piece.len() / 3);
        let batch = vec![Bytes::copy_from_slice(head), Bytes::new(), Bytes::copy_from_slice(tail)];
        writer.append(batch).await.unwrap();
    }
    writer.verify().unwrap().commit().await.unwrap()
}

/// Reads a complete range.
pub(crate) async fn get(store: &dyn BlobStore, key: &BlobKey, range: Range<u64>) -> Result<Vec<u8>, ReadError> {
    let reader = store.open(key).await?;
    let pieces: Vec<Bytes> = reader.read(range).try_collect().await?;
    assert!(pieces.iter().all(|piece| !piece.is_empty() && piece.len() <= CHUNK));
    Ok(pieces.concat())
}

async fn blobs_are_visible_only_when_committed(harness: &impl Harness) {
    let store = harness.store();
    for length in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK + 17] {
        let content = content(length);
        let key = key_of(&content, length as u64);
        let size_bytes = length as u64;
        let mut writer = store.begin_write(&key, None).await.unwrap();
        writer.append(vec![content.clone()]).await.unwrap();
        assert_eq!(store.stat(&key).await.unwrap(), None, "visible before commit");
        assert_matches!(store.open(&key).await.err(), Some(ReadError::NotFound(_)));
        let verified = writer.verify().unwrap();
        assert_eq!(store.find(&key.digest).await.unwrap(), None, "visible before commit");

        let stat = verified.commit().await.unwrap();
        let expected = BlobStat {
            key: key.clone(),
            size_bytes,
        };
        assert_eq!(stat, expected);
        assert_eq!(store.stat(&key).await.unwrap(), Some(expected));
        assert_eq!(get(&*store, &key, 0..size_bytes).await.unwrap(), content);
        assert_eq!(put(&*store, &key, &content).await, stat, "committing again succeeds");
    }
}

async fn blob_with_wrong_digest_is_removed(mut harness: impl Harness) {
    harness.reopen(Some(CHUNK_BYTES)).await;
    let store = harness.store();
    let key = key_of(b"expected content", 1);
    let other = content(CHUNK);
    let mut writer = store.begin_write(&key, None).await.unwrap();
    writer.append(vec![other.clone()]).await.unwrap();
    assert_eq!(writer.verify().err().unwrap().expected, key.digest);
    assert_eq!(store.find(&key.digest).await.unwrap(), None);
    // Its space is free again.
    put(&*store, &key_of(&other, 2), &other).await;
}

async fn unknown_digest_algorithms_are_refused(harness: &impl Harness) {
    let key = key("blake3:abcdef".parse().unwrap(), 1);
    let refused = harness.store().begin_write(&key, None).await.err().unwrap();
    assert_matches!(refused, WriteError::Unsupported(_));
}

async fn any_range_can_be_read(harness: &impl Harness) {
    let store = harness.store();
    let content = content(3 * CHUNK + 4321);
    let size = content.len() as u64;
    let key = key_of(&content, 1);
    put(&*store, &key, &content).await;
    let border = prop_oneof![
        0..=size,
        (0..4u64, 0..3u64).prop_map(|(n, d)| (n * CHUNK_BYTES + d).saturating_sub(1))
    ];
    let ranges = (border.clone(), border).prop_map(|(a, b)| a.min(b)..a.max(b));
    let mut runner = TestRunner::new(Config::with_cases(64));
    for _ in 0..64 {
        let range = ranges.new_tree(&mut runner).unwrap().current();
        let expected = &content[range.start as usize..range.end as usize];
        let got = get(&*store, &key, range.clone()).await.unwrap();
        assert!(got == expected, "range {range:?}");
    }
    let beyond = get(&*store, &key, 5..size + 1).await.unwrap_err();
    assert_matches!(beyond, ReadError::OutOfRange { .. });
}

async fn unfinished_blobs_can_be_read(harness: &impl Harness) {
    let store = harness.store();
    let content = content(3 * CHUNK + 100);
    let key = key_of(&content, 1);
    let mut writer = store.begin_write(&key, None).await.unwrap();
    let partial = writer.partial();
    let mut from = 0;
    for to in [10, CHUNK - 1, 2 * CHUNK + 5, content.len()] {
        writer.append(vec![content.slice(from..to)]).await.unwrap();
        from = to;
        assert_eq!(partial.readable_bytes(), to as u64);
        let readers = (0..4).map(|n| partial.read(n..to as u64).try_collect::<Vec<_>>());
        for (n, got) in futures::future::join_all(readers).await.into_iter().enumerate() {
            assert!(got.unwrap().concat() == content[n..to]);
        }
    }
    let verified = writer.verify().unwrap();
    assert_eq!(partial.readable_bytes(), content.len() as u64);
    drop(verified);
    let after: Vec<Bytes> = partial.read(0..content.len() as u64).try_collect().await.unwrap();
    assert!(after.concat() == content, "readable after its writer was dropped");
    assert_eq!(store.find(&key.digest).await.unwrap(), None);
}

async fn parts_are_written_in_any_order_and_never_replaced(harness: &impl Harness) {
    let (store, content) = (harness.store(), content(5000));
    let key = key_of(&content, 1);
    let mut writer = store.begin_write(&key, None).await.unwrap();
    let sparse = writer.sparse();
    assert_eq!(sparse.write(3000, content.slice(3000..4000)).await.unwrap(), 1000);
    assert_eq!(sparse.write(1000, content.slice(1000..)).await.unwrap(), 2000);
    assert_eq!(sparse.read(999..2000).await, None);
    writer.append(vec![content.slice(..1500)]).await.unwrap();
    for offset in [0, 1499, 1500, 3999] {
        assert_eq!(sparse.write(offset, Bytes::from("wrong")).await.unwrap(), 0);
    }
    assert_eq!(sparse.extents().first(), Some(&(1500..4000)));
    let written = sparse.read(1500..5000).await.unwrap();
    writer.append_written(vec![written]).await.unwrap();
    writer.append(vec![content.slice(4000..)]).await.unwrap();
    writer.verify().unwrap().commit().await.unwrap();
    let stored: Vec<Bytes> = store
        .open(&key)
        .await
        .unwrap()
        .read(0..5000)
        .try_collect()
        .await
        .unwrap();
    assert!(stored.concat() == content);
}

async fn open_readers_survive_a_delete(harness: &impl Harness) {
    let store = harness.store();
    let content = content(4 * CHUNK);
    let key = key_of(&content, 1);
    put(&*store, &key, &content).await;
    let mut stream = store.open(&key).await.unwrap().read(0..content.len() as u64);
    let first = stream.next().await.unwrap().unwrap();
    assert!(store.delete(&key).await.unwrap());
    assert!(!store.delete(&key).await.unwrap());
    assert_eq!(store.find(&key.digest).await.unwrap(), None);
    let rest: Vec<Bytes> = stream.try_collect().await.unwrap();
    assert!([&first[..], &rest.concat()].concat() == content);
}

async fn list_is_paged_in_key_order(harness: &impl Harness) {
    let store = harness.store();
    let mut keys = Vec::new();
    for n in 0..5u8 {
        let content = Bytes::from(vec![n; 10]);
        keys.push(put(&*store, &key_of(&content, 1), &content).await.key);
    }
    keys.sort();
    let mut listed = Vec::new();
    loop {
        let page = store.list(listed.last(), 2).await.unwrap();
        if page.is_empty() {
            break;
        }
        assert!(page.len() <= 2);
        listed.extend(page.into_iter().map(|stat| stat.key));
    }
    assert_eq!(listed, keys);
}

async fn total_counts_all_replicas(mut harness: impl Harness) {
    let store = harness.store();
    let content = content(10);
    let keys = [1, 2, 3].map(|counter| key_of(&content, counter));
    for key in keys.iter().chain([&keys[0]]) {
        put(&*store, key, &content).await;
    }
    assert_eq!(store.total(), BlobCount { count: 3, bytes: 30 });
    store.delete(&keys[0]).await.unwrap();
    store.quarantine(&keys[1], "test").await.unwrap();
    assert_eq!(store.total(), BlobCount { count: 1, bytes: 10 });
    drop(store);
    harness.reopen(None).await;
    assert_eq!(harness.store().total(), BlobCount { count: 1, bytes: 10 });
}

async fn newest_generation_is_found(harness: &impl Harness) {
    let store = harness.store();
    let content = content(10);
    for counter in [2, 10, 9] {
        put(&*store, &key_of(&content, counter), &content).await;
    }
    let newest = store.find(&Digest::sha256(&content)).await.unwrap().unwrap();
    assert_eq!(newest.key.generation.counter, 10);
    store.delete(&newest.key).await.unwrap();
    let newest = store.find(&Digest::sha256(&content)).await.unwrap().unwrap();
    assert_eq!(newest.key.generation.counter, 9);
}

async fn corrupt_data_is_never_returned(harness: &impl Harness) {
    let store = harness.store();
    let content = content(3 * CHUNK);
    let key = key_of(&content, 1);
    put(&*store, &key, &content).await;
    let reader = store.open(&key).await.unwrap();
    harness.flip_data(&key, CHUNK_BYTES + 7);
    let intact_chunk: Vec<Bytes> = reader.read(0..CHUNK_BYTES).try_collect().await.unwrap();
    assert!(intact_chunk.concat() == content[..CHUNK]);
    // Not even a correct byte of the same chunk is returned.
    let reader = store.open(&key).await.unwrap();
    let corrupt = reader.read(CHUNK_BYTES + 100..CHUNK_BYTES + 101).next().await.unwrap();
    assert_matches!(corrupt, Err(ReadError::Corrupt { .. }));
    assert_eq!(store.find(&key.digest).await.unwrap(), None, "quarantined");
    assert_matches!(store.open(&key).await.err(), Some(ReadError::NotFound(_)));
}

async fn token_changes_when_a_copy_is_gone(harness: &impl Harness) {
    let store = harness.store();
    let contents = [10, 11, 12].map(content);
    let [deleted, quarantined, corrupt] = contents.each_ref().map(|content| key_of(content, 1));
    let token = || store.copies_token().unwrap();
    let mut tokens = vec![token()];
    for content in &contents {
        put(&*store, &key_of(content, 1), content).await;
        get(&*store, &key_of(content, 1), 0..10).await.unwrap();
    }
    assert_eq!(tokens, [token()], "all copies are there");
    store.delete(&deleted).await.unwrap();
    tokens.push(token());
    store.quarantine(&quarantined, "test").await.unwrap();
    tokens.push(token());
    harness.flip_data(&corrupt, 7);
    get(&*store, &corrupt, 0..10).await.unwrap_err();
    tokens.push(token());
    store.delete(&deleted).await.unwrap();
    assert_eq!(tokens.last(), Some(&token()), "there was no copy");
    let distinct: std::collections::BTreeSet<_> = tokens.iter().collect();
    assert_eq!(distinct.len(), 4, "{tokens:?}");
}

async fn changed_replicas_are_noted(harness: &impl Harness) {
    let store = harness.store();
    let contents = [10, 11, 12, 13].map(content);
    let [deleted, quarantined, corrupt, intact] = contents.each_ref().map(|content| key_of(content, 1));
    let changed = || store.take_changed_replicas().unwrap().into_iter().collect::<Vec<_>>();
    for content in &contents {
        put(&*store, &key_of(content, 1), content).await;
    }
    assert_eq!(changed().len(), 4, "stored");
    store.delete(&deleted).await.unwrap();
    assert_eq!(changed(), [deleted.digest]);
    store.quarantine(&quarantined, "test").await.unwrap();
    assert_eq!(changed(), [quarantined.digest]);
    harness.flip_data(&corrupt, 7);
    get(&*store, &corrupt, 0..10).await.unwrap_err();
    assert_eq!(changed(), [corrupt.digest]);
    get(&*store, &intact, 0..10).await.unwrap();
    assert!(changed().is_empty());
}

async fn corrupt_checksums_are_detected(mut harness: impl Harness) {
    let content = content(2 * CHUNK);
    let key = key_of(&content, 1);
    put(&*harness.store(), &key, &content).await;
    harness.flip_sums(&key);
    harness.reopen(None).await;
    let corrupt = get(&*harness.store(), &key, 0..1).await.unwrap_err();
    assert_matches!(corrupt, ReadError::Corrupt { .. });
    assert_eq!(harness.store().find(&key.digest).await.unwrap(), None, "quarantined");
}

async fn only_committed_blobs_survive_a_crash(mut harness: impl Harness) {
    let store = harness.store();
    let (committed, unfinished, verified) = (content(CHUNK + 5), content(CHUNK + 6), content(CHUNK + 7));
    put(&*store, &key_of(&committed, 1), &committed).await;
    let mut writer = store.begin_write(&key_of(&unfinished, 2), None).await.unwrap();
    writer.append(vec![unfinished.slice(..CHUNK)]).await.unwrap();
    let mut verified_blob = store.begin_write(&key_of(&verified, 3), None).await.unwrap();
    verified_blob.append(vec![verified.clone()]).await.unwrap();
    let verified_blob = verified_blob.verify().unwrap();
    std::mem::forget((writer, verified_blob));
    drop(store);

    harness.reopen(None).await;
    let store = harness.store();
    let listed = store.list(None, 10).await.unwrap();
    assert_eq!(
        listed.into_iter().map(|stat| stat.key).collect::<Vec<_>>(),
        [key_of(&committed, 1)]
    );
    let got = get(&*store, &key_of(&committed, 1), 0..committed.len() as u64)
        .await
        .unwrap();
    assert!(got == committed);
}

async fn full_store_refuses_blobs_and_removes_partial_ones(mut harness: impl Harness) {
    harness.reopen(Some(2 * CHUNK_BYTES)).await;
    let store = harness.store();
    let (small, large) = (content(CHUNK), content(CHUNK + 1));
    put(&*store, &key_of(&small, 1), &small).await;

    let refused = store
        .begin_write(&key_of(&large, 2), Some(CHUNK_BYTES + 1))
        .await
        .err()
        .unwrap();
    assert_matches!(
        refused,
        WriteError::NoSpace {
            free_bytes: CHUNK_BYTES,
            ..
        },
        "{refused}"
    );
    let mut writer = store.begin_write(&key_of(&large, 2), None).await.unwrap();
    let partial = writer.partial();
    writer.append(vec![large.slice(..CHUNK)]).await.unwrap();
    let full = writer.append(vec![large.slice(CHUNK..)]).await.unwrap_err();
    assert_matches!(full, WriteError::NoSpace { .. });
    assert_eq!(
        writer.into_verifier().finish(),
        Ok(()),
        "its hash covers what was not stored"
    );
    let before: Vec<Bytes> = partial.read(0..CHUNK_BYTES).try_collect().await.unwrap();
    assert!(before.concat() == large[..CHUNK], "readers keep what was written");
    assert_eq!(store.find(&Digest::sha256(&large)).await.unwrap(), None);

    store.delete(&key_of(&small, 1)).await.unwrap();
    let two_chunks = content(2 * CHUNK);
    put(&*store, &key_of(&two_chunks, 3), &two_chunks).await;
}
