//! Finds out whether a rewritten pod gets past the cluster's other admission rules unharmed (ADR 16).
//!
//! A policy may refuse `localhost:7439/quay.io/...`, and another webhook may take `localhost:7439` for the registry. No
//! API describes such rules, so the webhook makes a trial: it repeats the request as two dry runs, with and without
//! rewriting, and compares the results. A pod is rewritten only if its trial has passed.
//!
//! The pods of one owner share a trial for a minute. While the API server does not answer, the last verdict applies:
//! that of the owner, or else a recent verdict of any owner with the same images in the namespace.

mod dry_run;
mod verdict;

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use kube::Client;
use lru::LruCache;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use self::verdict::Verdict;

pub(crate) use self::dry_run::{Trial, is_trial};

/// How long a verdict is used without a new trial. A new policy may refuse pods for that long.
const VALID_FOR: Duration = Duration::from_secs(60);
/// How long a verdict stands in for the unanswered trials of other owners. A rule may treat those owners differently.
const LENT_FOR: Duration = Duration::from_secs(600);
/// Maximum number of cached verdicts, at some hundred bytes each.
const VERDICTS_MAX: usize = 4096;
/// Maximum number of concurrent trials. Each costs the API server about as much as two new pods.
const TRIALS_MAX: usize = 16;
/// Timeout of a trial. The review does not wait for that long, but the owner's next pods get the verdict.
const TRIAL_DEADLINE: Duration = Duration::from_secs(10);
/// A trial that cannot start within this time is dropped. It would end after its review, and only delay later trials.
const QUEUE_DEADLINE: Duration = Duration::from_secs(1);

/// Runs trials and caches their verdicts.
pub(crate) struct Trials {
    client: Option<Client>,
    tasks: TaskSet,
    running: Arc<Semaphore>,
    /// Hashes what the pods that share a trial have in common. Its keys are random, so nobody can make two trials collide.
    hasher: RandomState,
    entries: Arc<Entries>,
}

/// The entries that a trial uses.
#[derive(Clone, Copy)]
struct Keys {
    /// Shared by the pods of one owner that have the same images and secrets.
    owner: u64,
    /// The same for all owners.
    images: u64,
}

struct Entries(Mutex<LruCache<u64, Entry>>);

#[derive(Clone)]
struct Entry {
    /// The next review after this time starts a new trial.
    valid_until: Instant,
    /// The verdict of the latest trial; `None` while that trial runs.
    verdict: watch::Receiver<Option<Verdict>>,
    /// The last verdict before that trial for which the API server had answered.
    earlier: Verdict,
}

impl Trials {
    /// Uses the API server of `client`. Without a client, every trial passes.
    pub(crate) fn new(client: Option<Client>, tasks: &TaskSet) -> Self {
        let entries = LruCache::new(NonZeroUsize::new(VERDICTS_MAX).expect("not zero"));
        Self {
            client,
            tasks: tasks.clone(),
            running: Arc::new(Semaphore::new(TRIALS_MAX)),
            hasher: RandomState::new(),
            entries: Arc::new(Entries(Mutex::new(entries))),
        }
    }

    /// Returns why the pod must not be rewritten; `None` if its trial has passed.
    pub(crate) async fn objection(&self, trial: Trial, deadline: Instant) -> Option<String> {
        let client = self.client.clone()?;
        let images = self.hasher.hash_one(trial.request_and_images());
        let owner = self.hasher.hash_one((images, trial.owner()));
        let run = async move { trial.run(&client).await };
        self.verdict(Keys { owner, images }, run, deadline).await.objection()
    }

    async fn verdict(
        &self,
        keys: Keys,
        run: impl Future<Output = Verdict> + Send + 'static,
        deadline: Instant,
    ) -> Verdict {
        let mut entry = self.current_entry(keys, run);
        let _late = timeout_at(deadline, entry.verdict.wait_for(Option::is_some))
            .await
            .is_err();
        entry.last_answer()
    }

    /// Returns the owner's entry. Starts the trial `run` unless a trial is running or its verdict is still valid.
    fn current_entry(&self, keys: Keys, run: impl Future<Output = Verdict> + Send + 'static) -> Entry {
        let (mut entries, now) = (self.entries.lock(), Instant::now());
        let earlier = match entries.get(&keys.owner) {
            Some(entry) if now < entry.valid_until => return entry.clone(),
            Some(entry) => entry.last_answer(),
            None => match entries.get(&keys.images) {
                Some(lent) if now < lent.valid_until => lent.last_answer(),
                _ => Verdict::Unanswered,
            },
        };
        let (sender, verdict) = watch::channel(None);
        let entry = Entry {
            valid_until: now + VALID_FOR,
            verdict,
            earlier,
        };
        entries.put(keys.owner, entry.clone());
        let (running, entries) = (Arc::clone(&self.running), Arc::clone(&self.entries));
        self.tasks.spawn("trial", async move {
            let verdict = match timeout(QUEUE_DEADLINE, running.acquire()).await {
                Ok(_permit) => timeout(TRIAL_DEADLINE, run).await.unwrap_or(Verdict::Unanswered),
                Err(_busy) => Verdict::Unanswered,
            };
            if verdict.is_lasting() {
                let lent = Entry {
                    valid_until: Instant::now() + LENT_FOR,
                    verdict: sender.subscribe(),
                    earlier: verdict.clone(),
                };
                entries.lock().put(keys.images, lent);
            } else if let Some(entry) = entries.lock().peek_mut(&keys.owner) {
                entry.valid_until = Instant::now();
            }
            sender.send_replace(Some(verdict));
        });
        entry
    }
}

impl Entries {
    fn lock(&self) -> MutexGuard<'_, LruCache<u64, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn last_answer(&self) -> Verdict {
        match &*self.verdict.borrow() {
            None | Some(Verdict::Unanswered) => self.earlier.clone(),
            Some(verdict) => verdict.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;

    const REVIEW: Duration = Duration::from_secs(2);

    fn trials() -> Trials {
        Trials::new(None, &TaskSet::new(CancellationToken::new(), |ended| panic!("{ended}")))
    }

    /// Reviews a pod whose trial would end with `verdict` after `seconds`.
    async fn review(trials: &Trials, seconds: u64, verdict: Verdict) -> Verdict {
        review_of(1, trials, seconds, verdict).await
    }

    async fn review_of(owner: u64, trials: &Trials, seconds: u64, verdict: Verdict) -> Verdict {
        let run = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            verdict
        };
        trials
            .verdict(Keys { owner, images: 0 }, run, Instant::now() + REVIEW)
            .await
    }

    fn failed() -> Verdict {
        Verdict::Failed("no".to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn pods_share_a_trial_for_a_minute_and_the_next_pod_waits_for_a_new_one() {
        let trials = trials();
        let both = tokio::join!(review(&trials, 1, Verdict::Passed), review(&trials, 1, failed()));
        assert_eq!(both, (Verdict::Passed, Verdict::Passed));
        assert_eq!(review(&trials, 1, failed()).await, Verdict::Passed);
        tokio::time::advance(VALID_FOR).await;
        assert_eq!(review(&trials, 1, failed()).await, failed());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_first_trial_does_not_pass_until_it_has_ended() {
        let trials = trials();
        assert_eq!(review(&trials, 3, Verdict::Passed).await, Verdict::Unanswered);
        assert_eq!(review(&trials, 0, failed()).await, Verdict::Passed);
    }

    #[tokio::test(start_paused = true)]
    async fn last_verdict_applies_while_the_api_server_does_not_answer() {
        let trials = trials();
        review(&trials, 0, Verdict::Passed).await;
        for seconds in [0, 600] {
            tokio::time::advance(VALID_FOR).await;
            assert_eq!(review(&trials, seconds, Verdict::Unanswered).await, Verdict::Passed);
        }
        tokio::time::sleep(TRIAL_DEADLINE).await;
        assert_eq!(review(&trials, 0, failed()).await, failed());
    }

    #[tokio::test(start_paused = true)]
    async fn storm_of_jobs_with_known_images_is_rewritten_and_leaves_no_backlog() {
        let trials = trials();
        review(&trials, 0, Verdict::Passed).await;
        let storm = (2..1000).map(|owner| review_of(owner, &trials, 2, Verdict::Passed));
        let verdicts = futures::future::join_all(storm).await;
        assert!(verdicts.iter().all(|verdict| *verdict == Verdict::Passed));
        assert_eq!(review_of(1000, &trials, 0, failed()).await, failed());
        tokio::time::advance(LENT_FOR).await;
        assert_eq!(review_of(1001, &trials, 3, failed()).await, Verdict::Unanswered);
    }

    #[tokio::test(start_paused = true)]
    async fn full_quota_does_not_decide_about_the_next_pod() {
        let trials = trials();
        let refused = Verdict::BothRefused("exceeded quota".to_owned());
        assert_eq!(review(&trials, 0, refused.clone()).await, refused);
        assert_eq!(review(&trials, 0, Verdict::Passed).await, Verdict::Passed);
    }
}
