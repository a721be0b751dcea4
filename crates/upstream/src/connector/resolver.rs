//! Resolves host names with the system's resolver, and remembers the last addresses.
//!
//! Connections that wait for the same name share one DNS query, which continues even if all of them give up. After each
//! second without a response, another query starts, since a resolver waits five seconds for a lost packet. So an
//! unresponsive resolver occupies only a few threads per name, and later connections use the response. The caller
//! decides whether old addresses are acceptable.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::future::ready;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::time::{Instant, timeout_at};

use crate::address::parse_literal;

/// Maximum number of remembered names. They come from requests, so their number needs a limit. At the limit all names
/// are forgotten, which matters only while DNS fails.
const NAMES_MAX: usize = 1024;

/// Time without a response after which a query is repeated.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of concurrent queries for one name. Each occupies a thread.
const QUERIES_MAX: usize = 4;

type Resolve = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;
pub(super) type Addresses = Arc<[IpAddr]>;
/// The last addresses of hosts, by name.
pub type KnownAddresses = BTreeMap<String, Vec<IpAddr>>;
type Answer = Result<Addresses, Arc<io::Error>>;

/// Resolves names for one client. Cheap to clone; clones share the remembered addresses.
#[derive(Clone)]
pub(super) struct Resolver {
    resolve: Arc<Resolve>,
    names: Arc<Mutex<HashMap<Box<str>, NameState>>>,
}

#[derive(Default)]
struct NameState {
    last: Option<Addresses>,
    /// The latest query, until there is a response.
    query: Option<Query>,
    n_queries: usize,
}

#[derive(Clone)]
struct Query {
    started: Instant,
    answer: Shared<BoxFuture<'static, Answer>>,
}

/// A running lookup of one name.
pub(super) struct Lookup {
    query: Query,
    last: Option<Addresses>,
}

impl Resolver {
    /// Creates a resolver that calls `resolve`, which may block.
    pub(super) fn new(resolve: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static) -> Self {
        Self {
            resolve: Arc::new(resolve),
            names: Arc::default(),
        }
    }

    /// Starts a lookup of `host`, or joins a running one. An address literal is returned as it is.
    pub(super) fn look_up(&self, host: &str) -> Lookup {
        if let Some(literal) = parse_literal(host) {
            let answer = ready(Ok(Addresses::from([literal]))).boxed().shared();
            let started = Instant::now();
            let query = Query { started, answer };
            return Lookup { query, last: None };
        }
        let mut names = self.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            names.clear();
        }
        let name = names.entry(host.into()).or_default();
        let is_recent = |query: &Query| query.started.elapsed() < QUERY_INTERVAL;
        let query = match &name.query {
            Some(query) if is_recent(query) || name.n_queries >= QUERIES_MAX => query.clone(),
            _ => {
                name.n_queries += 1;
                name.query.insert(self.start_query(host)).clone()
            }
        };
        let last = name.last.clone();
        Lookup { query, last }
    }

    /// Returns the last addresses of all names.
    pub(super) fn known(&self) -> KnownAddresses {
        let names = self.lock();
        let known = names
            .iter()
            .filter_map(|(host, name)| Some((host.to_string(), name.last.as_ref()?.to_vec())));
        known.collect()
    }

    /// Remembers addresses that an earlier process knew, unless this process has newer addresses.
    pub(super) fn remember(&self, known: KnownAddresses) {
        let mut names = self.lock();
        for (host, addresses) in known.into_iter().take(NAMES_MAX) {
            let name = names.entry(host.into()).or_default();
            name.last.get_or_insert_with(|| addresses.into());
        }
    }

    fn start_query(&self, host: &str) -> Query {
        let (resolver, host) = (self.clone(), Box::<str>::from(host));
        let running = tokio::task::spawn_blocking(move || {
            let answer = (resolver.resolve)(&host).map(Addresses::from).map_err(Arc::new);
            resolver.record(&host, &answer);
            answer
        });
        let interrupted = |error| Err(Arc::new(io::Error::other(error)));
        Query {
            started: Instant::now(),
            answer: running
                .map(move |done| done.unwrap_or_else(interrupted))
                .boxed()
                .shared(),
        }
    }

    fn record(&self, host: &str, answer: &Answer) {
        if let Some(name) = self.lock().get_mut(host) {
            name.query = None;
            name.n_queries = name.n_queries.saturating_sub(1);
            if let Ok(addresses) = answer {
                name.last = Some(Arc::clone(addresses));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Box<str>, NameState>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Resolver {
    /// Uses the system's resolver.
    fn default() -> Self {
        Self::new(|host| Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect()))
    }
}

impl Lookup {
    /// Returns the current addresses.
    pub(super) async fn answer(&self) -> Answer {
        self.query.answer.clone().await
    }

    /// Returns the last known addresses, if the lookup fails or takes longer than `timeout`.
    pub(super) async fn last(&self, timeout: Duration) -> Option<Addresses> {
        match timeout_at(self.query.started + timeout, self.answer()).await {
            Ok(Ok(_)) => None,
            Ok(Err(_)) | Err(_) => self.last.clone(),
        }
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use futures::future::join_all;

    use super::*;

    /// Returns a resolver whose first query blocks until something is sent, and the number of its queries.
    fn blocked_resolver(
        answer: impl Fn(usize) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static,
    ) -> (Resolver, mpsc::Sender<()>, Arc<AtomicUsize>) {
        let (release, released) = mpsc::channel();
        let (released, n_queries) = (Mutex::new(released), Arc::new(AtomicUsize::new(0)));
        let counter = Arc::clone(&n_queries);
        let resolver = Resolver::new(move |_| {
            let earlier = counter.fetch_add(1, Ordering::SeqCst);
            if earlier == 0 {
                released.lock().unwrap().recv().unwrap();
            }
            answer(earlier)
        });
        (resolver, release, n_queries)
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_without_a_response_is_repeated_on_few_threads() {
        let (resolver, release, n_queries) = blocked_resolver(|earlier| match earlier {
            0 => Err(io::Error::other("its packet was lost")),
            _ => Ok(vec![IpAddr::from([10, 0, 0, 1])]),
        });
        let first = resolver.look_up("node");
        while n_queries.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
        tokio::time::advance(QUERY_INTERVAL).await;
        resolver.look_up("node").answer().await.unwrap();
        assert!(first.answer().now_or_never().is_none());
        release.send(()).unwrap();
        assert!(first.answer().await.is_err());

        let (over, until_over) = mpsc::channel::<()>();
        let until_over = Mutex::new(until_over);
        let silent = Resolver::new(move |_| {
            until_over.lock().unwrap().recv().ok();
            Err(io::Error::other("no response"))
        });
        for _ in 0..3 * QUERIES_MAX {
            silent.look_up("node");
            tokio::time::advance(QUERY_INTERVAL).await;
        }
        assert_eq!(silent.lock()["node"].n_queries, QUERIES_MAX);
        drop(over);
    }

    #[tokio::test(start_paused = true)]
    async fn lookups_of_one_name_share_a_query_and_its_result_is_remembered() {
        let (resolver, release, n_queries) = blocked_resolver(|earlier| match earlier {
            0 => Ok(vec![IpAddr::from([10, 0, 0, 1])]),
            _ => Err(io::Error::other("down")),
        });
        for _ in 0..10 {
            assert!(resolver.look_up("node").answer().now_or_never().is_none());
        }
        let waiting = resolver.look_up("node");
        assert_eq!(
            waiting.last(Duration::ZERO).await,
            None,
            "there are no earlier addresses"
        );
        release.send(()).unwrap();
        let answers = join_all([waiting.answer(), waiting.answer()]).await;
        assert!(answers.iter().all(Result::is_ok));
        assert_eq!(n_queries.load(Ordering::SeqCst), 1);

        let later = resolver.look_up("node");
        assert!(later.answer().await.is_err());
        assert_eq!(
            &*later.last(Duration::from_secs(60)).await.unwrap(),
            [IpAddr::from([10, 0, 0, 1])]
        );
        assert_eq!(n_queries.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn the_number_of_names_is_limited() {
        let resolver = Resolver::new(|_| Ok(Vec::new()));
        for n in 0..2 * NAMES_MAX {
            resolver.look_up(&format!("h{n}.example")).answer().await.unwrap();
        }
        assert!(resolver.lock().len() <= NAMES_MAX);
    }
}
