//! Checks of credentials at slow sources, which continue after the controller has got its answer.
//!
//! Each check runs as a task of the node until it ends, its grants are revoked or the node stops. Identical checks
//! never run concurrently, and the number of checks is limited.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use daemon::task::TaskSet;
use oci::{ImageReference, Repository};
use tokio_util::sync::CancellationToken;

use super::Login;

/// Maximum number of concurrent checks. Each has a connection to a source. The controller repeats a request whose check
/// was dropped.
const CHECKS_MAX: usize = 64;
/// Maximum number of checks at one host, so that a host that never responds does not use up the limit.
const CHECKS_PER_HOST_MAX: usize = CHECKS_MAX / 4;

/// Checks whether one of the logins can read the image.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct BackgroundCheck {
    pub(super) namespace: String,
    pub(super) image: ImageReference,
    pub(super) logins: Vec<Login>,
}

/// Starts background checks, and limits how many run.
pub(super) struct BackgroundChecks {
    running: Arc<RunningChecks>,
    tasks: TaskSet,
}

/// The running checks, with the tokens that cancel them.
#[derive(Default)]
struct RunningChecks(Mutex<HashMap<BackgroundCheck, CancellationToken>>);

/// Removes a check from the running checks when its task ends or is cancelled.
struct RunningGuard {
    check: BackgroundCheck,
    running: Arc<RunningChecks>,
}

impl BackgroundChecks {
    /// Creates an empty set. Its checks run in `tasks`.
    pub(super) fn new(tasks: TaskSet) -> Self {
        let running = Arc::default();
        Self { running, tasks }
    }

    /// Runs `work` for `check`, unless the same check runs already or the limit is reached.
    pub(super) fn run(&self, check: BackgroundCheck, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.tasks.stop_token().child_token();
        {
            let mut running = self.running.lock();
            let host = &check.image.repository.host;
            let same_host = running.keys().filter(|other| other.image.repository.host == *host);
            let has_space = running.len() < CHECKS_MAX && same_host.count() < CHECKS_PER_HOST_MAX;
            if !has_space || running.contains_key(&check) {
                return;
            }
            running.insert(check.clone(), stop.clone());
        }
        let running = Arc::clone(&self.running);
        let guard = RunningGuard { check, running };
        self.tasks.spawn("grant", async move {
            let _guard = guard;
            stop.run_until_cancelled(work).await;
        });
    }

    /// Cancels the checks of a namespace, or only its checks for one repository, so that they record no grant.
    pub(super) fn cancel(&self, namespace: &str, repository: Option<&Repository>) {
        let running = self.running.lock();
        let revoked = running.iter().filter(|(check, _)| {
            check.namespace == namespace && repository.is_none_or(|repository| check.image.repository == *repository)
        });
        revoked.for_each(|(_, stop)| stop.cancel());
    }
}

impl RunningChecks {
    fn lock(&self) -> MutexGuard<'_, HashMap<BackgroundCheck, CancellationToken>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.running.lock().remove(&self.check);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use testkit::eventually;

    use super::*;

    fn check(namespace: &str, image: &str) -> BackgroundCheck {
        BackgroundCheck {
            namespace: namespace.to_owned(),
            image: image.parse().unwrap(),
            logins: Vec::new(),
        }
    }

    fn checks() -> BackgroundChecks {
        BackgroundChecks::new(TaskSet::new(CancellationToken::new(), |_| {}))
    }

    async fn wait_until_running(checks: &BackgroundChecks, expected: usize) {
        eventually(Duration::from_secs(20), "cancelled checks end", || async {
            (checks.running.lock().len() == expected).then_some(())
        })
        .await;
    }

    #[tokio::test]
    async fn same_check_runs_once_and_within_the_limit() {
        let checks = checks();
        for (n_hosts, expected) in [(1, CHECKS_PER_HOST_MAX), (8, CHECKS_MAX)] {
            for number in 0..4 * CHECKS_MAX {
                let (host, tag) = (number % n_hosts, number / 2);
                checks.run(check("team", &format!("source{host}.example/a:{tag}")), pending());
            }
            assert_eq!(checks.tasks.len(), expected);
        }
        checks.cancel("team", None);
        wait_until_running(&checks, 0).await;
        checks.run(check("team", "source.example/a:1"), async {});
        wait_until_running(&checks, 0).await;
    }

    #[tokio::test]
    async fn revoked_grants_cancel_only_their_checks() {
        let checks = checks();
        for (namespace, image) in [
            ("team", "source.example/a:1"),
            ("team", "source.example/b:1"),
            ("other", "source.example/a:1"),
        ] {
            checks.run(check(namespace, image), pending());
        }
        checks.cancel("team", Some(&"source.example/a".parse().unwrap()));
        wait_until_running(&checks, 2).await;
        checks.cancel("team", None);
        wait_until_running(&checks, 1).await;
        assert!(
            checks
                .running
                .lock()
                .contains_key(&check("other", "source.example/a:1"))
        );
    }
}
