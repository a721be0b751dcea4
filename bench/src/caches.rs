//! Starts kuik, distribution and zot as pull-through caches of one source registry.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result};
use e2e::rollout::{Cache, SOURCE_HOST, Worker};
use e2e::{Host, Process, current_programs};
use serde_json::json;

use crate::certificate::Certificate;
use crate::distribution;
use crate::server::{self, Address};

const ZOT_VARIABLE: &str = "KUIK_ZOT";
const CACHE_NODES: usize = 3;
/// Number of Kubernetes nodes that can pull at once.
pub(crate) const NODES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Product {
    Kuik,
    Distribution,
    Zot,
}

/// A cache, as the nodes see it.
pub(crate) struct PullThrough {
    pub(crate) name: &'static str,
    /// The `hosts.toml` of each containerd. It names no other server, so a pull cannot bypass the cache.
    pub(crate) hosts_files: Vec<String>,
    /// The URL before the name of a repository, for each node.
    pub(crate) bases: Vec<String>,
    pub(crate) pids: Vec<u32>,
}

/// The caches, which run until this is dropped.
#[derive(Default)]
pub(crate) struct Caches {
    pub(crate) all: Vec<PullThrough>,
    proxies: Vec<Worker>,
    kuik: Option<Cache>,
    processes: Vec<Process>,
}

impl Caches {
    /// kuik always has TLS between its proxies and its cache nodes, and the other caches only with a `certificate`.
    pub(crate) fn start(
        directory: &Path,
        source_url: &str,
        products: &[Product],
        certificate: Option<&Certificate>,
    ) -> Result<Self> {
        let mut caches = Self::default();
        for product in products {
            match product {
                Product::Kuik => caches.start_kuik(directory, source_url)?,
                Product::Distribution => {
                    let mut settings = distribution::on_disk(&directory.join("distribution"));
                    settings["proxy"] = json!({ "remoteurl": source_url });
                    caches.add(
                        "distribution",
                        distribution::start(settings, certificate, directory)?,
                        certificate,
                    );
                }
                Product::Zot => caches.add("zot", start_zot(directory, source_url, certificate)?, certificate),
            }
        }
        // The source registry itself shows how much of the time is containerd's own.
        caches.all.push(PullThrough {
            name: "no cache, no TLS",
            hosts_files: vec![format!("server = {source_url:?}\n"); NODES],
            bases: vec![format!("{source_url}/v2"); NODES],
            pids: Vec::new(),
        });
        Ok(caches)
    }

    /// Waits for the background work after a pull.
    pub(crate) fn wait_idle(&self) -> Result<()> {
        self.kuik.as_ref().map_or(Ok(()), Cache::wait_idle)
    }

    fn add(&mut self, name: &'static str, (process, address): (Process, Address), certificate: Option<&Certificate>) {
        let ca = certificate.map(|certificate| format!("ca = {:?}\n", certificate.ca));
        self.all.push(PullThrough {
            name,
            hosts_files: vec![format!("server = {:?}\n{}", address.url(), ca.unwrap_or_default()); NODES],
            bases: vec![format!("{}/v2", address.url()); NODES],
            pids: vec![process.pid()],
        });
        self.processes.push(process);
    }

    fn start_kuik(&mut self, directory: &Path, source_url: &str) -> Result<()> {
        let hosts = [(); CACHE_NODES].map(|()| Arc::new(Host::loopback()));
        let cache = Cache::start(directory, &hosts, source_url, &current_programs()?)?;
        let start = |node| Worker::start(cache.worker(&format!("node-{node}"), &hosts[0], None)?);
        self.proxies = (0..NODES).map(start).collect::<Result<_>>()?;
        let hosts_file = |proxy: &Worker| format!("server = 'http://127.0.0.1:{}'\n", proxy.port);
        let base = |proxy: &Worker| format!("http://127.0.0.1:{}/v2/{SOURCE_HOST}", proxy.port);
        let proxy_pids = self.proxies.iter().map(|proxy| proxy.process().pid());
        self.all.push(PullThrough {
            name: "kuik",
            hosts_files: self.proxies.iter().map(hosts_file).collect(),
            bases: self.proxies.iter().map(base).collect(),
            pids: cache.processes.iter().map(Process::pid).chain(proxy_pids).collect(),
        });
        self.kuik = Some(cache);
        Ok(())
    }
}

fn start_zot(directory: &Path, source_url: &str, certificate: Option<&Certificate>) -> Result<(Process, Address)> {
    let address = Address::free(certificate.is_some());
    let tls = certificate.map(|certificate| json!({ "cert": certificate.cert, "key": certificate.key }));
    let source = json!({ "urls": [source_url], "onDemand": true, "tlsVerify": false });
    let config = json!({
        "storage": { "rootDirectory": directory.join("zot") },
        "http": { "address": "127.0.0.1", "port": address.port.to_string(), "tls": tls },
        "log": { "level": "error" },
        "extensions": { "sync": { "enable": true, "registries": [source] } },
    });
    let path = directory.join("zot.json");
    std::fs::write(&path, config.to_string()).context("write a configuration")?;
    let program = std::env::var_os(ZOT_VARIABLE);
    let mut command = Command::new(program.with_context(|| format!("{ZOT_VARIABLE} is not set: run `make bench`"))?);
    command.arg("serve").arg(&path);
    Ok((
        server::start(&mut command, address, &path.with_extension("log"))?,
        address,
    ))
}
