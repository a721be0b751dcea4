//! Starts and stops the controller: waits for leadership, works while leading, stops when leadership is lost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::readiness::Readiness;
use daemon::reload::Reloader;
use daemon::shutdown::{Cause, Phase, Shutdown};
use daemon::task::TaskSet;
use daemon::tls::{Protocol, Tls};
use kube::{Api, Client};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::cache_nodes::heartbeat::{Liveness, send_heartbeats};
use crate::cache_nodes::{CacheNodes, bootstrap, connections, follow_images, offers, proxy_states, tag_rules, zones};
use crate::config::{Certificates, Config, ExtendedConfig, RulesFile};
use crate::kubernetes::lease::Election;
use crate::kubernetes::pod::Proxies;
use crate::kubernetes::pod_events;
use crate::kubernetes::server_clock::ServerClock;
use crate::metrics;
use crate::mirror_reports;
use crate::pki::{Keeper, password};
use crate::plan::Policy;
use crate::recalls;
use crate::reconciler::Reconciler;
use crate::reconciler::executor::Executor;
use crate::state::Change;
use crate::statefulset::{availability, failed_install, lost_volumes, missing_volumes, observed, scale};
use crate::watches::{self, NodeSettings};

/// Capacity of the channel to the reconciler. When it is full, the watches wait.
const CHANGES_MAX: usize = 1024;
/// How long the tasks have to stop before the lease is released.
pub(crate) const STOP_DEADLINE: Duration = Duration::from_secs(5);

/// Starts the controller. It is ready while the API server lets it take part in the election, also while another
/// controller leads.
pub fn start(config: Config, client: Client, identity: &str, shutdown: &Shutdown, readiness: &Readiness) {
    start_extended(config.into(), client, identity, shutdown, readiness);
}

/// Does the same as [`start`], with all settings.
pub fn start_extended(
    config: ExtendedConfig,
    client: Client,
    identity: &str,
    shutdown: &Shutdown,
    readiness: &Readiness,
) {
    metrics::started();
    let install = &config.config.install;
    let election = Election::new(
        client.clone(),
        &install.namespace,
        &install.name("controllers"),
        identity,
    );
    let mut election = election.with_gate(readiness.gate("kubernetes"));
    let tasks = shutdown.tasks(Phase::Work);
    let stop = tasks.stop_token();
    let ending = shutdown.clone();
    tasks.spawn_critical("leader", async move {
        if stop.run_until_cancelled(election.win()).await.is_none() {
            return;
        }
        tracing::info!("became leader");
        metrics::leads(true);
        let lost = ending.clone();
        let work = TaskSet::new(CancellationToken::new(), move |end| lost.begin(Cause::TaskEnded(end)));
        start_work(config, client, election.server_clock(), &work);
        let stopped = stop.run_until_cancelled(election.lead()).await.is_some();
        metrics::leads(false);
        if let Err(hung) = work.stop(STOP_DEADLINE).await {
            tracing::warn!(error = %hung, "tasks did not stop in time");
        }
        if stopped {
            // Exit, so that a new process starts from a clean state. The kubelet restarts the container immediately.
            ending.begin(Cause::Failed("leadership lost".to_owned()));
            return;
        }
        election.release().await;
    });
}

fn start_work(config: ExtendedConfig, client: Client, server_clock: ServerClock, tasks: &TaskSet) {
    let ExtendedConfig { config, startup_taint } = config;
    let cache_nodes = start_identity(&config, &client, tasks);
    if let Some(name) = config.login_secret.clone() {
        let secrets = Api::namespaced(client.clone(), &config.install.namespace);
        spawn(tasks, "page-password", password::keep(secrets, name));
    }
    let recalls = recalls::keep_sending(
        client.clone(),
        config.install.clone(),
        cache_nodes.clone(),
        config.watch_lasts,
    );
    spawn(tasks, "recalls", recalls);
    let (changes_tx, changes) = mpsc::channel(CHANGES_MAX);
    follow_access_rules(&config, changes_tx.clone(), tasks);
    let last_pod_response = watches::start(
        &client,
        config.watch_lasts,
        Proxies::of(&config),
        NodeSettings {
            prefetches: config.prefetch.is_some(),
            startup_taint: startup_taint.key.clone(),
        },
        &changes_tx,
        tasks,
    );
    let watching_images = follow_images(cache_nodes.clone(), changes_tx.clone());
    spawn(tasks, "watch-image-states", watching_images);
    let (found, images_with_bad_objects) = watch::channel(BTreeSet::new());
    start_stateful_set(&config, &client, &cache_nodes, found, tasks);
    let policy = Policy {
        expiry_delay: config.expiry_delay,
        ignored_namespaces: config.ignored_namespaces,
        architectures: config.architectures,
        restore: config.restore,
        rewrites: config.rewrites,
        own_image: config.own_image,
        proxy_port: config.proxy_port,
    };
    let executor = Executor::new(client.clone(), cache_nodes.clone(), config.install.clone());
    let mut reconciler = Reconciler::new(policy, executor, config.reconciles_max, images_with_bad_objects);
    reconciler.server_clock = server_clock;
    reconciler.set_startup_taint(startup_taint);
    spawn(
        tasks,
        "pod-events",
        pod_events::keep_writing(client, reconciler.follow_pod_events()),
    );
    let asking = proxy_states::keep_asking(
        cache_nodes.clone(),
        reconciler.follow_awaited_nodes(),
        changes_tx.clone(),
    );
    spawn(tasks, "proxy-states", asking);
    if let Some(prefetch) = config.prefetch {
        reconciler.enable_prefetching(prefetch.nodes_at_once);
    }
    if let Some(namespaces) = config.bootstrap_namespaces {
        let images = reconciler.follow_bootstrap_images(namespaces);
        spawn(
            tasks,
            "bootstrap-images",
            bootstrap::keep_sending(cache_nodes.clone(), images),
        );
    }
    if !config.rewrites {
        let asking = mirror_reports::keep_asking(reconciler.follow_mirror_reports(), changes_tx.clone());
        spawn(tasks, "mirror-reports", asking);
    }
    let zones = zones::keep_sending(cache_nodes.clone(), reconciler.follow_zones(config.install));
    spawn(tasks, "zones", zones);
    let rules = tag_rules::keep_sending(cache_nodes.clone(), reconciler.follow_tag_rules(), changes_tx.clone());
    spawn(tasks, "tag-rules", rules);
    let offers = offers::keep_sending(cache_nodes.clone(), reconciler.follow_offers(), changes_tx.clone());
    spawn(tasks, "offers", offers);
    let liveness = Liveness {
        last_plan: reconciler.last_plan(),
        last_pod_response,
        pod_response_age_max: config.watch_lasts * 2,
    };
    spawn(tasks, "heartbeat", send_heartbeats(cache_nodes, liveness, changes_tx));
    spawn(tasks, "reconciler", reconciler.run(changes));
}

/// Sends the access rules to the empty channel `changes`, so that no plan is made without them, and then each new
/// version.
fn follow_access_rules(config: &Config, changes: mpsc::Sender<Change>, tasks: &TaskSet) {
    let mut rules = Reloader::new(RulesFile(config.file.clone())).start(None, tasks);
    let first = rules.borrow_and_update().clone();
    let first = first.unwrap_or_else(|| Arc::new(config.access_rules.clone()));
    changes.try_send(Change::AccessRules(first)).ok();
    spawn(tasks, "access-rules", async move {
        while rules.changed().await.is_ok() {
            let Some(new) = rules.borrow_and_update().clone() else {
                continue;
            };
            if changes.send(Change::AccessRules(new)).await.is_err() {
                return;
            }
        }
    });
}

/// Starts the tasks that manage the StatefulSet of the cache nodes.
fn start_stateful_set(
    config: &Config,
    client: &Client,
    cache_nodes: &CacheNodes,
    images_with_bad_objects: watch::Sender<BTreeSet<String>>,
    tasks: &TaskSet,
) {
    let (found, sets) = watch::channel(None);
    let (reported, needs_space) = watch::channel(None);
    let watching = observed::follow(client.clone(), config.install.clone(), config.watch_lasts, found);
    spawn(tasks, "watch-stateful-set", watching);
    let checking = availability::watch(
        client.clone(),
        cache_nodes.clone(),
        sets.clone(),
        needs_space,
        images_with_bad_objects,
    );
    spawn(tasks, "availability", checking);
    let lost_volumes = lost_volumes::Watch::new(
        client.clone(),
        &config.install,
        cache_nodes.clone(),
        config.replace_lost_volumes,
    );
    let sizes = scale::keep_sending(cache_nodes.clone(), sets.clone(), lost_volumes.found(), reported);
    spawn(tasks, "size", sizes);
    let pods = kube::Api::namespaced(client.clone(), &config.install.namespace);
    spawn(tasks, "failed-install", failed_install::watch(pods, sets.clone()));
    spawn(tasks, "lost-volumes", lost_volumes.run(sets));
    spawn(
        tasks,
        "volumes",
        missing_volumes::watch(client.clone(), config.install.clone()),
    );
}

/// Starts the certificates, and the connections to the cache nodes that use them.
fn start_identity(config: &Config, client: &Client, tasks: &TaskSet) -> CacheNodes {
    let nodes = connections::configured(&config.nodes, &config.seeds);
    let (identities_tx, identities) = watch::channel(None);
    let keeper = Keeper::new(client.clone(), config.install.clone());
    match &config.certificates {
        Certificates::Own => spawn(tasks, "certificates", keeper.run(identities_tx)),
        Certificates::Provided(files) => {
            let nodes = nodes.clone();
            Tls::start_when_valid(files.clone(), tasks, move |tls| {
                nodes.set_tls(tls.client_config(Protocol::Http2))
            });
            // Nothing else creates the sealing key, and no cache node starts without it.
            spawn(tasks, "sealing-key", keeper.run_for_sealing_key());
        }
    }
    spawn(
        tasks,
        "cache-node-connections",
        connections::maintain(nodes.clone(), identities),
    );
    CacheNodes::new(nodes)
}

/// Runs `work` in a critical task until the tasks are stopped.
fn spawn<T>(tasks: &TaskSet, name: &'static str, work: impl Future<Output = T> + Send + 'static) {
    let stop = tasks.stop_token();
    tasks.spawn_critical(name, async move {
        stop.run_until_cancelled_owned(work).await;
    });
}
