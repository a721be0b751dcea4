//! Coalesces requests: callers that need the same key at the same time share one fetch ("single flight").
//!
//! The fetch runs as a separate task, so it continues if a client disconnects. Its result can be cached for a moment,
//! so that a burst of requests causes one request to the source. A caller that finds a fetch hanging sends a hedged
//! request ([`SharedWait`]).

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::Instant;
use upstream::SharedWait;

/// Coalesces fetches of `V` by `K`.
///
/// Guarantees: only one fetch of a key is in flight, unless it hangs; every caller of [`Coalescer::get`] gets the first
/// result of the fetches that were in flight when it called, or a cached result whose time to live had not expired.
pub(crate) struct Coalescer<K, V> {
    /// The name of the tasks.
    name: &'static str,
    tasks: TaskSet,
    entries_max: usize,
    hedges: bool,
    entries: Arc<Mutex<HashMap<K, Entry<V>>>>,
}

/// Receives the result of a fetch. The channel closes without a result if the fetch panicked or was stopped.
type Fetch<V> = watch::Receiver<Option<V>>;

enum Entry<V> {
    InFlight(Vec<Fetch<V>>, SharedWait),
    Cached { value: V, until: Instant },
}

impl<K, V> Coalescer<K, V>
where
    K: Clone + Eq + Hash + Send + 'static,
    V: Clone + Send + Sync + 'static,
{
    /// Runs fetches in `tasks`. At most `entries_max` keys are in flight or cached; beyond that each caller fetches for
    /// itself.
    pub(crate) fn new(name: &'static str, tasks: TaskSet, entries_max: usize) -> Self {
        Self {
            name,
            tasks,
            entries_max,
            hedges: true,
            entries: Arc::default(),
        }
    }

    /// Returns the same coalescer for work that is slow by nature, so that a second attempt would not be faster.
    pub(crate) fn without_hedging(self) -> Self {
        Self { hedges: false, ..self }
    }

    /// Returns the cached result or the result of the fetch in flight, or else starts `fetch`. `ttl` returns how long a
    /// result is served to later callers.
    ///
    /// Returns `None` if the fetch ended without a result, which only a panic or the end of the process causes.
    /// Dropping the future does not stop the fetch.
    pub(crate) async fn get<F>(&self, key: K, fetch: F, ttl: impl Fn(&V) -> Duration + Send + 'static) -> Option<V>
    where
        F: Future<Output = V> + Send + 'static,
    {
        let fetches = match self.look_up(&key) {
            Lookup::Cached(value) => return Some(value),
            Lookup::InFlight(fetches) => fetches,
            Lookup::Full => return Some(fetch.await),
            Lookup::Reserved(sender, fetches) => {
                self.start(key, fetch, ttl, sender);
                fetches
            }
        };
        let result = |mut fetch: Fetch<V>| async move { fetch.wait_for(Option::is_some).await.ok()?.clone() };
        let mut results: FuturesUnordered<_> = fetches.into_iter().map(result).collect();
        while let Some(result) = results.next().await {
            if result.is_some() {
                return result;
            }
        }
        None
    }

    /// Returns how much longer the cached result of `key` is served, if there is one and `is_wanted` accepts it.
    pub(crate) fn time_to_live(&self, key: &K, is_wanted: impl FnOnce(&V) -> bool) -> Option<Duration> {
        match self.entries.lock().unwrap_or_else(PoisonError::into_inner).get(key)? {
            Entry::Cached { value, until } if is_wanted(value) => until.checked_duration_since(Instant::now()),
            Entry::Cached { .. } | Entry::InFlight(..) => None,
        }
    }

    /// Finds the entry of `key`, or reserves one for the caller's fetch.
    fn look_up(&self, key: &K) -> Lookup<V> {
        let now = Instant::now();
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        match entries.get_mut(key).filter(|entry| !entry.is_expired(now)) {
            Some(Entry::InFlight(fetches, wait)) => {
                if !self.hedges || !wait.take_repeat(now) {
                    return Lookup::InFlight(fetches.clone());
                }
                let (sender, receiver) = watch::channel(None);
                fetches.push(receiver);
                return Lookup::Reserved(sender, fetches.clone());
            }
            Some(Entry::Cached { value, .. }) => return Lookup::Cached(value.clone()),
            None => {}
        }
        if entries.len() >= self.entries_max {
            entries.retain(|_, entry| !entry.is_expired(now));
        }
        if entries.len() >= self.entries_max {
            return Lookup::Full;
        }
        let (sender, receiver) = watch::channel(None);
        let fetches = vec![receiver];
        entries.insert(key.clone(), Entry::InFlight(fetches.clone(), SharedWait::since(now)));
        Lookup::Reserved(sender, fetches)
    }

    fn start<F>(
        &self,
        key: K,
        fetch: F,
        ttl: impl Fn(&V) -> Duration + Send + 'static,
        sender: watch::Sender<Option<V>>,
    ) where
        F: Future<Output = V> + Send + 'static,
    {
        let entries = Arc::clone(&self.entries);
        self.tasks.spawn(self.name, async move {
            let value = fetch.await;
            let ttl = ttl(&value);
            let mut entries = entries.lock().unwrap_or_else(PoisonError::into_inner);
            // If another fetch of the key finished first, this result may be outdated and is not cached.
            if entries.get(&key).is_some_and(|entry| entry.has(&sender.subscribe())) {
                if ttl.is_zero() {
                    entries.remove(&key);
                } else {
                    let (value, until) = (value.clone(), Instant::now() + ttl);
                    entries.insert(key, Entry::Cached { value, until });
                }
            }
            drop(entries);
            sender.send_replace(Some(value));
        });
    }
}

enum Lookup<V> {
    Cached(V),
    InFlight(Vec<Fetch<V>>),
    /// The caller must start the last of these fetches.
    Reserved(watch::Sender<Option<V>>, Vec<Fetch<V>>),
    Full,
}

impl<V> Entry<V> {
    fn is_expired(&self, now: Instant) -> bool {
        match self {
            Self::InFlight(fetches, _) => fetches.iter().all(|fetch| fetch.has_changed().is_err()),
            Self::Cached { until, .. } => now >= *until,
        }
    }

    fn has(&self, fetch: &Fetch<V>) -> bool {
        matches!(self, Self::InFlight(fetches, _) if fetches.iter().any(|own| own.same_channel(fetch)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::sleep;
    use tokio_util::sync::CancellationToken;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn coalescer(entries_max: usize) -> Coalescer<u32, usize> {
        Coalescer::new(
            "test fetch",
            TaskSet::new(CancellationToken::new(), |_| {}),
            entries_max,
        )
    }

    fn fetch(calls: &Arc<AtomicUsize>) -> impl Future<Output = usize> + Send + 'static {
        let calls = Arc::clone(calls);
        async move {
            let nth = calls.fetch_add(1, Ordering::SeqCst) + 1;
            sleep(SECOND).await;
            nth
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_one_fetch() {
        let (coalescer, calls) = (coalescer(10), Arc::default());
        let calls_at_once = (0..100).map(|_| coalescer.get(1, fetch(&calls), |_| Duration::ZERO));
        let results = futures::future::join_all(calls_at_once).await;
        assert!(results.iter().all(|result| *result == Some(1)));
        assert_eq!(calls.load(Ordering::SeqCst), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_is_cached_until_its_ttl_expires() {
        let (coalescer, calls) = (coalescer(10), Arc::default());
        assert_eq!(coalescer.get(1, fetch(&calls), |_| SECOND).await, Some(1));
        sleep(SECOND / 2).await;
        assert_eq!(coalescer.get(1, fetch(&calls), |_| SECOND).await, Some(1));
        sleep(SECOND).await;
        assert_eq!(coalescer.get(1, fetch(&calls), |_| SECOND).await, Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_goes_on_if_its_caller_disconnects() {
        let (coalescer, calls) = (coalescer(10), Arc::default());
        let first = coalescer.get(1, fetch(&calls), |_| Duration::ZERO);
        assert!(tokio::time::timeout(SECOND / 2, first).await.is_err());
        assert_eq!(coalescer.get(1, fetch(&calls), |_| Duration::ZERO).await, Some(1));
        assert_eq!(calls.load(Ordering::SeqCst), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn late_callers_share_one_more_fetch_if_the_first_one_hangs() {
        let (coalescer, calls) = (coalescer(10), Arc::default());
        let hanging = async {
            sleep(10 * SECOND).await;
            0
        };
        let late = async {
            sleep(3 * SECOND).await;
            futures::future::join_all((0..50).map(|_| coalescer.get(1, fetch(&calls), |_| 60 * SECOND))).await
        };
        let (first, late) = tokio::join!(coalescer.get(1, hanging, |_| 60 * SECOND), late);
        assert_eq!((first, late), (Some(0), vec![Some(1); 50]));
        assert_eq!(coalescer.get(1, fetch(&calls), |_| SECOND).await, Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn callers_fetch_again_after_a_panic() {
        let (coalescer, calls) = (coalescer(10), Arc::default());
        let panicked = coalescer.get(1, async { panic!("a bug") }, |_| Duration::ZERO).await;
        assert_eq!(panicked, None);
        assert_eq!(coalescer.get(1, fetch(&calls), |_| Duration::ZERO).await, Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_entries_is_limited_and_expired_ones_are_removed() {
        let (coalescer, calls) = (coalescer(1), Arc::default());
        let both = futures::future::join(
            coalescer.get(1, fetch(&calls), |_| SECOND),
            coalescer.get(2, fetch(&calls), |_| SECOND),
        );
        both.await;
        assert_eq!(coalescer.entries.lock().unwrap().len(), 1);
        sleep(2 * SECOND).await;
        coalescer.get(3, fetch(&calls), |_| SECOND).await;
        assert!(coalescer.entries.lock().unwrap().contains_key(&3));
    }
}
