//! Starts three cache nodes with their proxies.

use std::process::Command;

use anyhow::{Context, Result};
use e2e::{Cluster, Relay, http};
use proto::node_http::{SOURCE_HEADER, Source};

use super::{Contender, Contenders, Front, PROXIES, Role};
use crate::cold::{self, Cold};
use crate::image::REPOSITORY;
use crate::server::{self, Address};

/// The registry host of the cached image.
const SOURCE_HOST: &str = "bench.test";

impl Contenders {
    pub(super) fn start_kuik(&mut self) -> Result<()> {
        let relay = Relay::start(&self.source.authority())?;
        let upstreams = Cluster::builder()
            .upstream(SOURCE_HOST, &self.source.url())
            .upstream(cold::HOST, &relay.url());
        let cluster = upstreams.start()?;
        let nodes: Vec<u32> = cluster.nodes().iter().filter_map(|node| node.pid).collect();
        let contender = |name, role, fronts: Vec<Front>| {
            anyhow::Ok(Contender {
                behind: nodes.iter().copied().filter(|pid| *pid != fronts[0].pid).collect(),
                ..Contender::with_fronts(name, role, fronts)?
            })
        };
        let each_node = cluster.nodes().iter().zip(&nodes);
        let each_node = each_node.map(|(node, pid)| contender("kuik node", Role::Node, vec![front(&node.url, *pid)]));
        let node = each_node.collect::<Result<Vec<_>>>()?.into_iter().find(asks_owner);
        let node = node.context("no cache node asks the tag's owner")?;
        let plain = self.start_proxy(|listen| Ok(plain_config(&cluster, listen)))?;
        let proxies = (0..PROXIES).map(|_| self.start_proxy(|listen| tls_config(&cluster, listen)));
        let proxies = proxies.collect::<Result<_>>()?;
        let one_proxy = front(cluster.proxy_url(), cluster.proxy().pid.context("the proxy runs")?);
        self.all.extend([
            node,
            contender("kuik, 1 proxy, plain", Role::Proxy, vec![plain])?,
            contender("kuik, 1 proxy", Role::OneProxyTls, vec![one_proxy])?,
            contender("kuik", Role::ProxyTls, proxies)?,
        ]);
        cluster.wait_copies_made()?;
        let source = self.source.authority();
        self.cold = Some(Cold { cluster, relay, source });
        Ok(())
    }

    /// Starts a further proxy, with the configuration that `config` returns for its address.
    fn start_proxy(&mut self, config: impl FnOnce(&str) -> Result<String>) -> Result<Front> {
        let address = Address::free(false);
        let path = self.directory.path().join(format!("proxy-{}.toml", address.port));
        std::fs::write(&path, config(&address.authority())?).context("write a configuration")?;
        let mut command = Command::new(e2e::program("kuik-proxy")?);
        command.arg("--config").arg(&path);
        let process = server::start(&mut command, address, &path.with_extension("log"))?;
        let front = front(&address.url(), process.pid());
        self.processes.push(process);
        Ok(front)
    }
}

fn front(url: &str, pid: u32) -> Front {
    let base = format!("{url}/v2/{SOURCE_HOST}/{REPOSITORY}");
    Front { base, pid }
}

/// Returns the configuration of a proxy that uses the nodes' listeners for plain HTTP.
fn plain_config(cluster: &Cluster, listen: &str) -> String {
    let mut config = format!("listen = [\"{listen}\"]\n");
    for (ordinal, node) in cluster.nodes().iter().enumerate() {
        config += &format!("[[nodes]]\nordinal = {ordinal}\nregistry = \"{}\"\n", node.url);
    }
    config
}

/// Returns the configuration of the cluster's own proxy, with other ports.
fn tls_config(cluster: &Cluster, listen: &str) -> Result<String> {
    let path = cluster.data().join("config/proxy.toml");
    let config = std::fs::read_to_string(path).context("read the proxy's configuration")?;
    let sections = &config[config.find("[[nodes]]").context("the proxy has no cache nodes")?..];
    Ok(format!("listen = [\"{listen}\"]\n{sections}"))
}

/// Whether a node's first answer for the tag comes from another node.
fn asks_owner(node: &Contender) -> bool {
    http::get(&node.tag_url()).is_ok_and(|response| response.header(SOURCE_HEADER) == Some(Source::Peer.as_str()))
}
