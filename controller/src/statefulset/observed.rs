//! Watches the StatefulSet of the cache nodes.

use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::core::Selector;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Resource};
use tokio::sync::watch;

use super::failed_install::awaited_revision;
use super::scale::{Size, wanted_size};
use crate::config::Install;
use crate::kubernetes::events::{Events, Notice};

/// The parts of the StatefulSet that matter here. Omits the status, which changes all the time.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CacheNodeSet {
    /// The object that events are about.
    pub(super) reference: ObjectReference,
    /// Selects the pods.
    pub(super) pods: Selector,
    /// How many cache nodes there should be. `None` if their number should stay as it is.
    pub(super) size: Option<Size>,
    /// The revision of an update that waits while no cache node is ready.
    pub(super) awaited_revision: Option<String>,
}

impl CacheNodeSet {
    fn of(set: &StatefulSet) -> Self {
        Self {
            reference: set.object_ref(&()),
            pods: selector(set),
            size: wanted_size(set),
            awaited_revision: awaited_revision(set),
        }
    }

    /// Writes an event about the cache nodes, and logs it.
    pub(super) async fn report(&self, events: &Events, action: &str, notice: &Notice) {
        let (event, text) = (notice.reason, notice.text.as_str());
        if notice.warning {
            tracing::warn!(event, text, "event about the cache nodes");
        } else {
            tracing::info!(event, text, "event about the cache nodes");
        }
        events.write(&self.reference, action, notice).await;
    }
}

fn selector(set: &StatefulSet) -> Selector {
    let labels = set.spec.as_ref().and_then(|spec| spec.selector.match_labels.clone());
    labels.unwrap_or_default().into_iter().collect()
}

/// Publishes the StatefulSet after each change, and `None` while there is none. The watch is renewed after
/// `renew_after`, because a dead connection looks like a StatefulSet that does not change.
pub(crate) async fn follow(
    client: Client,
    install: Install,
    renew_after: Duration,
    found: watch::Sender<Option<CacheNodeSet>>,
) {
    let publish = |set: Option<StatefulSet>| {
        let set = set.as_ref().map(CacheNodeSet::of);
        found.send_if_modified(|known| {
            *known != set && {
                *known = set;
                true
            }
        });
    };
    let sets: Api<StatefulSet> = Api::namespaced(client, &install.namespace);
    let seconds = u32::try_from(renew_after.as_secs()).unwrap_or(u32::MAX).max(1);
    let config = watcher::Config::default()
        .fields(&format!("metadata.name={}", install.name("registry")))
        .timeout(seconds);
    let mut events = pin!(watcher(sets, config).default_backoff());
    let mut listed = None;
    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => listed = None,
            Ok(Event::InitApply(set)) => listed = Some(set),
            Ok(Event::InitDone) => publish(listed.take()),
            Ok(Event::Apply(set)) => publish(Some(set)),
            Ok(Event::Delete(_)) => publish(None),
            Err(error) => {
                let error = daemon::runtime::one_line(&error);
                tracing::warn!(error, "watch of the cache nodes' StatefulSet failed, restarting");
            }
        }
    }
}
