//! Watches Kubernetes objects and sends each change to the state.
//!
//! A watch that fails is restarted with back-off and lists all objects again. The state keeps the old objects until
//! that list is complete, and new pods are [followed meanwhile](pending). Objects are reduced to the fields that are
//! kept before they are sent.
//!
//! Watches are renewed often, because a dead connection looks like a cluster in which nothing changes.

mod pending;

use std::fmt::Debug;
use std::future::ready;
use std::time::Duration;

use futures::{Stream, StreamExt};
use k8s_openapi::api::core::v1::Namespace;
use kube::discovery::ApiResource;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Resource, ResourceExt};
use proto::pod::{LABEL_CACHING_POLICY, VIRTUAL_NODE_LABELS};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use daemon::task::TaskSet;

use crate::crd::{CachedImage, Prefetch, Repository};
use crate::kubernetes::client;
use crate::kubernetes::node::{self, LABEL_OS, NodeFacts};
use crate::kubernetes::partial::{Ignored, PartialObject};
use crate::kubernetes::pod::{self, LABEL_COMPONENT, Pod, Proxies, reduce};
use crate::kubernetes::prefetch_pod::{self, PrefetchPod};
use crate::kubernetes::tainted_node::TaintedNode;
use crate::kubernetes::workload::{Workload, WorkloadKind};
use crate::state::{Change, WatchEvent};

/// Objects in one page of a list. A page of large pods is dropped as soon as it has been reduced.
const PAGE: u32 = 250;
const LABEL_ARCHITECTURE: &str = "kubernetes.io/arch";
const LABEL_ZONE: &str = "topology.kubernetes.io/zone";

/// The settings that all watches share, and the channel for what they report.
#[derive(Clone)]
struct WatchSettings {
    config: watcher::Config,
    changes: mpsc::Sender<Change>,
    stop: CancellationToken,
    /// Whether the resource may be unknown to the API server or forbidden, so that a failure is no warning.
    is_optional: bool,
    /// Whether a missing CRD counts as an empty list. Otherwise all work that needs the list waits for the CRD.
    may_lack_crd: bool,
}

/// The settings that decide what is kept of a node.
pub(crate) struct NodeSettings {
    /// Whether prefetching is on.
    pub(crate) prefetches: bool,
    /// The key of the startup taint.
    pub(crate) startup_taint: Option<String>,
}

/// Watches all kinds of objects until `tasks` stop; each watch is renewed after `renew_after`. Returns a receiver for the
/// time of the API server's last response to the pod watch.
pub(crate) fn start(
    client: &Client,
    renew_after: Duration,
    proxies: Proxies,
    of_nodes: NodeSettings,
    changes: &mpsc::Sender<Change>,
    tasks: &TaskSet,
) -> watch::Receiver<Option<Instant>> {
    let seconds = u32::try_from(renew_after.as_secs()).unwrap_or(u32::MAX).max(1);
    let settings = WatchSettings {
        config: watcher::Config::default().page_size(PAGE).timeout(seconds),
        changes: changes.clone(),
        stop: tasks.stop_token(),
        is_optional: false,
        may_lack_crd: false,
    };
    let run = |name, watch| tasks.spawn_critical(name, watch);
    // Roles that were written for an earlier release do not allow this watch.
    let mut labelled = WatchSettings {
        is_optional: true,
        ..settings.clone()
    };
    labelled.config.label_selector = Some(format!("{LABEL_CACHING_POLICY}=ignore"));
    let namespaces = Api::all_with(client.clone(), &ApiResource::erase::<Namespace>(&()));
    run(
        "watch-namespaces",
        Box::pin(labelled.follow(namespaces, opted_out)) as Watch,
    );
    let images = settings.clone().follow(all::<CachedImage>(client), image);
    run("watch-images", Box::pin(images));
    let repositories = settings.clone().follow(all::<Repository>(client), repository);
    run("watch-repositories", Box::pin(repositories));
    let (proxy_port, prefetches) = (proxies.port, of_nodes.prefetches);
    let nodes = Api::all_with(client.clone(), &node::resource());
    let nodes = settings
        .clone()
        .follow(nodes, move |event| node(&event, &of_nodes, proxy_port));
    run("watch-nodes", Box::pin(nodes));
    // Without prefetching, Prefetches are only told so, and their CRD need not be installed.
    let of_prefetches = WatchSettings {
        is_optional: !prefetches,
        may_lack_crd: true,
        ..settings.clone()
    };
    run(
        "watch-prefetches",
        Box::pin(of_prefetches.follow(all::<Prefetch>(client), prefetch)),
    );
    if prefetches {
        let mut selected = settings.clone();
        selected.config.label_selector = Some(format!("{LABEL_COMPONENT}={}", prefetch_pod::COMPONENT));
        let pods = Api::namespaced_with(client.clone(), &proxies.release_namespace, &pod::resource());
        run("watch-prefetch-pods", Box::pin(selected.follow(pods, prefetch_pod)));
    }
    let pod = move |event| pod(event, &proxies);
    let (recording_client, last_pod_response) = client::recording_responses(client);
    let all_pods = settings.events(Api::all_with(recording_client, &pod::resource()));
    let (mut selected, api) = (settings.clone(), Api::all_with(client.clone(), &pod::resource()));
    selected.config.field_selector = Some(pending::SELECTOR.to_owned());
    let pods = pending::with_pending(all_pods.boxed(), move || selected.events(api.clone()).boxed());
    let pods = settings.clone().send(pods, pod);
    run("watch-pods", Box::pin(pods));
    for kind in WorkloadKind::ALL {
        let api = Api::all_with(client.clone(), &kind.resource());
        let to_change = move |event| workload(kind, event, proxy_port);
        let workloads = settings.clone().follow(api, to_change);
        run("watch-workloads", Box::pin(workloads));
    }
    last_pod_response
}

type Watch = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

fn all<K>(client: &Client) -> Api<K>
where
    K: Resource<DynamicType = ()>,
{
    Api::all(client.clone())
}

impl WatchSettings {
    async fn follow<K, C>(self, api: Api<K>, to_changes: impl Fn(Event<K>) -> C + Send)
    where
        C: IntoIterator<Item = Change, IntoIter: Send>,
        K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
    {
        let events = self.events(api);
        self.send(events, to_changes).await;
    }

    /// Starts a watch, which logs its failures and restarts.
    fn events<K>(&self, api: Api<K>) -> impl Stream<Item = Event<K>> + Send + use<K>
    where
        K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
    {
        let (is_optional, may_lack_crd) = (self.is_optional, self.may_lack_crd);
        let recover = move |error: watcher::Error| {
            let is_missing =
                matches!(&error, watcher::Error::InitialListFailed(kube::Error::Api(status)) if status.code == 404);
            let error = daemon::runtime::one_line(&error);
            if is_optional {
                tracing::debug!(error, "watch failed, restarting");
            } else {
                tracing::warn!(error, "watch failed, restarting");
            }
            (may_lack_crd && is_missing).then_some(Event::InitDone)
        };
        let events = watcher::watcher(api, self.config.clone()).default_backoff();
        events.filter_map(move |event| ready(event.map_or_else(recover, Some)))
    }

    async fn send<K, C>(self, events: impl Stream<Item = Event<K>>, to_changes: impl Fn(Event<K>) -> C)
    where
        C: IntoIterator<Item = Change, IntoIter: Send>,
    {
        let mut events = std::pin::pin!(events);
        while let Some(Some(event)) = self.stop.run_until_cancelled(events.next()).await {
            let changes = to_changes(event).into_iter();
            for change in changes {
                if self.changes.send(change).await.is_err() {
                    return;
                }
            }
        }
    }
}

fn opted_out(event: Event<PartialObject<Ignored, Ignored>>) -> Option<Change> {
    watch_event(event, |namespace| Some((namespace.name_any(), ()))).map(Change::OptedOut)
}

fn image(event: Event<CachedImage>) -> Option<Change> {
    watch_event(event, with_name).map(Change::Image)
}

fn repository(event: Event<Repository>) -> Option<Change> {
    watch_event(event, with_name).map(Change::Repository)
}

fn prefetch(event: Event<Prefetch>) -> Option<Change> {
    watch_event(event, with_name).map(Change::Prefetch)
}

fn with_name<K: Resource>(mut object: K) -> Option<(String, K)> {
    object.meta_mut().managed_fields = None;
    Some((object.name_any(), object))
}

fn prefetch_pod(event: Event<prefetch_pod::Pod>) -> Option<Change> {
    watch_event(event, |pod| Some((pod.name_any(), PrefetchPod::of(&pod)?))).map(Change::PrefetchPod)
}

fn node(event: &Event<node::Node>, settings: &NodeSettings, proxy_port: u16) -> Vec<Change> {
    let borrowed = || match event {
        Event::Init => Event::Init,
        Event::InitApply(node) => Event::InitApply(node),
        Event::InitDone => Event::InitDone,
        Event::Apply(node) => Event::Apply(node),
        Event::Delete(node) => Event::Delete(node),
    };
    let platform = |node: &node::Node| {
        let labels = node.labels();
        if VIRTUAL_NODE_LABELS
            .iter()
            .any(|(key, value)| labels.get(*key).is_some_and(|own| own == value))
        {
            return None;
        }
        let os = labels.get(LABEL_OS).map_or("linux", String::as_str);
        let architecture = labels.get(LABEL_ARCHITECTURE)?;
        Some((node.name_any(), format!("{os}/{architecture}")))
    };
    let zone = |node: &node::Node| {
        Some((
            node.name_any(),
            node.labels().get(LABEL_ZONE).cloned().unwrap_or_default(),
        ))
    };
    let facts = |node: &node::Node| Some((node.name_any(), NodeFacts::of(node)));
    let facts = settings.prefetches.then(|| watch_event(borrowed(), facts)).flatten();
    let tags = |node: &node::Node| Some((node.name_any(), node::tags(node, proxy_port)));
    let tainted = settings.startup_taint.as_ref();
    let tainted =
        tainted.and_then(|key| optional_event(borrowed(), |node| (node.name_any(), TaintedNode::of(node, key))));
    // The tags come before the platforms, whose complete list says that the nodes are known.
    let changes = [
        watch_event(borrowed(), tags).map(Change::NodeTags),
        facts.map(Change::NodeFacts),
        tainted.map(Change::TaintedNode),
        watch_event(borrowed(), platform).map(Change::Node),
        watch_event(borrowed(), zone).map(Change::NodeZone),
    ];
    changes.into_iter().flatten().collect()
}

fn pod(event: Event<Pod>, proxies: &Proxies) -> Option<Change> {
    watch_event(event, |pod| reduce(&pod, proxies)).map(Change::Pod)
}

fn workload(kind: WorkloadKind, event: Event<Workload>, proxy_port: u16) -> Option<Change> {
    let reduce = |object| crate::kubernetes::workload::reduce(kind, object, proxy_port);
    optional_event(event, reduce).map(|event| Change::Workload(kind, event))
}

/// Converts an event about a kind of which only some objects are kept. An object without a value counts as deleted.
fn optional_event<O, K, V>(event: Event<O>, reduce: impl Fn(O) -> (K, Option<V>)) -> Option<WatchEvent<K, V>> {
    Some(match event {
        Event::Init => WatchEvent::ListBegins,
        Event::InitApply(object) => {
            let (key, value) = reduce(object);
            WatchEvent::Listed(key, value?)
        }
        Event::InitDone => WatchEvent::ListEnds,
        Event::Apply(object) => match reduce(object) {
            (key, Some(value)) => WatchEvent::Changed(key, value),
            (key, None) => WatchEvent::Deleted(key),
        },
        Event::Delete(object) => WatchEvent::Deleted(reduce(object).0),
    })
}

fn watch_event<O, K, V>(event: Event<O>, extract: impl Fn(O) -> Option<(K, V)>) -> Option<WatchEvent<K, V>> {
    Some(match event {
        Event::Init => WatchEvent::ListBegins,
        Event::InitApply(object) => {
            let (key, object) = extract(object)?;
            WatchEvent::Listed(key, object)
        }
        Event::InitDone => WatchEvent::ListEnds,
        Event::Apply(object) => {
            let (key, object) = extract(object)?;
            WatchEvent::Changed(key, object)
        }
        Event::Delete(object) => WatchEvent::Deleted(extract(object)?.0),
    })
}
