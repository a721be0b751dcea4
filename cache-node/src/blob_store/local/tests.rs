//! The common test suite, and tests of what only a store of files does.

use std::assert_matches;
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use futures::TryStreamExt;
use tempfile::TempDir;

use super::*;
use crate::blob_store::suite::{self, Harness, content, key_of, put};
use crate::blob_store::{BlobStore, CHUNK_BYTES};

struct LocalHarness {
    root: TempDir,
    store: LocalBlobStore,
}

impl LocalHarness {
    async fn new() -> Self {
        let root = TempDir::new().unwrap();
        let store = open(root.path(), None).await;
        Self { root, store }
    }

    fn files(&self, directory: &str) -> Vec<PathBuf> {
        layout::entries(&self.root.path().join(directory)).unwrap()
    }
}

async fn open(root: &Path, quota_bytes: Option<u64>) -> LocalBlobStore {
    let options = LocalOptions {
        quota_bytes,
        reserve_bytes: Some(0),
        ..LocalOptions::default()
    };
    LocalBlobStore::open(root, options).await.unwrap()
}

fn flip(path: &Path, at: u64) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at as usize] ^= 1;
    // In place, like a failing disk, as readers have the file open.
    let file = fs::File::options().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &bytes[at as usize..=at as usize], at).unwrap();
}

#[async_trait]
impl Harness for LocalHarness {
    fn store(&self) -> Arc<dyn BlobStore> {
        Arc::new(self.store.clone())
    }

    async fn reopen(&mut self, quota_bytes: Option<u64>) {
        self.store = open(self.root.path(), quota_bytes).await;
    }

    fn flip_data(&self, key: &BlobKey, at: u64) {
        flip(&self.store.shared.layout.data(key), at);
    }

    fn flip_sums(&self, key: &BlobKey) {
        flip(&self.store.shared.layout.sums(key), 25);
    }
}

#[tokio::test]
async fn local_store_passes_the_suite() {
    suite::run(LocalHarness::new).await;
}

#[tokio::test]
async fn temporary_files_of_a_crash_are_removed() {
    let mut harness = LocalHarness::new().await;
    let content = content(10);
    let writer = harness.store.begin_write(&key_of(&content, 1), None).await.unwrap();
    std::mem::forget(writer);
    assert_eq!(harness.files("tmp").len(), 1);
    harness.reopen(None).await;
    assert!(harness.files("tmp").is_empty());
}

#[tokio::test]
async fn data_without_checksums_is_quarantined_and_checksums_without_data_are_removed() {
    let mut harness = LocalHarness::new().await;
    let (without_sums, without_data) = (content(10), content(11));
    for content in [&without_sums, &without_data] {
        put(&harness.store, &key_of(content, 1), content).await;
    }
    let layout = &harness.store.shared.layout;
    let orphaned_sums = layout.sums(&key_of(&without_data, 1));
    fs::remove_file(layout.sums(&key_of(&without_sums, 1))).unwrap();
    fs::remove_file(layout.data(&key_of(&without_data, 1))).unwrap();

    harness.reopen(None).await;
    assert_eq!(harness.store.list(None, 10).await.unwrap(), []);
    assert_eq!(harness.files("corrupt").len(), 1);
    assert!(!orphaned_sums.exists());
}

#[tokio::test]
async fn truncated_and_missing_files_are_corrupt() {
    let mut harness = LocalHarness::new().await;
    let content = content(CHUNK_BYTES as usize + 5);
    let (truncated, missing) = (key_of(&content, 1), key_of(&content, 2));
    for key in [&truncated, &missing] {
        put(&harness.store, key, &content).await;
    }
    let token = harness.store.copies_token();
    harness.store.take_changed_replicas();
    let layout = &harness.store.shared.layout;
    let file = fs::File::options().write(true).open(layout.data(&truncated)).unwrap();
    file.set_len(CHUNK_BYTES).unwrap();
    fs::remove_file(layout.data(&missing)).unwrap();
    for key in [&truncated, &missing] {
        let error = harness.store.open(key).await.err().unwrap();
        assert_matches!(error, ReadError::Corrupt { .. });
        let changed = harness.store.take_changed_replicas();
        assert_eq!(changed, Some([key.digest.clone()].into()), "it is replaced at once");
    }
    assert_eq!(harness.store.list(None, 10).await.unwrap(), []);
    let token_after = harness.store.copies_token();
    assert_ne!(token_after, token);
    harness.reopen(None).await;
    assert_ne!(
        harness.store.copies_token(),
        token_after,
        "files may be gone after a restart"
    );
}

#[tokio::test]
async fn check_finds_a_deleted_file_that_a_reader_has_open() {
    let harness = LocalHarness::new().await;
    let content = content(CHUNK_BYTES as usize + 5);
    let key = key_of(&content, 1);
    put(&harness.store, &key, &content).await;
    let open_before = harness.store.open(&key).await.unwrap();
    let checked = harness.store.open_to_check(&key).await.unwrap();
    let bytes: Vec<Bytes> = checked.read(0..content.len() as u64).try_collect().await.unwrap();
    assert!(bytes.concat() == content);
    fs::remove_file(harness.store.shared.layout.data(&key)).unwrap();
    harness.store.open(&key).await.unwrap();
    let error = harness.store.open_to_check(&key).await.err().unwrap();
    assert_matches!(error, ReadError::Corrupt { .. });
    assert_eq!(harness.store.n_quarantined(), 1);
    assert_eq!(harness.store.find(&key.digest).await.unwrap(), None);
    drop(open_before);
}

#[tokio::test]
async fn copy_is_not_found_once_its_deletion_has_begun() {
    let harness = LocalHarness::new().await;
    let content = content(10);
    let key = key_of(&content, 1);
    put(&harness.store, &key, &content).await;
    let mut deletion = harness.store.delete(&key);
    let _not_awaited = futures::poll!(&mut deletion);
    assert_eq!(harness.store.find(&key.digest).await.unwrap(), None);
    drop(deletion);
    assert!(!harness.store.delete(&key).await.unwrap());
}

#[tokio::test]
async fn quarantine_keeps_only_a_few_replicas() {
    let harness = LocalHarness::new().await;
    for n in 0..12u8 {
        let content = Bytes::from(vec![n; 8]);
        let key = key_of(&content, 1);
        put(&harness.store, &key, &content).await;
        harness.store.quarantine(&key, "test").await.unwrap();
    }
    assert_eq!(harness.files("corrupt").len(), 16);
}

#[tokio::test]
async fn quarantine_takes_a_hundredth_of_the_quota_at_most() {
    let mut harness = LocalHarness::new().await;
    harness.reopen(Some(1_000_000)).await;
    for length in [6000, 6001, 20_000] {
        let content = content(length);
        let key = key_of(&content, 1);
        put(&harness.store, &key, &content).await;
        harness.store.quarantine(&key, "test").await.unwrap();
    }
    let files = fs::read_dir(harness.store.shared.layout.corrupt()).unwrap();
    let sizes = files.map(|file| file.unwrap().metadata().unwrap().len());
    assert_eq!(sizes.filter(|size| *size >= 6000).count(), 1);
}

#[tokio::test]
async fn readers_of_a_blob_share_a_descriptor_and_open_blobs_are_limited() {
    let root = TempDir::new().unwrap();
    let options = LocalOptions {
        open_blobs_max: 1,
        ..LocalOptions::default()
    };
    let store = LocalBlobStore::open(root.path(), options).await.unwrap();
    let (one, two) = (content(10), content(11));
    for content in [&one, &two] {
        put(&store, &key_of(content, 1), content).await;
    }
    let first = store.open(&key_of(&one, 1)).await.unwrap();
    let second = store.open(&key_of(&one, 1)).await.unwrap();
    assert_matches!(store.open(&key_of(&two, 1)).await.err(), Some(ReadError::Busy));
    let refused = store.begin_write(&key_of(&two, 2), None).await.err();
    assert_matches!(refused, Some(WriteError::Busy));
    drop((first, second));
    store.open(&key_of(&two, 1)).await.unwrap();
}

#[tokio::test]
async fn unknown_files_in_the_blob_directory_are_ignored() {
    let mut harness = LocalHarness::new().await;
    let content = content(10);
    let key = key_of(&content, 1);
    put(&harness.store, &key, &content).await;
    let unknown = harness.store.shared.layout.data(&key).with_file_name("lost+found");
    fs::write(&unknown, "x").unwrap();
    harness.reopen(None).await;
    assert_eq!(harness.store.list(None, 10).await.unwrap().len(), 1);
    assert!(unknown.exists());
}

/// Takes all buffers for whole chunks, as slow clients do.
fn occupy_buffers(store: &LocalBlobStore) -> Vec<buffer_pool::Buffer> {
    let take = |_| store.shared.buffer_pool().get(CHUNK_BYTES as usize);
    (0..buffer_pool::CHUNK_BUFFERS).map(take).collect()
}

#[tokio::test]
async fn ranges_are_read_in_small_parts_while_slow_clients_have_all_large_buffers() {
    let harness = LocalHarness::new().await;
    let (chunk, part) = (CHUNK_BYTES, buffer_pool::PART_BYTES as u64);
    let length = 2 * chunk + part + 5;
    let bytes = content(length as usize);
    let key = put(&harness.store, &key_of(&bytes, 1), &bytes).await.key;
    let _occupied = occupy_buffers(&harness.store);
    let reader = harness.store.open(&key).await.unwrap();
    let offsets = [0, 1, part, chunk - 1, chunk, chunk + 3 * part + 7, length - 5, length];
    for (start, end) in offsets
        .iter()
        .flat_map(|start| offsets.map(|end| (*start, end.max(*start))))
    {
        let slices: Vec<Bytes> = reader.read(start..end).try_collect().await.unwrap();
        assert!(slices.iter().all(|slice| (1..=part).contains(&(slice.len() as u64))));
        assert!(slices.concat() == bytes[start as usize..end as usize], "{start}..{end}");
    }
}

#[tokio::test]
async fn later_reader_of_a_chunk_in_parts_gets_no_byte_that_has_changed_since() {
    let harness = LocalHarness::new().await;
    let bytes = content(CHUNK_BYTES as usize);
    let key = put(&harness.store, &key_of(&bytes, 1), &bytes).await.key;
    let _occupied = occupy_buffers(&harness.store);
    let reader = harness.store.open(&key).await.unwrap();
    let first: Vec<Bytes> = reader.read(0..CHUNK_BYTES).try_collect().await.unwrap();
    assert!(first.concat() == bytes);
    harness.flip_data(&key, CHUNK_BYTES / 2);
    let later = reader.read(CHUNK_BYTES / 2..CHUNK_BYTES).try_next().await;
    assert_matches!(later, Err(ReadError::Corrupt { .. }));
}

#[tokio::test]
async fn wrong_byte_is_not_returned_if_a_chunk_is_read_in_parts() {
    for flips_after_first_part in [false, true] {
        let harness = LocalHarness::new().await;
        let bytes = content(CHUNK_BYTES as usize);
        let key = put(&harness.store, &key_of(&bytes, 1), &bytes).await.key;
        let _occupied = occupy_buffers(&harness.store);
        let mut slices = harness.store.open(&key).await.unwrap().read(0..CHUNK_BYTES);
        let mut received = Vec::new();
        if flips_after_first_part {
            received.extend(slices.try_next().await.unwrap().unwrap());
        }
        harness.flip_data(&key, CHUNK_BYTES / 2);
        let error = loop {
            match slices.try_next().await {
                Ok(slice) => received.extend(slice.expect("the read does not succeed")),
                Err(error) => break error,
            }
        };
        assert_matches!(error, ReadError::Corrupt { .. });
        let n_right = if flips_after_first_part { bytes.len() / 2 } else { 0 };
        assert!(received == bytes[..n_right]);
    }
}
