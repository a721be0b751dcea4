//! Starts the parts of the proxy, for the binary and for in-process tests.

use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use daemon::readiness::{Gate, Readiness};
use daemon::shutdown::{Phase, Shutdown};
use daemon::task::TaskSet;
use daemon::tls::{Tls, TlsError};
use oci::Repository;
use proto::access::TierFacts;
use proto::mirror::MirrorReport;
use proto::progress::ProxyState;
use tokio::sync::mpsc;
use upstream::{DelegatedAuthorizations, RegistryClient};

use crate::backend_client::BackendClient;
use crate::backend_client::network::{NODES_TO_SOURCE, NetworkBackends};
use crate::breakers::Breakers;
use crate::cache_nodes::CacheNodes;
use crate::cache_nodes::saved::SavedNodes;
use crate::check::{self, CheckError};
use crate::cluster_facts::ClusterFacts;
use crate::config::Config;
use crate::delegated_tokens::DelegatedTokens;
use crate::listener::{self, BoundSocket, Bounds, ListenError};
use crate::metrics::Metrics;
use crate::metrics::v1::{self, HttpTotals};
use crate::mirror_mode::{self, MirrorMode};
use crate::missed_manifests::MissedManifests;
use crate::pull::{DownloadTurns, Pull};
use crate::recalls::Recalls;
use crate::registry::ProxyRegistry;
use crate::running_pulls::RunningPulls;
use crate::source_mirrors::WithoutCacheNodes;
use crate::swarm::Swarms;
use crate::tag_versions::TagVersions;

/// Reasons why the proxy cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The certificates cannot be loaded.
    #[error("invalid TLS settings")]
    Tls(#[from] TlsError),
    /// Another process began to listen on an address in the meantime.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The socket for `kuik-proxy mirror` cannot be created.
    #[error(transparent)]
    Check(#[from] CheckError),
}

/// A running proxy. It stops with the [`Shutdown`] that it was started with.
pub struct Proxy {
    addresses: Vec<SocketAddr>,
    mirror: Arc<MirrorMode>,
}

impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut proxy = f.debug_struct("Proxy");
        proxy.field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl Proxy {
    /// Returns the addresses for container runtimes.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the state of mirror mode.
    pub fn mirror_report(&self) -> MirrorReport {
        self.mirror.report()
    }
}

/// Starts the proxy on bound sockets. It begins to listen only after every other step has succeeded, and is ready from
/// then on: readiness does not depend on cache nodes or registries.
///
/// Metrics go to the recorder that is installed at that time.
///
/// # Errors
/// [`StartError`].
pub fn start(
    config: Config,
    sockets: Vec<BoundSocket>,
    shutdown: &Shutdown,
    readiness: &Readiness,
) -> Result<Proxy, StartError> {
    let gate = readiness.gate("proxy");
    v1::started();
    let tls = config.tls.clone().map(Tls::load).transpose()?;
    if let Some(tls) = &tls {
        tls.start_reload(shutdown.tasks(Phase::Work));
    }
    let (delegated_tokens, token_requests) = DelegatedTokens::new();
    let delegated_tokens = Arc::new(delegated_tokens);
    let authorizations: Arc<dyn DelegatedAuthorizations> = Arc::<DelegatedTokens>::clone(&delegated_tokens);
    // In a pod, only the directory of the check socket can be written.
    let recalls_file = config
        .check_socket
        .as_ref()
        .unwrap_or(&config.file)
        .with_file_name("recalls.json");
    let registries = RegistryClient::of(config.upstream);
    registries.start_reload(config.file, shutdown.tasks(Phase::Work));
    // The extra hop leaves a short time for the source registry after the cache nodes have timed out.
    let answer_max = registries.timeouts().manifest_behind(NODES_TO_SOURCE + 1);
    let cache_nodes = CacheNodes::new(&config.nodes, &config.seeds, tls.is_some());
    let cache_nodes = Arc::new(cache_nodes.with_zone_reads(config.zone_reads));
    let has_cache_nodes = !cache_nodes.is_empty();
    let cluster_facts = Arc::new(ClusterFacts::for_node(config.node_name.as_ref()));
    let metrics = Metrics::new();
    let breakers = Arc::new(Breakers::new(&cache_nodes.ordinals(), metrics.clone()));
    let backends = NetworkBackends::new(
        Arc::clone(&cache_nodes),
        tls.as_ref(),
        config.node_name.clone(),
        registries.clone(),
        authorizations,
        |nodes| {
            Arc::new(WithoutCacheNodes::new(
                nodes,
                Arc::clone(&cluster_facts),
                Arc::clone(&breakers),
            ))
        },
    );
    if let Some(socket) = &config.check_socket {
        let memory = SavedNodes::beside(socket, Arc::clone(&cache_nodes), backends.node_client().clone());
        memory.restore();
        spawn_until_stopped(shutdown.tasks(Phase::Work), "node memory", async move {
            match memory.keep().await {}
        });
    }
    let peers = config.peers.zip(tls.as_ref()).map(|(settings, tls)| {
        let trackers = (Arc::clone(&cache_nodes), backends.node_client().clone());
        Swarms::start(settings, tls, trackers, (config.reuse_port, config.drain), shutdown)
    });
    let is_mirror = config.mirror.is_some();
    let skip = config.mirror.unwrap_or_default().skip;
    let mirror = Arc::new(MirrorMode::new(skip, config.check_socket.as_deref(), peers.clone()));
    let mirror_socket = config.check_socket.as_deref().filter(|_| is_mirror);
    let logins = mirror_socket
        .map(|socket| start_mirror_mode(&mirror, socket, shutdown))
        .transpose()?;
    let pull = Arc::new(Pull {
        peers,
        breakers,
        tag_versions: TagVersions::default(),
        delegated_tokens,
        missed_manifests: MissedManifests::default(),
        recalls: Recalls::read(recalls_file, config.node_name.as_ref()),
        metrics,
        download_turns: DownloadTurns::default(),
        next_host_limit: config.next_host_after,
        source_timeouts: registries.timeouts().clone(),
        backends,
        cache_nodes,
    });
    let hosts = Arc::clone(&cluster_facts);
    let registry = Arc::new(ProxyRegistry {
        pull: Arc::clone(&pull),
        mirror: Arc::clone(&mirror),
        totals: HttpTotals::default(),
        running: RunningPulls::default(),
        knows_host: Box::new(move |host| registries.knows(host) || hosts.knows(host)),
        is_on_kubernetes: config.node_name.is_some(),
        has_cache_nodes,
        cluster_facts: Arc::clone(&cluster_facts),
    });
    let bounds = Bounds {
        connections_max: config.connections_max,
        drain: config.drain,
        answer_max,
    };
    let addresses = listener::serve(&registry, sockets, bounds, shutdown)?;
    start_background(&pull, &cluster_facts, token_requests, logins, shutdown);
    let node_name = config
        .node_name
        .map(|name| name.as_bytes().to_vec())
        .unwrap_or_default();
    spawn_until_stopped(shutdown.tasks(Phase::Work), "recalls", async move {
        let nodes = || {
            Vec::from_iter(
                pull.healthy_nodes(&node_name)
                    .into_iter()
                    .filter_map(|node| pull.cache_nodes.url(node)),
            )
        };
        let state = || {
            let mut state = ProxyState::default();
            (state.is_mirror_written, state.running) = (registry.mirror.is_written(), registry.running.report());
            state
        };
        match pull.recalls.follow(pull.backends.node_client(), nodes, state).await {}
    });
    gate.open();
    Ok(Proxy { addresses, mirror })
}

/// Starts to answer the checks of `kuik-proxy mirror`. That process points the runtime at this proxy while the returned
/// gate is open.
fn start_mirror_mode(mirror: &Arc<MirrorMode>, check_socket: &Path, shutdown: &Shutdown) -> Result<Gate, CheckError> {
    let readiness = Readiness::new(shutdown);
    let gate = readiness.gate("cache nodes");
    gate.close("none has responded yet");
    check::serve(&mirror_mode::socket_beside(check_socket), readiness, shutdown)?;
    let mirror = Arc::clone(mirror);
    spawn_until_stopped(shutdown.tasks(Phase::Work), "mirror gauge", async move {
        match mirror.export().await {}
    });
    Ok(gate)
}

/// Starts the background tasks: probes of unhealthy nodes, queries for known hosts, requests for delegated tokens, and
/// requests to cache missed manifests. The gate `logins` is open while all cache nodes use the login of a mirror
/// request to decide on its access, which older versions do not.
fn start_background<S: BackendClient>(
    pull: &Arc<Pull<S>>,
    cluster_facts: &Arc<ClusterFacts>,
    token_requests: mpsc::Receiver<Repository>,
    logins: Option<Gate>,
    shutdown: &Shutdown,
) {
    let tasks = shutdown.tasks(Phase::Work);
    let probing = Arc::clone(pull);
    spawn_until_stopped(tasks, "node probes", async move {
        probing.breakers.run_probes(|node| probing.backends.ping(node)).await;
    });
    let (querying, cluster_facts) = (Arc::clone(pull), Arc::clone(cluster_facts));
    spawn_until_stopped(tasks, "known hosts", async move {
        let on_facts = |facts: &TierFacts| match &logins {
            Some(gate) if facts.logins => gate.open(),
            Some(gate) => gate.close("some run an earlier version"),
            None => {}
        };
        match cluster_facts.run(&querying, on_facts).await {}
    });
    let requesting = Arc::clone(pull);
    spawn_until_stopped(tasks, "delegated tokens", async move {
        match requesting.run_token_requests(token_requests).await {}
    });
    let catching_up = Arc::clone(pull);
    spawn_until_stopped(tasks, "missed manifests", async move {
        match catching_up.run_missed_manifests().await {}
    });
}

fn spawn_until_stopped(tasks: &TaskSet, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    let stop = tasks.stop_token();
    tasks.spawn_critical(name, async move {
        stop.run_until_cancelled(task).await;
    });
}
