//! The machines of the rollouts: a source registry, the cache nodes, and the hosts of the Kubernetes nodes.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use e2e::rollout::Cache;
use e2e::{Host, Process, current_programs};
use testkit::{FakeRegistry, Image};
use tokio::runtime::Runtime;

/// The default of `peers.fanOut`.
pub(crate) const FAN_OUT: u8 = 3;

pub(crate) struct Site {
    pub(crate) directory: PathBuf,
    pub(crate) source: FakeRegistry,
    pub(crate) cache: Cache,
    pub(crate) nodes: Vec<Arc<Host>>,
    /// The hosts of the source registry and the cache nodes.
    pub(crate) servers: Vec<Arc<Host>>,
    _runtime: Runtime,
}

impl Site {
    pub(crate) fn create(directory: &Path, n_cache_nodes: u8, n_nodes: u8) -> Result<Self> {
        Host::create_bridge()?;
        let hosts = |name: &str, first: u8, n_hosts: u8| -> Result<Vec<Arc<Host>>> {
            let create = |n| Host::create(&format!("{name}-{n}"), Ipv4Addr::new(10, 91, 0, first + n), directory);
            (0..n_hosts).map(|n| create(n).map(Arc::new)).collect()
        };
        let servers = hosts("server", 2, 1 + n_cache_nodes)?;
        let (runtime, source) = servers[0].enter(|| {
            // The runtime's threads start in this thread's namespace.
            let runtime = Runtime::new()?;
            let source = FakeRegistry::builder().address(SocketAddr::from((servers[0].address, 5000)));
            let source = runtime.block_on(source.start())?;
            std::io::Result::Ok((runtime, source))
        })??;
        Ok(Self {
            directory: directory.to_owned(),
            cache: Cache::start(directory, &servers[1..], &source.url(), &current_programs()?)?,
            source,
            nodes: hosts("node", 20, n_nodes)?,
            servers,
            _runtime: runtime,
        })
    }

    /// Replaces the cache by an empty one, on the first `n_cache_nodes` of its hosts.
    pub(crate) fn replace_cache(&mut self, n_cache_nodes: usize) -> Result<()> {
        self.cache.processes.iter_mut().try_for_each(Process::kill)?;
        let directory = tempfile::tempdir_in(&self.directory)?.keep();
        let hosts = &self.servers[1..=n_cache_nodes];
        self.cache = Cache::start(&directory, hosts, &self.source.url(), &current_programs()?)?;
        Ok(())
    }

    /// Publishes a new image with one layer.
    pub(crate) fn publish(&self, layer_bytes: usize) -> Image {
        let seed = fastrand::u64(..);
        let image = testkit::image(&format!("library/app-{seed}"))
            .random_layer(layer_bytes, seed)
            .build();
        self.source.push(&image);
        image
    }

    /// Caps all links.
    pub(crate) fn limit_rate(&self, megabits_per_second: u32) -> Result<()> {
        let mut hosts = self.servers.iter().chain(&self.nodes);
        hosts.try_for_each(|host| host.limit_rate(megabits_per_second))
    }
}

/// Returns the result of `work`, and the share of the machine's CPU time that was in use meanwhile.
pub(crate) fn with_cpu_share<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let ticks = || -> Result<(f64, f64)> {
        let text = std::fs::read_to_string("/proc/stat")?;
        let line = text.lines().next().context("/proc/stat is empty")?;
        let ticks: Vec<f64> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
        // The fourth and fifth are for idling and waiting for disks.
        Ok((ticks.iter().skip(3).take(2).sum(), ticks.iter().take(8).sum()))
    };
    let (before, result, after) = (ticks()?, work()?, ticks()?);
    Ok((result, 1.0 - (after.0 - before.0) / (after.1 - before.1)))
}
