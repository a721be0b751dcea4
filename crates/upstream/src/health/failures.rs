//! Current failures of registries: logged once per outage and cause, and remembered for status reports.
//!
//! A denied request concerns one repository, any other failure the complete registry. This module does not decide which
//! registry to query.

mod answers;
mod waits;

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use oci::{Repository, RepositoryName, SourceHost};
use proto::report::FailureKind;
use tokio::time::Instant;

use crate::config::Credentials;
use crate::config::credential_state::CredentialStates;
use crate::error::explanation::Diagnosis;
use crate::error::{Shown, UpstreamError};
use answers::Answers;
pub(crate) use waits::RunningRequest;
use waits::Waits;

/// Maximum number of remembered failures. At the limit, new failures are logged each time.
const REMEMBERED_MAX: usize = 1024;
/// Maximum number of causes logged for one outage: a registry behind several addresses may have a few.
const CAUSES_MAX: usize = 4;
/// Minimum time between two logs of an unstable registry. A problem that did not occur for this long is forgotten.
const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// The problems that one client has seen. Its clones share them.
#[derive(Debug, Default)]
pub struct RegistryFailures {
    known: Mutex<HashMap<Subject, FailureRecord>>,
    /// Identifies the credentials that were in use at the last request.
    credential_states: Mutex<Option<Arc<CredentialStates>>>,
    answers: Answers,
    waits: Waits,
}

/// A current problem: a recent request failed, and none has succeeded since.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failure {
    pub host: SourceHost,
    /// The repository, if the rest of the registry may be healthy.
    pub name: Option<RepositoryName>,
    /// The explanation for operators.
    pub cause: Arc<str>,
    /// The kind of the failure, if a setting can fix it.
    pub kind: Option<FailureKind>,
    /// The repository of the last failed response. The registry may be healthy for others.
    pub asked_for: Option<Repository>,
    /// Time since the last failure.
    pub ago: Duration,
}

/// The subject of a problem: a registry, or one repository of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Subject {
    host: SourceHost,
    name: Option<RepositoryName>,
}

#[derive(Debug)]
struct FailureRecord {
    cause: Arc<str>,
    kind: Option<FailureKind>,
    /// The repository of the failed response. `None` if the registry did not respond.
    asked_for: Option<Repository>,
    /// All causes logged during this outage.
    logged: Vec<Arc<str>>,
    last_failure: Instant,
    is_over: bool,
}

impl RegistryFailures {
    /// Records that a request for `repository` failed, and logs the failure if it is new.
    ///
    /// If the request carried no credential, the log says why `credentials` had none.
    pub(crate) fn failed(&self, repository: &Repository, error: &UpstreamError, credentials: &Credentials) {
        self.follow(credentials);
        let diagnosis = error.diagnosis();
        let (subject, is_expected) = match error {
            UpstreamError::NotFound { .. } => return self.answered(repository),
            // The first request for a private repository carries no credentials.
            UpstreamError::Denied { shown, .. } => (
                Subject::repository(repository),
                matches!(shown, Shown::Nothing | Shown::Unusable(_)),
            ),
            _ if is_answer(error) && self.holds(&Subject::repository(repository)) => {
                (Subject::repository(repository), false)
            }
            _ => (Subject::registry(repository), false),
        };
        let asked_for = is_answer(error).then_some(repository);
        if !self.remember(subject, &diagnosis, asked_for, Instant::now()) {
            return;
        }
        let (upstream, cause, error) = (&repository.host, diagnosis.text, error as &dyn Error);
        if is_expected {
            let credentials = credentials.why_none(repository);
            tracing::info!(%upstream, cause, credentials, error, "registry denied access");
        } else {
            tracing::warn!(%upstream, cause, error, "registry unavailable");
        }
    }

    /// Forgets all problems, because no request has used the changed settings yet.
    pub(crate) fn forget(&self) {
        self.lock().clear();
    }

    /// Forgets all problems if the credentials have changed since the last call.
    pub(crate) fn follow(&self, credentials: &Credentials) {
        let now = credentials.credential_states();
        let mut before = self.credential_states.lock().unwrap_or_else(PoisonError::into_inner);
        let has_changed = before.as_ref().is_some_and(|before| !Arc::ptr_eq(before, &now));
        *before = Some(now);
        if has_changed {
            self.forget();
        }
    }

    /// Records a cache node's reason why `repository` is unavailable.
    pub fn heard(&self, repository: &Repository, cause: &str) {
        self.remember(
            Subject::repository(repository),
            &Diagnosis::plain(cause),
            None,
            Instant::now(),
        );
    }

    /// Records that the registry responded to a request for `repository`.
    pub fn answered(&self, repository: &Repository) {
        self.answers.note(repository, Instant::now());
        let mut known = self.lock();
        if known.is_empty() {
            return;
        }
        let registry = Subject::registry(repository);
        let other = known.get(&registry).filter(|record| !record.is_over);
        let other = other.and_then(|record| record.asked_for.clone());
        if let Some(other) = other.filter(|other| other != repository) {
            // The registry is healthy, and fails only for that repository.
            if let Some(record) = known.remove(&registry) {
                known.insert(Subject::repository(&other), record);
            }
        }
        for subject in [registry, Subject::repository(repository)] {
            if let Some(record) = known.get_mut(&subject) {
                record.is_over = true;
            }
        }
    }

    /// Records a running request for `repository`, until the result is dropped.
    pub(crate) fn start_wait(&self, repository: &Repository) -> RunningRequest<'_> {
        self.waits.begin(repository)
    }

    /// Returns the repositories with a recent response, and its age.
    pub(crate) fn answers(&self) -> Vec<(Repository, Duration)> {
        self.answers.all(Instant::now())
    }

    /// Returns the registries that are slow to respond now, each with a description of the wait.
    pub(crate) fn slow(&self) -> BTreeMap<SourceHost, Diagnosis> {
        self.waits.slow(Instant::now())
    }

    /// Returns why `repository` is unavailable now, from the last failure.
    pub fn of(&self, repository: &Repository) -> Option<Arc<str>> {
        let (known, now) = (self.lock(), Instant::now());
        let subjects = [Subject::registry(repository), Subject::repository(repository)];
        let failures = subjects.iter().filter_map(|subject| known.get(subject));
        let last = failures
            .filter(|record| record.holds(now))
            .max_by_key(|record| record.last_failure);
        last.map(|record| Arc::clone(&record.cause))
    }

    /// Returns all current problems, sorted by registry and repository.
    pub(crate) fn all(&self) -> Vec<Failure> {
        let (known, now) = (self.lock(), Instant::now());
        let current = known.iter().filter(|(_, record)| record.holds(now));
        let problems = current.map(|(subject, record)| Failure {
            host: subject.host.clone(),
            name: subject.name.clone(),
            cause: Arc::clone(&record.cause),
            kind: record.kind,
            asked_for: record.asked_for.clone().filter(|_| subject.name.is_none()),
            ago: now.saturating_duration_since(record.last_failure),
        });
        let mut all: Vec<Failure> = problems.collect();
        all.sort();
        all
    }

    fn holds(&self, subject: &Subject) -> bool {
        let now = Instant::now();
        self.lock().get(subject).is_some_and(|record| record.holds(now))
    }

    /// Remembers a cause. Returns true if it is new and needs a log line.
    fn remember(&self, subject: Subject, diagnosis: &Diagnosis, asked_for: Option<&Repository>, now: Instant) -> bool {
        let cause = diagnosis.text.as_str();
        let mut known = self.lock();
        if known.len() >= REMEMBERED_MAX && !known.contains_key(&subject) {
            known.retain(|_, record| record.is_remembered(now));
            if known.len() >= REMEMBERED_MAX {
                return true;
            }
        }
        let record = known.entry(subject).or_insert_with(|| FailureRecord::new(cause, now));
        if record.is_over && !record.is_remembered(now) {
            record.logged.clear();
        }
        record.last_failure = now;
        record.is_over = false;
        record.kind = diagnosis.kind;
        record.asked_for = asked_for.cloned();
        if *record.cause != *cause {
            record.cause = cause.into();
        }
        let is_new = record.logged.len() < CAUSES_MAX && !record.logged.contains(&record.cause);
        if is_new {
            record.logged.push(Arc::clone(&record.cause));
        }
        is_new
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Subject, FailureRecord>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subject {
    fn registry(repository: &Repository) -> Self {
        Self {
            host: repository.host.clone(),
            name: None,
        }
    }

    fn repository(repository: &Repository) -> Self {
        Self {
            host: repository.host.clone(),
            name: Some(repository.name.clone()),
        }
    }
}

impl FailureRecord {
    fn new(cause: &str, now: Instant) -> Self {
        Self {
            cause: cause.into(),
            kind: None,
            asked_for: None,
            logged: Vec::new(),
            last_failure: now,
            is_over: false,
        }
    }

    fn is_remembered(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_failure) < REMEMBERED_FOR
    }

    fn holds(&self, now: Instant) -> bool {
        !self.is_over && self.is_remembered(now)
    }
}

/// Returns true if the registry itself responded. Other repositories may get another response.
fn is_answer(error: &UpstreamError) -> bool {
    let is_about_content = matches!(error, UpstreamError::Corrupt { .. } | UpstreamError::Protocol { .. });
    is_about_content || error.failure_status().is_some()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::error::Target;

    fn repository(text: &str) -> Repository {
        text.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_cause_is_logged_once_per_outage() {
        let (failures, app) = (RegistryFailures::default(), repository("reg.test/app"));
        let note = |cause| failures.remember(Subject::registry(&app), &Diagnosis::plain(cause), None, Instant::now());
        assert!(note("refused"));
        assert!(!note("refused"));
        assert!(note("expired"), "another cause");
        assert!(!note("refused"), "logged in this outage");
        failures.answered(&app);
        assert!(!note("refused"), "an unstable registry");
        failures.answered(&app);
        tokio::time::advance(REMEMBERED_FOR).await;
        assert!(note("refused"), "another outage");
    }

    #[tokio::test(start_paused = true)]
    async fn a_problem_is_reported_until_the_registry_responds() {
        let (failures, app, other) = (
            RegistryFailures::default(),
            repository("reg.test/app"),
            repository("reg.test/other"),
        );
        failures.remember(Subject::registry(&app), &Diagnosis::plain("down"), None, Instant::now());
        assert_eq!(failures.of(&other).as_deref(), Some("down"));
        let met = |failures: &RegistryFailures| {
            failures
                .all()
                .into_iter()
                .map(|met| met.name.is_some())
                .collect::<Vec<_>>()
        };
        assert_eq!(met(&failures), [false]);
        failures.answered(&other);
        failures.heard(&app, "refused");
        assert_eq!(
            (failures.of(&app).as_deref(), failures.of(&other)),
            (Some("refused"), None)
        );
        assert_eq!(met(&failures), [true]);
        tokio::time::advance(REMEMBERED_FOR).await;
        assert_eq!(failures.of(&app), None);
    }

    #[test]
    fn a_failing_repository_stays_reported_while_others_work() {
        let failures = RegistryFailures::default();
        let (broken, fine) = (repository("reg.test/broken"), repository("reg.test/fine"));
        let credentials = Credentials::default();
        let fails = || {
            let target = Target::new("reg.test", "manifest 1 of broken");
            let error = UpstreamError::Unavailable {
                target,
                after: None,
                source: Arc::new(crate::error::FailureStatus(500)),
            };
            failures.failed(&broken, &error, &credentials);
        };
        let log = testkit::Log::start();
        fails();
        assert!(failures.of(&fine).is_some(), "the registry may be down");
        for _ in 0..3 {
            failures.answered(&fine);
            assert_eq!(failures.of(&fine), None);
            assert!(failures.of(&broken).is_some());
            fails();
        }
        assert_eq!(log.text().matches("registry unavailable").count(), 1, "{}", log.text());
        failures.answered(&broken);
        assert!(failures.all().is_empty());
        fails();
        failures.follow(&credentials);
        assert_eq!(failures.all().len(), 1);
        failures.follow(&Credentials::default());
        assert_eq!(failures.all(), [], "no request has used the new credentials");
    }

    #[tokio::test(start_paused = true)]
    async fn the_age_of_a_problem_counts_from_the_last_failure() {
        let (failures, app) = (RegistryFailures::default(), repository("reg.test/app"));
        let pause = Duration::from_secs(100);
        for _ in 0..2 {
            tokio::time::advance(pause).await;
            failures.heard(&app, "refused");
        }
        tokio::time::advance(pause).await;
        assert_eq!(failures.all()[0].ago, pause);
    }

    #[test]
    fn a_denial_without_credentials_names_the_credentials_file() {
        let log = testkit::Log::start();
        let denied = UpstreamError::Denied {
            target: Target::new("reg.test", "manifest latest"),
            status: 401,
            reason: None,
            shown: Shown::Nothing,
            relayed: None,
        };
        let credentials = Credentials::load(Path::new("/nowhere/config.json"));
        RegistryFailures::default().failed(&repository("reg.test/app"), &denied, &credentials);
        let text = log.text();
        let line = text
            .lines()
            .find(|line| line.contains("registry denied access"))
            .unwrap();
        assert!(
            line.contains("no credentials for reg.test in") && line.contains("/nowhere/config.json"),
            "{line}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_remembered_problems_is_limited() {
        let failures = RegistryFailures::default();
        for n in 0..REMEMBERED_MAX + 10 {
            failures.heard(&repository(&format!("reg.test/app{n}")), "refused");
        }
        assert_eq!(failures.lock().len(), REMEMBERED_MAX);
        tokio::time::advance(REMEMBERED_FOR).await;
        failures.heard(&repository("reg.test/new"), "refused");
        assert_eq!(failures.lock().len(), 1);
    }
}
