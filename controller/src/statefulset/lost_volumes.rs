//! Reports cache nodes whose volume is bound to a machine that was removed from the cluster, so that their pod stays
//! Pending. Replaces such a volume if configured to.

mod search;

use std::collections::BTreeMap;
use std::time::Duration;

use daemon::runtime::one_line;
use kube::Client;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::search::{Findings, LostVolume, Search};
use super::availability::Availability;
use super::observed::CacheNodeSet;
use super::problem::Problem;
use crate::cache_nodes::CacheNodes;
use crate::config::Install;
use crate::kubernetes::events::{Events, Notice};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Timeout of one check, which makes a few small requests per cache node.
const CHECK_DEADLINE: Duration = Duration::from_secs(60);
/// How long a volume must be lost before it is reported. Some clusters delete the Node object of a machine that
/// restarts, and create it again.
const REPORT_AFTER: Duration = Duration::from_secs(60);
/// How long a volume must be lost before it is replaced. Its machine may only be under repair.
const REPLACE_AFTER: Duration = Duration::from_secs(10 * 60);
const EVENT_ACTION: &str = "Storing";

/// The volumes that are lost now.
#[derive(Default)]
struct LostVolumes {
    /// The lost volumes by the UID of their claim: a new claim means a new volume.
    by_claim: BTreeMap<String, Lost>,
}

struct Lost {
    volume: LostVolume,
    since: Instant,
    problem: Problem,
}

impl LostVolumes {
    /// Replaces the known lost volumes with `found`. Returns the volumes to report.
    fn observe(&mut self, found: Vec<LostVolume>, now: Instant) -> Vec<LostVolume> {
        let mut before = std::mem::take(&mut self.by_claim);
        let mut due = Vec::new();
        for volume in found {
            let (since, mut problem) = match before.remove(&volume.claim_uid) {
                Some(known) => (known.since, known.problem),
                None => (now, Problem::new(REPORT_AFTER)),
            };
            due.extend(problem.observe(Some(true), now).map(|_| volume.clone()));
            let lost = Lost { volume, since, problem };
            self.by_claim.insert(lost.volume.claim_uid.clone(), lost);
        }
        due
    }

    /// Returns the volumes that have been lost for long enough to be reported, and the number of more recently lost
    /// volumes.
    fn lasting(&self, now: Instant) -> (Vec<&LostVolume>, usize) {
        let is_lasting = |lost: &&Lost| now.saturating_duration_since(lost.since) >= REPORT_AFTER;
        let lasting: Vec<_> = self.by_claim.values().filter(is_lasting).collect();
        let n_new = self.by_claim.len() - lasting.len();
        (lasting.into_iter().map(|lost| &lost.volume).collect(), n_new)
    }

    /// Returns the volume to replace. `None` if several are lost: after a failure of that size, a person should decide
    /// which machines are permanently gone.
    fn to_replace(&self, now: Instant) -> Option<&LostVolume> {
        let mut all = self.by_claim.values();
        let (Some(lost), None) = (all.next(), all.next()) else {
            return None;
        };
        (now.saturating_duration_since(lost.since) >= REPLACE_AFTER).then_some(&lost.volume)
    }
}

/// Whether the cache can afford to lose the disk of one cache node: it has a quorum, and all other cache nodes are
/// ready.
fn is_safe(n_ready: usize, replicas: u32, availability: Option<Availability>) -> bool {
    let has_quorum = matches!(availability, Some(Availability::Tolerates(_)));
    has_quorum && u32::try_from(n_ready).is_ok_and(|n_ready| n_ready.saturating_add(1) >= replicas)
}

fn replaced_notice(volume: &LostVolume) -> Notice {
    let LostVolume {
        pod, claim, machine, ..
    } = volume;
    let text = format!(
        "deleted claim {claim} and pod {pod}, because {machine} has left the cluster: the new cache node gets another \
         volume, and takes over the vote and the replicas of the lost cache node"
    );
    Notice::normal("VolumeReplaced", text)
}

/// Looks for lost volumes, and replaces them if configured.
pub(crate) struct Watch {
    search: Search,
    events: Events,
    cache_nodes: CacheNodes,
    namespace: String,
    replaces: bool,
    lost: LostVolumes,
    /// Publishes the currently lost volumes, which are sent to the cache nodes. `None` until this controller knows
    /// them.
    found: watch::Sender<Option<proto::v1::LostVolumes>>,
}

impl Watch {
    pub(crate) fn new(client: Client, install: &Install, cache_nodes: CacheNodes, replaces: bool) -> Self {
        Self {
            found: watch::Sender::default(),
            search: Search::new(&client, &install.namespace),
            events: Events::new(client),
            cache_nodes,
            namespace: install.namespace.clone(),
            replaces,
            lost: LostVolumes::default(),
        }
    }

    /// Returns a receiver for the lost volumes, which is updated after each check.
    pub(crate) fn found(&self) -> watch::Receiver<Option<proto::v1::LostVolumes>> {
        self.found.subscribe()
    }

    /// Checks periodically, until the `sets` channel closes. Does not check while the cache is paused or being
    /// uninstalled.
    pub(crate) async fn run(mut self, mut sets: watch::Receiver<Option<CacheNodeSet>>) {
        loop {
            let set = sets.wait_for(|set| set.as_ref().is_some_and(|set| set.size.is_some()));
            let Ok(set) = set.await.map(|set| set.clone()) else {
                return;
            };
            if let Some(set) = set {
                match timeout(CHECK_DEADLINE, self.check(&set)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        let error = one_line(&error);
                        tracing::warn!(error, "scan for lost volumes of cache nodes failed, retrying");
                    }
                    Err(_elapsed) => tracing::warn!("scan for lost volumes of cache nodes timed out, retrying"),
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check(&mut self, set: &CacheNodeSet) -> Result<(), kube::Error> {
        let replicas = set.size.map_or(0, |size| size.replicas);
        let Findings { lost, n_ready } = self.search.run(&set.pods).await?;
        let known = self.lost.by_claim.values().map(|known| &known.volume);
        known
            .filter(|known| !lost.contains(known))
            .for_each(|found| found.set_metric(false));
        lost.iter().for_each(|lost| lost.set_metric(true));
        let now = Instant::now();
        let due = self.lost.observe(lost, now);
        self.publish(now);
        for volume in due {
            let notice = self.lost_notice(&volume, replicas);
            set.report(&self.events, EVENT_ACTION, &notice).await;
        }
        let Some(volume) = self.lost.to_replace(Instant::now()).filter(|_| self.replaces) else {
            return Ok(());
        };
        if is_safe(n_ready, replicas, self.cache_nodes.health().await.availability) {
            self.search.replace(volume).await?;
            set.report(&self.events, EVENT_ACTION, &replaced_notice(volume)).await;
        }
        Ok(())
    }

    /// Publishes the volumes that have been lost for long enough. A new leader publishes nothing until that is true of
    /// all lost volumes, so that the cache nodes keep reporting the volumes that the previous leader found.
    fn publish(&self, now: Instant) {
        let (lasting, n_new) = self.lost.lasting(now);
        if n_new == 0 || self.found.borrow().is_some() {
            let volumes = lasting.into_iter().map(|volume| self.message(volume)).collect();
            self.found.send_replace(Some(proto::v1::LostVolumes { volumes }));
        }
    }

    fn message(&self, volume: &LostVolume) -> proto::v1::LostVolume {
        proto::v1::LostVolume {
            pod: volume.pod.clone(),
            volume: volume.volume.clone(),
            machine: volume.machine.clone(),
            replacement: self.replacement(volume),
        }
    }

    /// Returns the command that replaces a volume.
    fn replacement(&self, LostVolume { pod, claim, .. }: &LostVolume) -> String {
        let namespace = &self.namespace;
        format!("kubectl --namespace {namespace} delete --wait=false pvc/{claim} pod/{pod}")
    }

    fn lost_notice(&self, volume: &LostVolume, replicas: u32) -> Notice {
        let replacement = self.replacement(volume);
        let LostVolume {
            pod,
            claim,
            volume,
            machine,
            ..
        } = volume;
        let automatic = if self.replaces {
            " The controllers do that after ten minutes if the cache has a quorum and all other cache nodes are ready."
        } else {
            ""
        };
        let outcome = match replicas {
            1 => "The cache then starts empty",
            _ => "The new cache node automatically takes over the vote and the replicas of the lost cache node",
        };
        let text = format!(
            "pod {pod} cannot start: its volume {volume} (claim {claim}) is on {machine}, which has left the cluster. If it \
             does not return, replace the volume: {replacement}.{automatic} {outcome}"
        );
        Notice::warning("VolumeLost", text)
    }
}

#[cfg(test)]
mod tests;
