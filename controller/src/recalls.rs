//! Sends the Recalls to the cache nodes, and writes the resulting list to the ConfigMap with which proxies start (ADR 55).
//!
//! It does not wait for a plan, or for the list of pods: somebody may be stopping malware.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams};
use kube::runtime::WatchStreamExt;
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, ResourceExt};
use proto::extended::{self, SetRecallsRequest};
use proto::recall::{CONDITION_APPLIED, CONFIG_MAP_KEY, RecallList, Recorded};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::cache_nodes::CacheNodes;
use crate::config::Install;
use crate::crd::{Recall, RecallStatus, RecalledIndex};
use crate::plan::condition::{Finding, condition};

/// Interval between resends. A new cluster of cache nodes, or a recovered one, may lack recalls.
const RESEND_INTERVAL: Duration = Duration::from_secs(15);
/// Pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Timeout of a request to the API server.
const API_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of statuses in one round, so that a long list of new objects delays no further recall.
const STATUSES_MAX: usize = 50;
/// The API server refuses a ConfigMap of more than one MiB.
const CONFIG_MAP_BYTES_MAX: usize = 1_000_000;

struct Sender {
    objects: Store<Recall>,
    recalls: Api<Recall>,
    cache_nodes: CacheNodes,
    config_maps: Api<ConfigMap>,
    config_map: String,
}

/// Runs until dropped. Nothing is sent before the Recalls are listed, because the cache nodes lift the recalls that a request
/// lacks. The watch is renewed after `renew_after`.
pub(crate) async fn keep_sending(client: Client, install: Install, cache_nodes: CacheNodes, renew_after: Duration) {
    let ((objects, writer), changed) = (reflector::store(), Notify::new());
    let sender = Sender {
        objects,
        recalls: Api::all(client.clone()),
        cache_nodes,
        config_maps: Api::namespaced(client, &install.proxy_namespace),
        config_map: install.name("recalls"),
    };
    let config = watcher::Config::default().timeout(u32::try_from(renew_after.as_secs()).unwrap_or(u32::MAX).max(1));
    let mut events = pin!(
        watcher(sender.recalls.clone(), config)
            .default_backoff()
            .reflect(writer)
    );
    let watching = async {
        while let Some(event) = events.next().await {
            match event {
                Ok(Event::Init | Event::InitApply(_)) => {}
                Ok(_) => changed.notify_one(),
                // The CRD or the permission may be missing, if they are managed by hand. `kuik recall` then says so.
                Err(error) => tracing::debug!(error = one_line(&error), "watch of Recalls failed, restarting"),
            }
        }
    };
    let sending = async {
        changed.notified().await;
        loop {
            let pause = sender.send().await;
            timeout(pause, changed.notified()).await.ok();
        }
    };
    tokio::join!(watching, sending);
}

impl Sender {
    /// Returns the pause before the next attempt.
    async fn send(&self) -> Duration {
        let mut objects = self.objects.state();
        // If two objects name a digest, the reason of the older one counts.
        objects.sort_by_key(|object| (object.creation_timestamp(), object.name_any()));
        let has_recalls = !objects.is_empty();
        let recorded = self.cache_nodes.set_recalls(request(&objects)).await;
        let problem = match &recorded {
            Ok(recorded) => {
                self.write_config_map(&recorded.list).await.err().map(|error| {
                    let name = &self.config_map;
                    ("NotSaved", format!("the cache nodes have it, but a new proxy would lack it while they are down: cannot write the ConfigMap {name}: {error}"))
                })
            }
            Err(error) => {
                // An outage does not end the recalls that the cache nodes have.
                objects.retain(|object| !was_applied(object));
                Some(("NotRecorded", one_line(error)))
            }
        };
        let outdated = objects
            .iter()
            .filter_map(|object| Some((object, new_status(object, recorded.as_ref().ok(), problem.as_ref())?)));
        for (object, status) in outdated.take(STATUSES_MAX) {
            let (name, parameters, patch) = (object.name_any(), PatchParams::default(), Patch::Merge(status));
            if !matches!(
                timeout(API_TIMEOUT, self.recalls.patch_status(&name, &parameters, &patch)).await,
                Ok(Ok(_))
            ) {
                return RETRY_AFTER;
            }
        }
        match problem {
            Some((_, error)) if has_recalls => {
                tracing::debug!(error, "recalls not applied, retrying");
                RETRY_AFTER
            }
            _ => RESEND_INTERVAL,
        }
    }

    /// An unchanged list is no write for the API server. Somebody may have emptied the ConfigMap since the last one.
    async fn write_config_map(&self, list: &RecallList) -> Result<(), String> {
        let Some(json) = for_config_map(list) else {
            return Ok(());
        };
        let (parameters, patch) = (
            PatchParams::default(),
            Patch::Merge(json!({"data": {CONFIG_MAP_KEY: json}})),
        );
        let patched = timeout(
            API_TIMEOUT,
            self.config_maps.patch_metadata(&self.config_map, &parameters, &patch),
        )
        .await;
        patched
            .map_err(|error| error.to_string())?
            .map(drop)
            .map_err(|error| one_line(&error))
    }
}

fn request(objects: &[Arc<Recall>]) -> SetRecallsRequest {
    let mut request = SetRecallsRequest::default();
    request.replace = true;
    for object in objects {
        let mut recall = extended::Recall::default();
        (recall.reason, recall.images) = (object.spec.reason.clone(), object.spec.images.clone());
        request.put.push(recall);
        for index in object.status.iter().flat_map(|status| &status.indexes) {
            let known = request.platforms.entry(index.digest.clone()).or_default();
            known.digests.clone_from(&index.platforms);
        }
    }
    request
}

/// Returns the list, without its reasons if it is too large with them. `None` if the cache nodes have no list yet.
fn for_config_map(list: &RecallList) -> Option<String> {
    let (version, json) = (list.version.clone()?, json!(list).to_string());
    if json.len() <= CONFIG_MAP_BYTES_MAX {
        return Some(json);
    }
    let digests = [("see kubectl get recalls".to_owned(), list.digests().cloned().collect())];
    Some(json!(RecallList::new(Some(version), digests.into())).to_string())
}

fn was_applied(object: &Recall) -> bool {
    let mut conditions = object.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|one| one.status == "True" && one.observed_generation == object.metadata.generation)
}

/// Returns the patch of the status, if the status differs.
fn new_status(
    object: &Recall,
    recorded: Option<&Recorded>,
    problem: Option<&(&'static str, String)>,
) -> Option<serde_json::Value> {
    let (reason, message) = problem.cloned().unwrap_or(("Applied", String::new()));
    let finding = Finding {
        kind: CONDITION_APPLIED,
        holds: Some(problem.is_none()),
        reason,
        message,
    };
    let before = object.status.clone().unwrap_or_default();
    let index = |image: &String| {
        let digest = image.rsplit('@').next()?.to_owned();
        let platforms = recorded?.platforms.get(&digest.parse().ok()?)?;
        let platforms = platforms.iter().map(ToString::to_string).collect();
        Some(RecalledIndex { digest, platforms })
    };
    let after = RecallStatus {
        conditions: vec![condition(
            finding,
            &before.conditions,
            object.metadata.generation,
            Timestamp::now(),
        )],
        indexes: match recorded {
            Some(_) => object.spec.images.iter().filter_map(index).collect(),
            None => before.indexes.clone(),
        },
    };
    (before != after).then(|| json!({"status": after}))
}

#[cfg(test)]
mod tests {
    use oci::Digest;
    use proto::recall::{DIGESTS_MAX, REASON_CHARS_MAX, Version};

    use super::*;

    #[test]
    fn longest_list_fits_into_the_config_map() {
        let recall = |number: usize| {
            (
                format!("{number:REASON_CHARS_MAX$}"),
                vec![Digest::sha256(&number.to_be_bytes())],
            )
        };
        let list = RecallList::new(
            Some(Version::new("a".to_owned(), 1, 1)),
            (0..DIGESTS_MAX).map(recall).collect(),
        );
        let json = for_config_map(&list).unwrap();
        assert!(json.len() <= CONFIG_MAP_BYTES_MAX, "{}", json.len());
        assert_eq!(
            serde_json::from_str::<RecallList>(&json).unwrap().digests().len(),
            DIGESTS_MAX
        );
        assert_eq!(for_config_map(&RecallList::default()), None);
    }
}
