//! Follows the changes: checks each changed blob individually, and scans all blobs when [`Pace`] says so. If nothing
//! changes, no record is read.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use oci::Digest;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::pace::Pace;
use crate::worker::{Next, Worker, WorkerError};

/// Pause between the pages of a scan, which limits it to about a tenth of a core.
const PAGE_PAUSE: Duration = Duration::from_millis(100);

/// Compares the recorded blobs with the replicas on this disk.
#[async_trait]
pub(super) trait Comparison: Send + 'static {
    /// Returns whether a replica may be missing, or a count wrong, for a reason other than changes to single blobs.
    fn needs_scan(&mut self) -> Result<bool, WorkerError>;

    /// Returns the blobs whose record or replica was changed since the last call. `None` if that may be any blob.
    fn changed(&mut self) -> Option<BTreeSet<Digest>>;

    /// Compares one blob.
    async fn check(&mut self, digest: &Digest) -> Result<(), WorkerError>;

    /// Begins to compare all blobs.
    fn begin_scan(&mut self);

    /// Compares the next page of blobs.
    async fn read_page(&mut self) -> Result<Page, WorkerError>;
}

/// A part of a scan.
#[derive(Debug, Clone, Copy)]
pub(super) struct Page {
    pub(super) n_records: usize,
    pub(super) is_last: bool,
}

/// The worker that keeps a comparison up to date.
pub(super) struct Comparer<C> {
    comparison: C,
    pace: Pace,
}

impl<C> Comparer<C> {
    pub(super) fn new(comparison: C) -> Self {
        let pace = Pace::new(Instant::now());
        Self { comparison, pace }
    }
}

impl<C: Comparison> Worker for Comparer<C> {
    const NAME: &'static str = "replica repair";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let Self { comparison, pace } = self;
        if comparison.needs_scan()? {
            pace.request();
        }
        match comparison.changed() {
            Some(changed) => {
                pace.note_changes(changed.len(), Instant::now());
                for digest in &changed {
                    comparison.check(digest).await?;
                    // There may be thousands after an outage, and a check seldom waits for anything.
                    yield_now().await;
                }
            }
            None => pace.request(),
        }
        if pace.is_page_due(Instant::now()) {
            if pace.begin_page(Instant::now()) {
                comparison.begin_scan();
            }
            let page = comparison.read_page().await?;
            pace.end_page(page.n_records, page.is_last);
        }
        Ok(if pace.is_under_way() {
            Next::After(PAGE_PAUSE)
        } else {
            Next::Interval
        })
    }

    fn after_failure(&mut self) -> Duration {
        self.pace.request();
        Self::INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use daemon::task::TaskSet;
    use meta::{Family, ReadError};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::worker::Workers;

    const HOUR: Duration = Duration::from_secs(3600);

    /// A cache that counts what is read.
    #[derive(Default)]
    struct Cache {
        n_pages: usize,
        changed: Option<BTreeSet<Digest>>,
        fails: bool,
        n_checks: usize,
        next_page: usize,
        n_pages_read: usize,
    }

    #[async_trait]
    impl Comparison for Arc<Mutex<Cache>> {
        fn needs_scan(&mut self) -> Result<bool, WorkerError> {
            Ok(false)
        }

        fn changed(&mut self) -> Option<BTreeSet<Digest>> {
            self.lock().unwrap().changed.replace(BTreeSet::new())
        }

        async fn check(&mut self, _digest: &Digest) -> Result<(), WorkerError> {
            let mut cache = self.lock().unwrap();
            cache.n_checks += 1;
            if std::mem::take(&mut cache.fails) {
                Err(unreadable().into())
            } else {
                Ok(())
            }
        }

        fn begin_scan(&mut self) {
            self.lock().unwrap().next_page = 0;
        }

        async fn read_page(&mut self) -> Result<Page, WorkerError> {
            let mut cache = self.lock().unwrap();
            cache.next_page += 1;
            cache.n_pages_read += 1;
            Ok(Page {
                n_records: 2000,
                is_last: cache.next_page == cache.n_pages,
            })
        }
    }

    fn unreadable() -> ReadError {
        ReadError::Storage {
            family: Family::Blobs,
            source: "disk failed".into(),
        }
    }

    /// Follows the changes for an hour. Returns how many blobs were checked individually, and how many pages were read.
    async fn read_in_an_hour(cache: &Arc<Mutex<Cache>>, changed: Option<&[&[u8]]>, fails: bool) -> (usize, usize) {
        let changed = changed.map(|blobs| blobs.iter().map(|blob| Digest::sha256(blob)).collect());
        {
            let mut cache = cache.lock().unwrap();
            (cache.changed, cache.fails) = (changed, fails);
            (cache.n_checks, cache.n_pages_read) = (0, 0);
        }
        tokio::time::sleep(HOUR).await;
        let cache = cache.lock().unwrap();
        (cache.n_checks, cache.n_pages_read)
    }

    #[tokio::test(start_paused = true)]
    async fn only_changed_blobs_are_read_after_the_first_scan() {
        let cache = Arc::new(Mutex::new(Cache {
            n_pages: 100,
            ..Cache::default()
        }));
        let workers = Workers::new(TaskSet::new(CancellationToken::new(), |end| panic!("{end}")));
        workers.start(Comparer::new(Arc::clone(&cache)));
        assert_eq!(read_in_an_hour(&cache, Some(&[]), false).await, (0, 100), "the start");
        assert_eq!(read_in_an_hour(&cache, Some(&[]), false).await, (0, 0), "no change");
        assert_eq!(read_in_an_hour(&cache, Some(&[b"new"]), false).await, (1, 0));
        assert_eq!(
            read_in_an_hour(&cache, Some(&[b"new", b"old"]), true).await,
            (1, 100),
            "an error"
        );
        assert_eq!(read_in_an_hour(&cache, None, false).await, (0, 100), "a snapshot");
    }
}
