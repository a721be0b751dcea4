//! Many nodes pull one layer through real proxies and cache nodes: load balancing, peer exchange, zones and mirror mode.

mod balance;
mod mirror;
mod overload;
mod peers;
mod zones;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use e2e::rollout::{Cache, CacheOptions, Rollout, Worker};
use e2e::{Host, current_programs};
use proto::v1::{Credential, GrantOutcome, GrantRequest};
use tempfile::TempDir;
use testkit::{Auth, FakeRegistry, Image};
use tokio::runtime::Runtime;

const LAYER_BYTES: u64 = 9 << 20;
/// The login `user:right`, which the private source registry accepts.
const RIGHT_LOGIN: &str = "Basic dXNlcjpyaWdodA==";
/// The login `user:wrong`.
const WRONG_LOGIN: &str = "Basic dXNlcjp3cm9uZw==";
const SOON: Duration = Duration::from_secs(30);

struct World {
    cache: Cache,
    source: FakeRegistry,
    image: Image,
    runtime: Runtime,
    directory: TempDir,
}

impl World {
    fn start(n_cache_nodes: usize) -> Self {
        Self::of(n_cache_nodes, Auth::Anonymous, &current_programs().unwrap())
    }

    /// Starts a source registry that needs a login, and a cache in which one namespace has a grant with that login.
    fn private() -> Self {
        let (user, password) = ("user".to_owned(), "right".to_owned());
        let credential = Credential {
            username: user.clone(),
            password: password.clone(),
            origin: "team/login".to_owned(),
        };
        let world = Self::of(1, Auth::Basic { user, password }, &current_programs().unwrap());
        let request = GrantRequest {
            namespace: "team".to_owned(),
            reference: "registry.test/library/app:latest".to_owned(),
            credentials: vec![credential],
        };
        let reply = world.cache.call(0, async |mut node| node.grant(request).await);
        assert_eq!(reply.unwrap().outcome(), GrantOutcome::Granted);
        world
    }

    fn of(n_cache_nodes: usize, auth: Auth, programs: &Path) -> Self {
        Self::configured(n_cache_nodes, auth, programs, CacheOptions::default())
    }

    fn with_settings(n_cache_nodes: usize, settings: &str) -> Self {
        let options = CacheOptions {
            settings: settings.to_owned(),
            ..CacheOptions::default()
        };
        Self::with_options(n_cache_nodes, options)
    }

    fn with_options(n_cache_nodes: usize, options: CacheOptions) -> Self {
        Self::configured(n_cache_nodes, Auth::Anonymous, &current_programs().unwrap(), options)
    }

    fn configured(n_cache_nodes: usize, auth: Auth, programs: &Path, options: CacheOptions) -> Self {
        let (runtime, directory) = (Runtime::new().unwrap(), tempfile::tempdir().unwrap());
        let source = runtime.block_on(FakeRegistry::builder().auth(auth).start()).unwrap();
        let image = testkit::image("library/app")
            .random_layer(LAYER_BYTES as usize, 1)
            .build();
        source.push(&image);
        let hosts: Vec<_> = (0..n_cache_nodes).map(|_| Arc::new(Host::loopback())).collect();
        Self {
            cache: Cache::start_with(directory.path(), &hosts, &source.url(), programs, options).unwrap(),
            source,
            image,
            runtime,
            directory,
        }
    }

    fn settings(&self, number: usize, fan_out: Option<u8>) -> e2e::rollout::WorkerSettings {
        let host = Arc::new(Host::loopback());
        self.cache.worker(&format!("worker-{number}"), &host, fan_out).unwrap()
    }

    /// Starts workers that form a chain.
    fn workers(&self, n_workers: usize) -> Vec<Worker> {
        (0..n_workers)
            .map(|number| Worker::start(self.settings(number, Some(1))).unwrap())
            .collect()
    }

    /// Returns a rollout in which a pull takes three seconds.
    fn rollout(&self) -> Rollout<'_> {
        Rollout {
            image: &self.image,
            bytes_per_second: LAYER_BYTES / 3,
            stagger: Duration::from_millis(150),
            login: None,
            faults: &[],
        }
    }

    fn quick_rollout(&self) -> Rollout<'_> {
        Rollout {
            bytes_per_second: u64::MAX,
            ..self.rollout()
        }
    }

    fn stop_source(&mut self) {
        self.runtime.block_on(self.source.stop());
    }
}

/// Returns the sum of a counter over all workers.
fn total(workers: &[Worker], counter: &str) -> u64 {
    workers.iter().map(|worker| worker.counter(counter).unwrap()).sum()
}

/// Returns the bytes that the workers' clients got from `supplier`.
fn received(workers: &[Worker], supplier: &str) -> u64 {
    total(workers, &format!("sent_bytes_total{{supplier=\"{supplier}\""))
}
