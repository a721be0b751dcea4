//! The ports of a node. All ports open at startup, and each port is served as soon as its parts are ready.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::admin::{Admin, AdminError};
use daemon::listener;
use daemon::readiness::Readiness;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use daemon::telemetry::Metrics;
use distribution::{Routes, Server};
use proto::access::Role;
use proto::extended::extended_server::ExtendedServer;
use proto::traffic::{Period, TrafficReport};
use proto::v1::backup_server::BackupServer;
use proto::v1::control_server::ControlServer;
use proto::v1::peer_server::PeerServer;
use proto::v1::transfer_server::TransferServer;
use raft::Opened;
use tokio::net::TcpListener;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;

use super::backup_service::BackupService;
use super::grpc;
use super::tcp_options::{avoid_bbr, limit_unsent_bytes};
use super::tls::NodeTls;
use super::{CLUSTER_GATE, Member, NOT_A_MEMBER, StartError};
use crate::access::AccessConfig;
use crate::access::role::role_of;
use crate::api::Caller;
use crate::api::extended::ExtendedApi;
use crate::api::redacted_reports::RedactedReports;
use crate::api::registry::Registry;
use crate::api::reports::Page;
use crate::api::{ControlApi, PeerApi};
use crate::config::Listen;

/// Maximum size of a message from the controller. It sends a long list of desired images in several messages.
const CONTROL_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Idle gRPC clients get an HTTP/2 ping this often: a node that loses power does not close its connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// The open ports.
pub(super) struct Listeners {
    pub(super) registry: TcpListener,
    pub(super) client: Option<TcpListener>,
    pub(super) grpc: TcpListener,
    pub(super) admin: TcpListener,
}

impl Listeners {
    pub(super) fn open(listen: &Listen) -> Result<Self, StartError> {
        Ok(Self {
            registry: open(listen.registry, "registry").inspect(avoid_bbr)?,
            client: match listen.client {
                Some(address) => Some(open(address, "client registry")?),
                None => None,
            },
            grpc: open(listen.grpc, "gRPC").inspect(avoid_bbr)?,
            admin: open(listen.admin, "admin")?,
        })
    }
}

fn open(address: SocketAddr, purpose: &'static str) -> Result<TcpListener, StartError> {
    let opened = listener::open(address).inspect(limit_unsent_bytes);
    opened.map_err(|source| StartError::Listen {
        address,
        purpose,
        source,
    })
}

/// Serves health, metrics and reports.
pub(super) fn start_admin(
    listener: TcpListener,
    readiness: &Readiness,
    metrics: Metrics,
    member: &Member,
    tasks: &TaskSet,
) {
    let report = ReportSource {
        member: member.clone(),
        readiness: readiness.clone(),
    };
    let [status, images, removals, explain, missing, recalls, pulls, running] = std::array::from_fn(|_| report.clone());
    Admin::new(readiness.clone(), metrics)
        .json("/status", move |_| {
            let reports = status.reports();
            async move { Ok(reports?.status().await) }
        })
        .json("/images", move |parameters| {
            let reports = images.reports();
            async move { reports?.images(Page::parse(&parameters)?).await }
        })
        .json("/removals", move |_| {
            let reports = removals.reports();
            async move { reports?.removals().await }
        })
        .json("/explain", move |parameters| {
            let reports = explain.reports();
            async move { reports?.explain(parameters.require("image")?).await }
        })
        .json("/missing", move |parameters| {
            let reports = missing.reports();
            async move { reports?.missing(parameters.require("image")?) }
        })
        .json(proto::recall::STATUS_PATH, move |_| {
            std::future::ready(recalls.reports().map(|reports| reports.recalls.status()))
        })
        .json(proto::pulls::REPORT_PATH, move |parameters| {
            let reports = pulls.reports();
            async move { reports?.pulls(&parameters).await }
        })
        .json(proto::progress::REPORT_PATH, move |_| {
            std::future::ready(running.reports().map(|reports| reports.running_pulls()))
        })
        .json("/traffic", {
            let member = member.clone();
            move |parameters| std::future::ready(traffic(&member, parameters.get("period")))
        })
        .start(listener, tasks);
}

fn traffic(member: &Member, period: Option<&str>) -> Result<TrafficReport, AdminError> {
    let period = period.map_or(Ok(Period::default()), str::parse);
    let period = period.map_err(|why| AdminError::BadRequest(why.to_owned()))?;
    let not_a_member = || AdminError::Unavailable(NOT_A_MEMBER.to_owned());
    Ok(member.traffic.get().ok_or_else(not_a_member)?.report(period))
}

/// The reports of this node, or the reason why there are none yet.
#[derive(Clone)]
struct ReportSource {
    member: Member,
    readiness: Readiness,
}

impl ReportSource {
    fn reports(&self) -> Result<Arc<RedactedReports>, AdminError> {
        let reason = || self.readiness.reason(CLUSTER_GATE);
        let not_a_member = || AdminError::Unavailable(reason().unwrap_or_else(|| NOT_A_MEMBER.to_owned()));
        self.member.reports.get().cloned().ok_or_else(not_a_member)
    }
}

/// Rejects clients other than cache nodes, if `enforce` is set.
#[derive(Clone, Copy)]
struct CacheNodesOnly {
    enforce: bool,
}

impl Interceptor for CacheNodesOnly {
    fn call(&mut self, request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        let caller: Option<&Caller> = request.extensions().get();
        let certificate = caller.and_then(|caller| caller.certificate.as_ref());
        let role = certificate.and_then(|certificate| role_of(certificate));
        if self.enforce && role != Some(Role::CacheNode) {
            return Err(tonic::Status::permission_denied("only cache nodes may call this"));
        }
        Ok(request)
    }
}

/// Serves Raft, other cache nodes, the controller and the webhook.
pub(super) fn start_grpc(
    listener: TcpListener,
    opened: &Opened,
    backup: BackupService,
    member: &Member,
    tls: Option<&NodeTls>,
    access: &AccessConfig,
    tasks: &TaskSet,
) {
    let peer = PeerServer::new(PeerApi::new(
        Arc::clone(&member.blobs),
        Arc::clone(&member.copies),
        Arc::clone(&member.control),
    ));
    let cache_nodes_only = CacheNodesOnly {
        enforce: access.enforce && tls.is_some(),
    };
    let mut server = tonic::transport::Server::builder().http2_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    let control = ControlServer::new(ControlApi::new(
        Arc::clone(&member.control),
        opened.formation.n_nodes(),
        tls.is_some(),
        tasks.stop_token(),
    ));
    let control = control.max_decoding_message_size(CONTROL_MESSAGE_BYTES_MAX);
    let transfer =
        TransferServer::new(member.transfer.clone()).max_decoding_message_size(proto::TRANSFER_MESSAGE_BYTES_MAX);
    let extended = ExtendedServer::new(ExtendedApi {
        parts: Arc::clone(&member.extended),
        enforce: cache_nodes_only.enforce,
    });
    let router = server
        .add_service(extended.max_decoding_message_size(proto::recall::DOCUMENT_BYTES_MAX))
        .add_service(InterceptedService::new(
            opened.service.clone().into_server(),
            cache_nodes_only,
        ))
        .add_service(InterceptedService::new(peer, cache_nodes_only))
        .add_service(InterceptedService::new(BackupServer::new(backup), cache_nodes_only))
        .add_service(InterceptedService::new(transfer, cache_nodes_only))
        .add_service(control);
    let incoming = grpc::incoming(listener, tls.map(NodeTls::grpc_server), tasks);
    let stop = tasks.stop_token();
    tasks.spawn_critical("grpc", async move {
        let stopped = stop.cancelled_owned();
        let served = router.serve_with_incoming_shutdown(incoming, stopped).await;
        if let Err(error) = served {
            tracing::error!(error = one_line(&error), "gRPC server failed");
        }
    });
}

/// Serves the OCI distribution protocol.
pub(super) fn start_registry<H: Routes>(
    name: &'static str,
    server: Server<Registry, H>,
    listener: TcpListener,
    tasks: &TaskSet,
) {
    tasks.spawn_critical(name, server.run(listener, tasks.stop_token()));
}
