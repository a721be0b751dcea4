//! Tests with files on a disk. The clock is paused, and all copies are due at once.

use std::fs;

use daemon::task::TaskSet;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::blob_store::BlobKey;
use crate::blob_store::local::{LocalBlobStore, LocalOptions};
use crate::blob_store::suite::{content, key_of, put};

const MINUTE: Duration = Duration::from_secs(60);

/// A node with a few blobs on its disk.
struct Node {
    dir: TempDir,
    store: Arc<dyn BlobStore>,
    disk: watch::Sender<DiskState>,
    copies: Vec<BlobKey>,
    stop: CancellationToken,
}

impl Node {
    async fn new(n_blobs: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let mut copies = Vec::new();
        for length in 1000..1000 + n_blobs {
            let content = content(length);
            copies.push(put(&store, &key_of(&content, 1), &content).await.key);
        }
        Self {
            dir,
            store: Arc::new(store),
            disk: watch::Sender::default(),
            copies,
            stop: CancellationToken::new(),
        }
    }

    async fn restart(&mut self) {
        self.stop.cancel();
        self.stop = CancellationToken::new();
        self.store = Arc::new(open(&self.dir).await);
    }

    fn file(&self, blob: usize) -> PathBuf {
        let BlobKey { digest, generation } = &self.copies[blob];
        let directory = self.dir.path().join("store/blobs/sha256").join(&digest.encoded()[..2]);
        directory.join(format!("{}.{generation}", digest.encoded()))
    }

    fn flip_a_bit(&self, blob: usize) {
        let mut bytes = fs::read(self.file(blob)).unwrap();
        bytes[500] ^= 1;
        fs::write(self.file(blob), bytes).unwrap();
    }

    fn scrub(&self, data_dir: PathBuf, has_waiting_clients: bool) -> Scrub {
        let parts = ScrubParts {
            store: Arc::clone(&self.store),
            disk: self.disk.subscribe(),
            has_waiting_clients: Box::new(move || has_waiting_clients),
            data_dir,
            interval: Duration::ZERO,
        };
        start(parts, &Workers::new(TaskSet::new(self.stop.clone(), |_| {})))
    }

    /// Returns the numbers of the blobs that are still found after a minute.
    async fn found_after_a_minute(&self) -> Vec<usize> {
        sleep(MINUTE).await;
        let listed = self.store.list(None, 100).await.unwrap();
        let is_listed = |blob: &usize| listed.iter().any(|stat| stat.key == self.copies[*blob]);
        (0..self.copies.len()).filter(is_listed).collect()
    }
}

async fn open(dir: &TempDir) -> LocalBlobStore {
    let options = LocalOptions {
        reserve_bytes: Some(0),
        ..LocalOptions::default()
    };
    LocalBlobStore::open(dir.path().join("store"), options).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn corrupt_missing_and_mistaken_files_are_found() {
    let mut node = Node::new(6).await;
    node.flip_a_bit(0);
    fs::remove_file(node.file(1)).unwrap();
    // The file of another blob with its checksums, as after a mistake when files were restored.
    fs::copy(node.file(5), node.file(2)).unwrap();
    let sums = |blob| node.file(blob).with_added_extension("sums");
    fs::copy(sums(5), sums(2)).unwrap();
    fs::remove_file(sums(3)).unwrap();
    node.store.take_changed_replicas();

    let scrub = node.scrub(node.dir.path().to_owned(), false);
    assert_eq!(node.found_after_a_minute().await, [4, 5]);
    let replaced = node.copies[..4].iter().map(|key| key.digest.clone()).collect();
    assert_eq!(node.store.take_changed_replicas(), Some(replaced));
    let status = scrub.status();
    assert_eq!(status.bad_copies, 4);
    assert!(status.bad_copy_found_ms_ago.is_some());

    node.restart().await;
    let scrub = node.scrub(node.dir.path().to_owned(), false);
    assert_eq!(node.found_after_a_minute().await, [4, 5]);
    assert_eq!(scrub.status().bad_copies, 4, "they are remembered");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_checked_while_the_disk_hangs() {
    let node = Node::new(2).await;
    node.flip_a_bit(0);
    node.disk.send_modify(|disk| disk.hung_operation = Some("sync the log"));
    let _scrub = node.scrub(node.dir.path().to_owned(), false);
    assert_eq!(node.found_after_a_minute().await, [0, 1]);
    node.disk.send_modify(|disk| disk.hung_operation = None);
    assert_eq!(node.found_after_a_minute().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn disk_that_accepts_no_write_loses_no_second_copy() {
    let node = Node::new(4).await;
    (0..4).for_each(|blob| node.flip_a_bit(blob));
    let _scrub = node.scrub(node.dir.path().join("missing"), false);
    assert_eq!(node.found_after_a_minute().await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn clients_that_never_stop_waiting_only_slow_it_down() {
    let node = Node::new(2).await;
    node.flip_a_bit(1);
    let _scrub = node.scrub(node.dir.path().to_owned(), true);
    assert_eq!(node.found_after_a_minute().await, [0]);
}
