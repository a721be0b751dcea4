//! Slow networks: a delay of the connections to a node, and a link on which a node can hardly send.
//!
//! Many kernels lack `netem`, so a relay in this process causes the delay.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{Host, http};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::Evidence;
use crate::configuration::{ADMIN_PORT, GRPC_PORT, REGISTRY_PORT};
use crate::network::restore_table;

/// The delay in each direction. A round trip then exceeds the interval of heartbeats.
const DELAY: Duration = Duration::from_millis(150);
const CHUNK_BYTES: usize = 64 << 10;
/// The chunks that are under way in one direction of a connection.
const CHUNKS_MAX: usize = 64;
/// The relay listens at the node's ports plus this number, below the ports of outgoing connections.
const RELAY_PORTS: u16 = 10_000;
const DRIP: &str = "tbf rate 200kbit burst 4kb latency 2s";

/// A delay in progress.
pub(super) struct Delay<'site> {
    host: &'site Host,
    n_bytes: Arc<AtomicU64>,
    _relay: Runtime,
}

impl<'site> Delay<'site> {
    /// Leads new connections through the relay, and resets the established ones.
    pub(super) fn begin(host: &'site Host) -> Result<Self> {
        let n_bytes = Arc::new(AtomicU64::new(0));
        let relay = host.enter(|| {
            // The worker starts in this thread's namespace.
            let relay = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            for port in [REGISTRY_PORT, GRPC_PORT] {
                let listener = relay.block_on(TcpListener::bind((host.address, port + RELAY_PORTS)))?;
                relay.spawn(accept(listener, (host.address, port).into(), Arc::clone(&n_bytes)));
            }
            std::io::Result::Ok(relay)
        })??;
        change_rules(host, "-A")?;
        Ok(Self {
            host,
            n_bytes,
            _relay: relay,
        })
    }

    pub(super) fn end(self) -> Result<Evidence> {
        change_rules(self.host, "-D")?;
        let n_bytes = self.n_bytes.load(Ordering::Relaxed);
        ensure!(n_bytes > 0, "no byte was delayed");
        Ok(format!("{n_bytes} bytes were delayed by {DELAY:?}"))
    }
}

fn change_rules(host: &Host, verb: &str) -> Result<()> {
    for port in [REGISTRY_PORT, GRPC_PORT] {
        let (packets, relay) = (
            format!("-i eth0 -p tcp --dport {port}"),
            format!("{}:{}", host.address, port + RELAY_PORTS),
        );
        restore_table(
            host,
            "nat",
            &format!("{verb} PREROUTING {packets} -j DNAT --to-destination {relay}"),
        )?;
        restore_table(
            host,
            "filter",
            &format!("{verb} INPUT {packets} -j REJECT --reject-with tcp-reset"),
        )?;
    }
    Ok(())
}

async fn accept(listener: TcpListener, node: SocketAddr, n_bytes: Arc<AtomicU64>) {
    let mut directions = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        if let Ok(server) = TcpStream::connect(node).await {
            let [(from_client, to_client), (from_server, to_server)] = [client, server].map(|stream| {
                stream.set_nodelay(true).ok();
                stream.into_split()
            });
            directions.spawn(forward(from_client, to_server, Arc::clone(&n_bytes)));
            directions.spawn(forward(from_server, to_client, Arc::clone(&n_bytes)));
        }
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, n_bytes: Arc<AtomicU64>) {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let reading = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(n_read @ 1..) = from.read(&mut buffer).await
            && sender
                .send((Instant::now() + DELAY, buffer[..n_read].to_vec()))
                .await
                .is_ok()
        {}
    };
    let writing = async move {
        while let Some((due, chunk)) = receiver.recv().await {
            sleep_until(due).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
            n_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }
    };
    tokio::join!(reading, writing);
}

pub(super) fn begin_drip(host: &Host) -> Result<()> {
    traffic_control(host, &format!("qdisc add dev eth0 root {DRIP}")).map(drop)
}

pub(super) fn end_drip(host: &Host, client: &Host) -> Result<Evidence> {
    // The clients may have sent this node no request. Its metrics are larger than a burst.
    let url = format!("http://{}:{ADMIN_PORT}/metrics", host.address);
    client.enter(|| http::get_bytes_within(Duration::from_millis(500), &url).ok())?;
    let statistics: Value = serde_json::from_slice(&traffic_control(host, "-s -j qdisc show dev eth0")?)?;
    traffic_control(host, "qdisc del dev eth0 root")?;
    let n_waits = statistics[0]["overlimits"].as_u64().filter(|n_waits| *n_waits > 0);
    Ok(format!(
        "packets had to wait {} times",
        n_waits.context("no packet had to wait")?
    ))
}

fn traffic_control(host: &Host, arguments: &str) -> Result<Vec<u8>> {
    let output = host.enter(|| Command::new("tc").args(arguments.split(' ')).output())?;
    let output = output.context("start tc")?;
    ensure!(
        output.status.success(),
        "tc {arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}
