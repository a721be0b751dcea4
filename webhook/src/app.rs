//! Starts the parts of the webhook, for the binary and for in-process tests.

use std::sync::{Arc, Mutex};

use daemon::readiness::Readiness;
use daemon::reload::Reloader;
use daemon::shutdown::{Phase, Shutdown};
use kube::Client;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::cache_nodes::CacheNodes;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::policy_file;
use crate::prefetched;
use crate::proxy_coverage::ProxyCoverage;
use crate::reviewer::Reviewer;
use crate::server;
use crate::trials::Trials;

/// Starts the webhook on a bound listener. The webhook becomes ready once it has a policy and a certificate and a cache
/// node has answered. Until then it could rewrite nothing, while another webhook pod may be able to. Without a
/// `client`, rewritten images are not checked against other admission rules.
pub fn start(
    config: &Config,
    client: Option<Client>,
    listener: TcpListener,
    proxies: watch::Receiver<ProxyCoverage>,
    metrics: Metrics,
    shutdown: &Shutdown,
    readiness: &Readiness,
) {
    let work = shutdown.tasks(Phase::Work);
    let policy = policy_file::start(&config.policy_file, readiness.gate("policy"), metrics.clone(), work);
    let certificate = Reloader::new(config.serving.clone()).start(Some(readiness.gate("certificate")), work);
    let cache_nodes = Arc::new(CacheNodes::start(config, metrics.clone(), work));
    cache_nodes.start_probes(readiness.gate("tier"), work);
    let reviewer = Reviewer {
        policy,
        proxy_port: config.proxy_port,
        own_namespaces: config.own_namespaces(),
        proxies,
        cache_nodes,
        prefetched: client
            .clone()
            .filter(|_| config.prefetch)
            .map(|client| prefetched::start(client, work)),
        trials: Trials::new(client, work),
        loops: Mutex::default(),
        metrics,
    };
    server::start(
        listener,
        daemon::tls::serving::server_config(certificate),
        Arc::new(reviewer),
        shutdown.tasks(Phase::Serve),
    );
}
