//! The arguments of `kuik up`, and of the hidden command that it starts for `--demo`.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use admin_commands::StoreUrlParser;
use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Args};
use proto::object_store::StoreUrl;

use crate::args::Output;
use crate::commands::page;
use crate::local::settings::UpstreamRule;

/// Address at which container runtimes expect the proxy, as in kube-image-keeper v1.
pub(crate) const LISTEN_DEFAULT: &str = "127.0.0.1:7439";
/// Below the range of outgoing connections, so that the ports are probably still free at the next run.
const PORTS_DEFAULT: &str = "20000-31999";
/// The smallest cluster that keeps its quorum when one node fails.
const NODES_DEFAULT: u8 = 3;
/// More nodes than this on one machine only compete for its resources.
const NODES_MAX: i64 = 9;

#[derive(Debug, Args)]
pub(crate) struct UpArguments {
    /// Number of cache nodes; if it differs from the last run, nodes are added or decommissioned [default: 3, or as
    /// many as before]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    pub(crate) nodes: Option<u8>,
    /// Number of cache nodes if the data directory is new; unlike --nodes, it never resizes an existing cache
    #[arg(long, value_name = "NODES", default_value_t = NODES_DEFAULT, value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    pub(crate) initial_nodes: u8,

    /// Disk space that each cache node may use, if the data directory is new; the directory remembers it, and the
    /// setting storage.quota_bytes overrides it
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(proto::settings::QUOTA_BYTES_MIN..=i64::MAX.unsigned_abs()))]
    pub(crate) initial_quota: Option<u64>,

    /// Directory that stores the cluster between runs [default: kuik in the XDG data directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Loopback address of the proxy; port 0 picks a free one
    #[arg(long, value_name = "ADDRESS", default_value = LISTEN_DEFAULT, value_parser = address)]
    pub(crate) listen: SocketAddr,
    /// Loopback address of the web page, or off [default: 127.0.0.1:7450, or a free port if that is taken]
    #[arg(long, env = "KUIK_PAGE", value_name = "ADDRESS", value_parser = page_address)]
    pub(crate) page: Option<PageAddress>,
    /// Range from which all other loopback ports are chosen; a cluster keeps the ports of its last run
    #[arg(long, env = "KUIK_PORTS", value_name = "FIRST-LAST")]
    #[arg(default_value = PORTS_DEFAULT, value_parser = port_range)]
    pub(crate) ports: RangeInclusive<u16>,
    /// Number of replicas of each blob [default: 3, or as many as before, but at most the number of nodes]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    pub(crate) copies: Option<u8>,
    /// Fetch the images of registry HOST from URL, which may be on this machine (repeatable)
    #[arg(long, value_name = "HOST=URL", value_parser = UpstreamRules)]
    pub(crate) upstream: Vec<UpstreamRule>,
    /// Keep blobs in an object store: s3://BUCKET/PREFIX?endpoint=URL, gs://... or az://..., with keys from the
    /// environment
    #[arg(long, value_name = "URL", value_parser = StoreUrlParser)]
    pub(crate) blobs: Option<StoreUrl>,
    /// TOML file with the sections upstream, freshness, fill, storage, object_store and share. Changes in the section
    /// upstream apply within 30 s, except for its timeouts; other changes need a restart
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Write process ids and addresses to this file, as JSON, once pulls work
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// Add a small source registry with two sample images
    #[arg(long)]
    pub(crate) demo: bool,
    /// Let --nodes decommission cache nodes even if the remaining disks are too small; images are then evicted
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not restart processes that exit
    #[arg(long)]
    pub(crate) no_restart: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// Parses upstream rules. Clap's own message about a wrong value would repeat it, and a URL may contain a password.
#[derive(Clone)]
struct UpstreamRules;

impl TypedValueParser for UpstreamRules {
    type Value = UpstreamRule;

    fn parse_ref(&self, command: &clap::Command, _: Option<&Arg>, value: &OsStr) -> Result<UpstreamRule, clap::Error> {
        let rule = value.to_string_lossy().parse::<UpstreamRule>();
        rule.map_err(|error| {
            let text = format!("invalid value for '--upstream <HOST=URL>': {error}\n");
            clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command)
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct DemoSourceArguments {
    /// Loopback address to serve on
    #[arg(long, value_name = "ADDRESS", value_parser = address)]
    pub(crate) listen: SocketAddr,
    /// Exit when standard input is closed
    #[arg(long)]
    pub(crate) exit_with_stdin: bool,
}

fn address(text: &str) -> Result<SocketAddr, String> {
    crate::args::address(text, LISTEN_DEFAULT)
}

/// Where `kuik up` serves the page.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PageAddress {
    Off,
    At(SocketAddr),
}

fn page_address(text: &str) -> Result<PageAddress, String> {
    match text {
        "off" => Ok(PageAddress::Off),
        _ => page::loopback_address(text).map(PageAddress::At),
    }
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let parse = |(first, last): (&str, &str)| Some(first.parse().ok()?..=last.parse().ok()?);
    let range = text.split_once('-').and_then(parse);
    let range = range.filter(|range| !range.is_empty() && !range.contains(&0));
    range.ok_or_else(|| format!("expected the first and the last port, such as {PORTS_DEFAULT}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_an_address() {
        assert_eq!(address("localhost:7440"), Ok("127.0.0.1:7440".parse().unwrap()));
        assert_eq!(address("[::1]:7440"), Ok("[::1]:7440".parse().unwrap()));
    }
}
