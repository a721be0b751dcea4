//! Cache nodes without TLS, as etcd is without it here.

use std::fmt::Write;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use e2e::http;
use proto::report::NodeStatus;
use proto::v1::control_client::ControlClient;
use proto::v1::{PlaceRequest, Placement};
use testkit::free_port;
use tonic::Status;
use tonic::transport::Channel;

use super::client::{Api, Client, MemberStatus, Record};
use super::members::{Launch, MEMBERS};

/// The ports of a node, on 127.0.0.1.
#[derive(Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) registry: u16,
    pub(crate) grpc: u16,
    pub(crate) admin: u16,
}

impl Ports {
    pub(crate) fn free() -> Self {
        Self {
            registry: free_port(),
            grpc: free_port(),
            admin: free_port(),
        }
    }

    pub(crate) fn client(self) -> Result<Client> {
        let admin = format!("http://127.0.0.1:{}", self.admin);
        Client::new(Api::Kuik { admin }, format!("http://127.0.0.1:{}", self.grpc))
    }
}

/// Returns the commands of a new cluster with its data in `directory`.
pub(crate) fn launches(directory: &Path) -> Result<Vec<Launch>> {
    let program = e2e::program("kuik-cache-node")?;
    let ports = [(); MEMBERS].map(|()| Ports::free());
    let launch = |ordinal: usize| {
        let config = directory.join(format!("node-{ordinal}.toml"));
        let text = configuration(&ports, ordinal, &directory.join(format!("node-{ordinal}")));
        std::fs::write(&config, text).context("write a configuration")?;
        let mut command = Command::new(&program);
        command.arg("--config").arg(config);
        Ok(Launch {
            command,
            log: directory.join(format!("node-{ordinal}.log")),
            client: ports[ordinal].client()?,
        })
    };
    (0..MEMBERS).map(launch).collect()
}

/// Returns the configuration file of one of the nodes with these `ports`.
pub(crate) fn configuration(ports: &[Ports], ordinal: usize, data: &Path) -> String {
    let Ports { registry, grpc, admin } = ports[ordinal];
    let mut text = format!(
        "ordinal = {ordinal}\ndata_dir = {data:?}\nallow_genesis = true\n[listen]\n\
         registry = \"127.0.0.1:{registry}\"\ngrpc = \"127.0.0.1:{grpc}\"\nadmin = \"127.0.0.1:{admin}\"\n"
    );
    for (ordinal, Ports { registry, grpc, .. }) in ports.iter().enumerate() {
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "[[peers]]\nordinal = {ordinal}\ngrpc = \"http://127.0.0.1:{grpc}\"\n\
             registry = \"http://127.0.0.1:{registry}\"\n"
        );
    }
    text
}

/// Commits a log entry with one record: the private repository that a Kubernetes node may pull. It is the smallest write
/// of the controller, and causes no download.
pub(crate) async fn write(channel: Channel, record: Record) -> Result<(), Status> {
    let placement = Placement {
        node: record.key,
        repositories: vec![record.value],
    };
    let request = PlaceRequest {
        placements: vec![placement],
        ..PlaceRequest::default()
    };
    ControlClient::new(channel).place(request).await.map(drop)
}

pub(crate) fn status(admin: &str) -> Result<MemberStatus> {
    let bytes = http::get_bytes(&format!("{admin}/status"))?;
    let status: NodeStatus = serde_json::from_slice(&bytes).context("parse a node's status")?;
    Ok(MemberStatus {
        id: status.node_id.context("the node has not joined yet")?,
        leader: status.leader.filter(|_| status.voters.len() == MEMBERS),
        applied: status.applied_index,
    })
}
