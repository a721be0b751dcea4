//! Calls to the cache nodes that a controller makes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use e2e::Host;
use proto::extended::extended_client::ExtendedClient;
use proto::extended::{Recall, SetRecallsRequest};
use proto::v1::control_client::ControlClient;
use proto::v1::{
    GetTagRulesRequest, GrantRequest, RepositoryRules, SetSizeRequest, SetTagRulesRequest, SetZonesRequest,
};
use tonic::Status;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

use crate::configuration::GRPC_PORT;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The zones of a cluster of four nodes. The first three nodes get the votes at first.
pub(crate) const UNEVEN_ZONES: [&str; 4] = ["a", "a", "b", "c"];

/// Returns the endpoint of a node for calls of a controller.
pub(crate) fn endpoint(node: &Host, tls: &ClientTlsConfig) -> Result<Endpoint> {
    endpoint_at((node.address, GRPC_PORT).into(), tls)
}

fn endpoint_at(address: SocketAddr, tls: &ClientTlsConfig) -> Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("https://{address}"))?;
    Ok(endpoint.tls_config(tls.clone())?)
}

/// Tells the cluster how many nodes there should be, through one of them. `change` must grow from call to call.
///
/// # Errors
/// If the node does not record it.
pub(crate) fn set_size(node: &Host, tls: &ClientTlsConfig, n_nodes: usize, change: u64) -> Result<()> {
    let request = SetSizeRequest {
        replicas: u32::try_from(n_nodes)?,
        created_at: 1,
        generation: change,
        lost_volumes: None,
    };
    let called = call(node, tls, async |mut client| client.set_size(request).await.map(drop));
    called.with_context(|| format!("set the number of nodes to {n_nodes}"))
}

/// Puts four cache nodes into [`UNEVEN_ZONES`], through the node that listens at `address` on `host`. Only the leader records
/// them.
///
/// # Errors
/// If the node does not answer.
pub(crate) fn set_uneven_zones(host: &Host, address: SocketAddr, tls: &ClientTlsConfig) -> Result<()> {
    let request = SetZonesRequest {
        cache_nodes: (0..).zip(UNEVEN_ZONES.map(str::to_owned)).collect(),
        ..SetZonesRequest::default()
    };
    call_at(host, address, tls, async |mut client| {
        client.set_zones(request).await.map(drop)
    })
    .context("set the zones")
}

/// Sets the rules for the tags of these repositories, through a node.
///
/// # Errors
/// If the node does not record them.
pub(crate) fn set_tag_rules(node: &Host, tls: &ClientTlsConfig, repositories: Vec<RepositoryRules>) -> Result<()> {
    let request = SetTagRulesRequest {
        repositories,
        replace: false,
    };
    call(node, tls, async |mut client| {
        client.set_tag_rules(request).await.map(drop)
    })
    .context("set the rules for tags")
}

/// Returns the committed rules for the tags of a repository.
///
/// # Errors
/// If the node has no quorum.
pub(crate) fn get_tag_rules(node: &Host, tls: &ClientTlsConfig, repository: &str) -> Result<RepositoryRules> {
    let repository = repository.to_owned();
    let called = call(node, tls, async |mut client| {
        client.get_tag_rules(GetTagRulesRequest { repository }).await
    });
    Ok(called.context("get the rules for tags")?.into_inner())
}

/// Asks a node to give a namespace access to a private image.
///
/// # Errors
/// If the node does not answer.
pub(crate) fn grant(node: &Host, tls: &ClientTlsConfig, request: GrantRequest) -> Result<()> {
    call(node, tls, async |mut client| client.grant(request).await.map(drop)).context("request a grant")
}

/// Recalls the images in `put`, and lifts the recalls of the digests in `lift`, through a node.
///
/// # Errors
/// If the node does not record the change.
pub(crate) fn set_recalls(node: &Host, tls: &ClientTlsConfig, put: Vec<String>, lift: Vec<String>) -> Result<()> {
    let (mut request, mut recall) = (SetRecallsRequest::default(), Recall::default());
    (recall.reason, recall.images) = ("chaos".to_owned(), put);
    (request.put, request.lift) = (vec![recall], lift);
    let send = async |channel| ExtendedClient::new(channel).set_recalls(request).await.map(drop);
    connect(node, (node.address, GRPC_PORT).into(), tls, send).context("set the recalls")
}

fn call<T: Send>(
    node: &Host,
    tls: &ClientTlsConfig,
    send: impl AsyncFnOnce(ControlClient<Channel>) -> Result<T, Status> + Send,
) -> Result<T> {
    call_at(node, (node.address, GRPC_PORT).into(), tls, send)
}

fn call_at<T: Send>(
    host: &Host,
    address: SocketAddr,
    tls: &ClientTlsConfig,
    send: impl AsyncFnOnce(ControlClient<Channel>) -> Result<T, Status> + Send,
) -> Result<T> {
    connect(host, address, tls, async |channel| {
        send(ControlClient::new(channel)).await
    })
}

fn connect<T: Send>(
    host: &Host,
    address: SocketAddr,
    tls: &ClientTlsConfig,
    send: impl AsyncFnOnce(Channel) -> Result<T, Status> + Send,
) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    host.enter(|| {
        runtime.block_on(async {
            let endpoint = endpoint_at(address, tls)?.timeout(TIMEOUT);
            Ok(send(endpoint.connect().await?).await?)
        })
    })?
}
