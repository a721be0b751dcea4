//! Starts three cache nodes with two proxies.

use std::process::Command;

use anyhow::{Context, Result};
use e2e::{Cluster, Relay, http};
use proto::node_http::{SOURCE_HEADER, Source};

use super::{Contender, Contenders, Role};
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
        let contender = |name, role, url: &str, front: u32| {
            anyhow::Ok(Contender {
                base: format!("{url}/v2/{SOURCE_HOST}/{REPOSITORY}"),
                behind: nodes.iter().copied().filter(|pid| *pid != front).collect(),
                ..Contender::new(name, role, url, front)?
            })
        };
        let each_node = cluster.nodes().iter().zip(&nodes);
        let each_node = each_node.map(|(node, pid)| contender("kuik node", Role::Node, &node.url, *pid));
        let node = each_node.collect::<Result<Vec<_>>>()?.into_iter().find(asks_owner);
        let node = node.context("no cache node asks the tag's owner")?;
        let (plain_pid, plain) = self.start_plain_proxy(&cluster)?;
        let proxy_pid = cluster.proxy().pid.context("the proxy runs")?;
        self.all.extend([
            node,
            contender("kuik proxy", Role::Proxy, &plain.url(), plain_pid)?,
            contender("kuik proxy, TLS", Role::ProxyTls, cluster.proxy_url(), proxy_pid)?,
        ]);
        cluster.wait_copies_made()?;
        let source = self.source.authority();
        self.cold = Some(Cold { cluster, relay, source });
        Ok(())
    }

    /// Starts a second proxy, which uses the nodes' listeners for plain HTTP.
    fn start_plain_proxy(&mut self, cluster: &Cluster) -> Result<(u32, Address)> {
        let address = Address::free(false);
        let mut config = format!("listen = [\"{}\"]\n", address.authority());
        for (ordinal, node) in cluster.nodes().iter().enumerate() {
            config += &format!("[[nodes]]\nordinal = {ordinal}\nregistry = \"{}\"\n", node.url);
        }
        let path = self.directory.path().join("proxy.toml");
        std::fs::write(&path, config).context("write a configuration")?;
        let mut command = Command::new(e2e::program("kuik-proxy")?);
        command.arg("--config").arg(&path);
        let process = server::start(&mut command, address, &path.with_extension("log"))?;
        let pid = process.pid();
        self.processes.push(process);
        Ok((pid, address))
    }
}

/// Whether a node's first answer for the tag comes from another node.
fn asks_owner(node: &Contender) -> bool {
    http::get(&node.tag_url()).is_ok_and(|response| response.header(SOURCE_HEADER) == Some(Source::Peer.as_str()))
}
