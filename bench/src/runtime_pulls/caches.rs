//! Starts kuik, distribution and zot as pull-through caches of one source registry.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result};
use e2e::rollout::{Cache, Worker};
use e2e::{Host, Process, current_programs};
use serde_json::json;

use super::NODES;
use crate::certificate::Certificate;
use crate::distribution;
use crate::server::{self, Address};

const ZOT_VARIABLE: &str = "KUIK_ZOT";
const CACHE_NODES: usize = 3;

/// A cache, as containerd sees it.
pub(super) struct PullThrough {
    pub(super) name: &'static str,
    /// The `hosts.toml` of each containerd. It names no other server, so a pull cannot bypass the cache.
    pub(super) hosts_files: Vec<String>,
    pub(super) pids: Vec<u32>,
}

/// The caches, which run until this is dropped.
#[derive(Default)]
pub(super) struct Caches {
    pub(super) all: Vec<PullThrough>,
    proxies: Vec<Worker>,
    kuik: Option<Cache>,
    processes: Vec<Process>,
}

impl Caches {
    pub(super) fn start(directory: &Path, source_url: &str, with_kuik: bool) -> Result<Self> {
        let mut caches = Self::default();
        if with_kuik {
            caches.start_kuik(directory, source_url)?;
        }
        let certificate = Certificate::create(directory)?;
        let mut settings = distribution::on_disk(&directory.join("distribution"));
        settings["proxy"] = json!({ "remoteurl": source_url });
        for (name, (process, address)) in [
            (
                "distribution",
                distribution::start(settings, Some(&certificate), directory)?,
            ),
            ("zot", start_zot(directory, source_url, &certificate)?),
        ] {
            caches.all.push(PullThrough {
                name,
                hosts_files: vec![format!("server = {:?}\nca = {:?}\n", address.url(), certificate.ca); NODES],
                pids: vec![process.pid()],
            });
            caches.processes.push(process);
        }
        // The source registry itself shows how much of the time is containerd's own.
        caches.all.push(PullThrough {
            name: "no cache, no TLS",
            hosts_files: vec![format!("server = {source_url:?}\n"); NODES],
            pids: Vec::new(),
        });
        Ok(caches)
    }

    /// Waits for the background work after a pull.
    pub(super) fn wait_idle(&self) -> Result<()> {
        self.kuik.as_ref().map_or(Ok(()), Cache::wait_idle)
    }

    fn start_kuik(&mut self, directory: &Path, source_url: &str) -> Result<()> {
        let hosts = [(); CACHE_NODES].map(|()| Arc::new(Host::loopback()));
        let cache = Cache::start(directory, &hosts, source_url, &current_programs()?)?;
        let start = |node| Worker::start(cache.worker(&format!("node-{node}"), &hosts[0], None)?);
        self.proxies = (0..NODES).map(start).collect::<Result<_>>()?;
        let hosts_file = |proxy: &Worker| format!("server = 'http://127.0.0.1:{}'\n", proxy.port);
        let proxy_pids = self.proxies.iter().map(|proxy| proxy.process().pid());
        self.all.push(PullThrough {
            name: "kuik",
            hosts_files: self.proxies.iter().map(hosts_file).collect(),
            pids: cache.processes.iter().map(Process::pid).chain(proxy_pids).collect(),
        });
        self.kuik = Some(cache);
        Ok(())
    }
}

fn start_zot(directory: &Path, source_url: &str, certificate: &Certificate) -> Result<(Process, Address)> {
    let address = Address::free(true);
    let tls = json!({ "cert": certificate.cert, "key": certificate.key });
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
