//! Takes the steps of a drill. A fault begins only while the cache is whole and every probe pulls.

use std::convert::Infallible;
use std::time::Duration;

use daemon::runtime::{Failure, one_line};
use drill::finding::Finding;
use drill::install::{self, Install};
use drill::plan::{self, Step};
use drill::timeline::Cause;
use reports::images::Catalog;
use reports::status::ClusterStatus;
use reports::text::age;
use tokio::time::{sleep, timeout};

use super::images::find_lost;
use super::probe::Sample;
use super::recorder::{POLL_INTERVAL, Recorder};
use super::site::{Injection, Site};

/// A cache node that needs longer for its status counts as down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time without a fault before the first step and after each step, in which the report shows normal pulls.
const CALM: Duration = Duration::from_secs(3);
/// Timeout for the first pull of each probe. A node has the probe's image already, since its proxy runs it.
const PROBE_START_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) struct Steps<'a, S> {
    pub(super) site: &'a S,
    pub(super) cluster: &'a reports::Cluster,
    pub(super) recorder: &'a Recorder,
    pub(super) install: &'a Install,
    /// Timeout for a fault and the recovery from it.
    pub(super) timeout: Duration,
}

/// Why a drill has not taken all its steps.
pub(super) enum EarlyEnd {
    /// The installation has failed.
    Failure(Finding),
    /// The timeline has the reason.
    PodFailed,
    /// The drill itself could not go on, which says nothing about the installation.
    Trouble(String),
}

impl<S: Site> Steps<'_, S> {
    /// Takes the steps and then looks for lost images, while the site is observed. `report` gets each reason for an early
    /// end or a failure at once, since Ctrl-C may follow.
    ///
    /// # Errors
    /// If the probes cannot be created, or another process has ended this drill.
    pub(super) async fn take(
        &self,
        steps: &[Step],
        samples: &[Sample],
        before: &Catalog,
        mut report: impl FnMut(EarlyEnd),
    ) -> Result<(), Failure> {
        self.site.prepare(samples).await?;
        let all = async {
            let early_end = self.take_all(steps, self.site.starts_pods(samples)).await.err();
            // A drill that cannot reach the cluster cannot list its images either.
            let is_trouble = matches!(early_end, Some(EarlyEnd::Trouble(_)));
            early_end.into_iter().for_each(&mut report);
            if !is_trouble && let Some(lost) = find_lost(self.cluster, before, self.recorder).await {
                report(EarlyEnd::Failure(lost));
            }
        };
        tokio::select! {
            () = all => Ok(()),
            Err(failure) = self.site.observe(samples, self.recorder) => Err(failure),
            never = self.watch_leader() => match never {},
        }
    }

    async fn take_all(&self, steps: &[Step], has_pods: bool) -> Result<(), EarlyEnd> {
        let first = timeout(PROBE_START_TIMEOUT, self.until_whole()).await;
        let first = first
            .map_err(|_| EarlyEnd::Trouble(format!("the drill could not begin: {}", self.recorder.waiting_for())))?;
        if has_pods && !self.next_pod_starts().await {
            return Err(EarlyEnd::PodFailed);
        }
        for step in steps {
            sleep(CALM).await;
            let last = timeout(self.timeout, self.take_one(*step)).await;
            let last = last
                .map_err(|_| EarlyEnd::Failure(self.not_recovered(*step)))?
                .map_err(|failure| {
                    EarlyEnd::Trouble(format!("the drill could not continue: {}", one_line(&failure)))
                })?;
            if last.cluster_id != first.cluster_id {
                return Err(EarlyEnd::Failure(Finding::failure(format!(
                    "a new cluster has formed after \"{}\"",
                    step.name()
                ))));
            }
        }
        sleep(CALM).await;
        if has_pods {
            self.next_pod_starts().await;
        }
        Ok(())
    }

    async fn take_one(&self, step: Step) -> Result<ClusterStatus, Failure> {
        let victims = step.victims(&self.until_whole().await);
        let excuse = match step {
            Step::Proxies => Some(Cause::ProxyDown),
            _ => plan::may_lose_all_replicas(self.install, victims.len()).then_some(Cause::ReplicasDown),
        };
        self.recorder.begin_fault(step, excuse);
        let injection = self.site.inject(step, &victims, self.recorder).await?;
        let status = self.until_whole().await;
        match injection {
            Injection::Happened(evidence) => self.recorder.end_fault(evidence),
            Injection::Impossible(reason) => self.recorder.skip_fault(step.skipped(reason)),
        }
        Ok(status)
    }

    fn not_recovered(&self, step: Step) -> Finding {
        let (name, limit, reason) = (step.name(), age(self.timeout), self.recorder.waiting_for());
        Finding::failure(format!("the cache has not recovered from \"{name}\" within {limit}: {reason}")).remedy(
            "kuik status shows what is missing; raise --timeout if the cache is only slow, and pause an autoscaler that \
             has resized it",
        )
    }

    /// Waits until the cache is whole, and until each probe has pulled since.
    async fn until_whole(&self) -> ClusterStatus {
        let is_whole = async || {
            self.site.check_ready().await?;
            let status = self.status().await?;
            install::weakness(&status).map_or(Ok(status), Err)
        };
        let status = self.recorder.until(is_whole).await;
        let since = self.recorder.now();
        self.recorder
            .until(async || self.recorder.check_probes(self.site.n_probes(), since))
            .await;
        status
    }

    /// Waits for the end of the next pod that is created, which has its own timeout. Returns whether it has started.
    async fn next_pod_starts(&self) -> bool {
        let since = self.recorder.now();
        let outcome = async || {
            let started = self
                .recorder
                .timeline()
                .pods
                .iter()
                .find(|pod| pod.began >= since)
                .map(|pod| pod.started);
            started.ok_or_else(|| "a pod is starting".to_owned())
        };
        self.recorder.until(outcome).await
    }

    async fn watch_leader(&self) -> Infallible {
        loop {
            let status = self.status().await.ok().filter(|status| status.quorum);
            let leader = status.and_then(|status| Step::Leader.victims(&status).pop());
            self.recorder.note_leader(leader);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn status(&self) -> Result<ClusterStatus, String> {
        let status = self.cluster.clone().waiting_at_most(STATUS_TIMEOUT).status().await;
        status.map_err(|_| "no cache node responds".to_owned())
    }
}
