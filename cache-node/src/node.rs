//! Starts the parts of a cache node in order, and stops them in reverse order.
//!
//! The ports open before the node is a member of a cluster, because peers must be able to ask whether its disk is
//! empty, and probes must be able to ask whether it is alive. Requests that need the cluster get an "unavailable"
//! response until then.
//!
//! Three pools of threads keep the kinds of work from waiting for one another. The registry ports have one pool, and
//! fills have another. Raft, gRPC, health checks and background jobs stay on the runtime of the caller.

mod assembly;
mod backup_service;
pub(crate) mod consensus;
mod descriptors;
mod grpc;
mod low_priority;
mod servers;
mod shared_server;
mod tcp_options;
pub(crate) mod tls;

use std::sync::{Arc, OnceLock};

use daemon::readiness::{Gate, Readiness};
use daemon::runtime::one_line;
use daemon::shutdown::{Cause, Phase, Shutdown};
use daemon::task::TaskSet;
use daemon::telemetry::Metrics;
use daemon::thread_pool;
use distribution::{Limits, Server};
use raft::{Abort, DataDir, Dependencies, LogDisk, MetaHandle, System};
use tokio::sync::watch;

use crate::api::ControlParts;
use crate::api::authorization::ProxyRoutes;
use crate::api::extended::ExtendedParts;
use crate::api::metrics::start_gauges;
use crate::api::redacted_reports::RedactedReports;
use crate::api::registry::Registry;
use crate::api::transfer::TransferApi;
use crate::blob_store::StoreError;
use crate::blob_store::disk::{self, DiskState, Usage};
use crate::config::Config;
use crate::object_store;
use crate::peers::PeerUrlError;
use crate::pull::blobs::Blobs;
use crate::pull_log::PullLog;
use crate::replicas::extra::OwnReplicas;

use crate::membership::catch_up::{self, CatchUp};
use crate::membership::state_machine::Event;
use crate::membership::wait::wait;
use crate::traffic::TrafficMeter;
use crate::worker::Workers;
use assembly::{Base, Disk, Domain};
use backup_service::BackupService;
use descriptors::Descriptors;
use servers::Listeners;
use tls::NodeTls;

/// The readiness gate that is closed until this node is a member of a cluster and, on a new disk, has its vote and its
/// replicas.
const CLUSTER_GATE: &str = "cluster";
/// The reason that `/readyz` and the report endpoints give until this node is a member.
const NOT_A_MEMBER: &str = "not a member of a cluster yet";

/// Maximum number of connections to a registry port: three from each proxy of a zone with 2 500 nodes.
const CONNECTIONS_MAX: usize = 8192;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port is in use, or this process may not open it.
    #[error("listen on {address} ({purpose})")]
    Listen {
        /// The configured address.
        address: std::net::SocketAddr,
        /// The API that the port is for.
        purpose: &'static str,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The system refuses further threads.
    #[error("start threads")]
    Threads(#[source] std::io::Error),
    /// The certificates cannot be loaded.
    #[error("certificates of this node")]
    Tls(#[source] daemon::tls::TlsError),
    /// A URL of a peer is invalid.
    #[error("configuration key peers")]
    Peer(#[from] PeerUrlError),
    /// The data directory is unusable, or in use by another process.
    #[error("data directory")]
    DataDir(#[source] raft::DataDirError),
    /// The Raft log or the replicated state cannot be opened.
    #[error("open the replicated state")]
    Open(#[source] raft::OpenError),
    /// The node could not bootstrap or join a cluster.
    #[error("join the cluster")]
    Formation(#[source] raft::FormationError),
    /// The directory of blobs cannot be opened.
    #[error("open the blob store")]
    Blobs(#[source] StoreError),
    /// The replicated state is open, but unreadable.
    #[error("read the replicated state")]
    State(#[source] meta::ReadError),
    /// Another file of the data directory cannot be opened.
    #[error("open {what} in the data directory")]
    File {
        /// The purpose of the file.
        what: &'static str,
        /// The error of the operating system.
        source: std::io::Error,
    },
}

/// The parts that answer requests once the node is a member of a cluster. They are unset until then.
#[derive(Clone, Default)]
struct Member {
    blobs: Arc<OnceLock<Arc<Blobs>>>,
    copies: Arc<OnceLock<Arc<OwnReplicas>>>,
    reports: Arc<OnceLock<Arc<RedactedReports>>>,
    control: Arc<OnceLock<Arc<ControlParts>>>,
    traffic: Arc<OnceLock<Arc<TrafficMeter>>>,
    transfer: TransferApi,
    extended: Arc<OnceLock<ExtendedParts>>,
}

/// Starts a cache node. Returns once its ports are open. The node then joins the cluster in the background, and becomes
/// ready in `readiness`.
///
/// # Errors
/// [`StartError`] if a port, a certificate or the data directory is unusable.
pub async fn start(
    config: Config,
    metrics: Metrics,
    shutdown: &Shutdown,
    readiness: &Readiness,
) -> Result<(), StartError> {
    let gate = readiness.gate(CLUSTER_GATE);
    gate.close(NOT_A_MEMBER);
    let tls = config
        .tls
        .clone()
        .map(NodeTls::load)
        .transpose()
        .map_err(StartError::Tls)?;
    if let Some(tls) = &tls {
        tls.start_reload(shutdown.tasks(Phase::Work));
    }
    let listeners = Listeners::open(&config.listen)?;
    let shared_socket = config.share.as_ref().map(shared_server::bind).transpose()?;
    let n_listeners = 1 + usize::from(listeners.client.is_some()) + usize::from(shared_socket.is_some());
    let descriptors = Descriptors::new(daemon::descriptors::limit(), n_listeners);
    descriptors.warn_if_low();
    let member = Member::default();
    metrics.start_upkeep(shutdown.tasks(Phase::Flush));
    daemon::heap::start_trimming(shutdown.tasks(Phase::Flush));
    servers::start_admin(
        listeners.admin,
        readiness,
        metrics,
        &member,
        shutdown.tasks(Phase::Flush),
    );

    let usage = Usage::leaving_free(config.quota_bytes, config.leave_free_percent);
    disk::free_space_to_start(&config.data_dir, &usage);
    let directory = DataDir::open(&config.data_dir).map_err(StartError::DataDir)?;
    catch_up::mark_if_empty(&directory, &config.data_dir);
    let log_disk = LogDisk::default();
    let workers = Workers::new(shutdown.tasks(Phase::Work).clone());
    let disk = disk::start(
        config.data_dir.clone(),
        usage.clone(),
        log_disk.clone(),
        readiness.gate("disk"),
        &workers,
    );
    let dependencies = Dependencies {
        connect: Arc::new(tls::PeerConnect::new(tls.clone())),
        clock: Arc::new(System),
        entropy: Arc::new(System),
        on_fatal: Arc::new(Abort),
        disk: log_disk,
        tasks: shutdown.tasks(Phase::Flush).clone(),
    };
    let opening = raft::open_or_rejoin(consensus::settings(&config), dependencies, directory);
    let Some(opened) = shutdown.begun_token().run_until_cancelled(opening).await else {
        return Ok(());
    };
    let opened = opened.map_err(StartError::Open)?;
    servers::start_grpc(
        listeners.grpc,
        &opened,
        BackupService::new(config.clone(), member.clone()),
        &member,
        tls.as_ref(),
        &config.access,
        shutdown.tasks(Phase::Flush),
    );

    let parts = Starting {
        config,
        tls,
        member,
        gate,
        disk,
        usage,
        descriptors,
        workers,
        shutdown: shutdown.clone(),
    };
    let formation = opened.formation;
    let begun = shutdown.begun_token();
    let stopping = shutdown.clone();
    shutdown.tasks(Phase::Work).spawn("start", async move {
        let started = async {
            let reason = formation.wait_reason();
            let metadata = wait(&parts.gate, NOT_A_MEMBER, reason, formation.run()).await;
            let metadata = metadata.map_err(StartError::Formation)?;
            Box::pin(parts.join(metadata, listeners.registry, listeners.client, shared_socket)).await
        };
        if let Some(Err(error)) = begun.run_until_cancelled(started).await {
            let reason = one_line(&error);
            tracing::error!(error = reason, "start failed");
            stopping.begin(Cause::Failed(reason));
        }
    });
    Ok(())
}

/// A node that is joining the cluster.
struct Starting {
    config: Config,
    tls: Option<NodeTls>,
    member: Member,
    gate: Gate,
    disk: watch::Receiver<DiskState>,
    usage: Usage,
    descriptors: Descriptors,
    workers: Workers,
    shutdown: Shutdown,
}

impl Starting {
    async fn join(
        self,
        metadata: MetaHandle,
        registry_listener: tokio::net::TcpListener,
        client_listener: Option<tokio::net::TcpListener>,
        shared_socket: Option<tokio::net::TcpSocket>,
    ) -> Result<(), StartError> {
        self.stop_raft_last(&metadata);
        if let Some(home) = self.config.first_home() {
            object_store::claim_if_new(&metadata, home).await;
        }
        let catch_up = CatchUp::find(&self.config.data_dir, &metadata);
        let base = Base::start(&self.config, self.tls.as_ref(), metadata, &self.workers, &self.shutdown)?;
        let limits = (self.usage.clone(), self.descriptors);
        let (registry_tasks, fill_tasks) = self.start_thread_pools().map_err(StartError::Threads)?;
        let disk = Disk::open(&self.config, &base, self.disk.clone(), limits, fill_tasks).await?;
        if let Some(time_max) = self.config.leave_max {
            let lifecycle = base.lifecycle(&disk, &self.config, time_max);
            self.shutdown.prepare_by(lifecycle.stop());
        }
        let traffic = TrafficMeter::start(&self.config.data_dir, base.sources.client().clone(), &self.workers).await;
        let pulls = PullLog::start(&self.config.data_dir, base.metadata.clone(), &self.workers).await;
        let Domain {
            blobs,
            copies,
            control,
            routes,
            shared_port,
            registry,
            reports,
            redacted,
            inventory,
            transfer,
            extended,
        } = Domain::start(&self.config, &base, disk, &traffic, pulls);
        start_gauges(reports, &self.workers);
        if let Some(port) = shared_socket.zip(shared_port) {
            shared_server::start(port, Arc::clone(&registry), self.limits(), &self.shutdown)?;
        }
        self.serve(registry, routes, registry_listener, client_listener, &registry_tasks);
        // Setting them cannot fail: they are set only here.
        self.member.blobs.set(blobs).ok();
        self.member.copies.set(copies).ok();
        self.member.traffic.set(traffic).ok();
        self.member.reports.set(redacted).ok();
        self.member.control.set(control).ok();
        self.member.transfer.set(transfer);
        self.member.extended.set(extended).ok();
        base.peers.view().settle().await;
        if let Some(catch_up) = catch_up {
            catch_up.run(&base.metadata, (inventory, &base.peers), &self.gate).await;
        }
        base.state.apply(Event::CaughtUp);
        self.gate.open();
        tracing::info!(node = self.config.node_name, "node ready");
        Ok(())
    }

    /// Returns the tasks of the registry ports and those of the fills, each on a new pool of threads.
    fn start_thread_pools(&self) -> std::io::Result<(TaskSet, TaskSet)> {
        let tasks = |phase| self.shutdown.tasks(phase);
        let owner = tasks(Phase::Flush);
        let serving = thread_pool::start("kuik-serve", owner)?;
        let filling = low_priority::with_low_priority(|| thread_pool::start("kuik-fill", owner))?;
        Ok((tasks(Phase::Serve).on(serving), tasks(Phase::Work).on(filling)))
    }

    fn limits(&self) -> Limits {
        self.descriptors.bound_connections(Limits {
            connections_max: CONNECTIONS_MAX,
            ..Limits::with_answers_after(self.config.source_timeouts().manifest_behind(2))
        })
    }

    fn serve(
        &self,
        registry: Arc<Registry>,
        routes: Arc<ProxyRoutes>,
        registry_listener: tokio::net::TcpListener,
        client_listener: Option<tokio::net::TcpListener>,
        tasks: &TaskSet,
    ) {
        let limits = self.limits();
        let mut server = Server::new(Arc::clone(&registry)).limits(limits.clone()).routes(routes);
        if let Some(tls) = &self.tls {
            server = server.tls(tls.registry_server());
        }
        servers::start_registry("registry", server, registry_listener, tasks);
        if let Some(listener) = client_listener {
            servers::start_registry("client registry", Server::new(registry).limits(limits), listener, tasks);
        }
    }

    /// Transfers the Raft leadership as soon as the shutdown begins, and closes the Raft log when everything else has
    /// stopped.
    fn stop_raft_last(&self, metadata: &MetaHandle) {
        let (leader, begun) = (metadata.clone(), self.shutdown.begun_token());
        self.shutdown
            .tasks(Phase::Serve)
            .spawn("leadership transfer", async move {
                begun.cancelled().await;
                leader.hand_over().await;
            });
        let (raft, stop) = (metadata.clone(), self.shutdown.tasks(Phase::Flush).stop_token());
        self.shutdown.tasks(Phase::Flush).spawn("raft shutdown", async move {
            stop.cancelled().await;
            raft.shutdown().await;
        });
    }
}
