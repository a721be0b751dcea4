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
pub struct Troubles {
    known: Mutex<HashMap<Subject, Trouble>>,
    /// Identifies the credentials that were in use at the last request.
    credential_states: Mutex<Option<Arc<CredentialStates>>>,
    answers: Answers,
    waits: Waits,
}

/// A current problem: a recent request failed, and none has succeeded since.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Met {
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
struct Trouble {
    cause: Arc<str>,
    kind: Option<FailureKind>,
    /// The repository of the failed response. `None` if the registry did not respond.
    asked_for: Option<Repository>,
    /// All causes logged during this outage.
    logged: Vec<Arc<str>>,
    last_failure: Instant,
    is_over: bool,
}

impl Troubles {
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
        let other = known.get(&registry).filter(|trouble| !trouble.is_over);
        let other = other.and_then(|trouble| trouble.asked_for.clone());
        if let Some(other) = other.filter(|other| other != repository) {
            // The registry is healthy, and fails only for that repository.
            if let Some(trouble) = known.remove(&registry) {
                known.insert(Subject::repository(&other), trouble);
            }
        }
        for subject in [registry, Subject::repository(repository)] {
            if let Some(trouble) = known.get_mut(&subject) {
                trouble.is_over = true;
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
        let troubles = subjects.iter().filter_map(|subject| known.get(subject));
        let last = troubles
            .filter(|trouble| trouble.holds(now))
            .max_by_key(|trouble| trouble.last_failure);
        last.map(|trouble| Arc::clone(&trouble.cause))
    }

    /// Returns all current problems, sorted by registry and repository.
    pub(crate) fn all(&self) -> Vec<Met> {
        let (known, now) = (self.lock(), Instant::now());
        let current = known.iter().filter(|(_, trouble)| trouble.holds(now));
        let problems = current.map(|(subject, trouble)| Met {
            host: subject.host.clone(),
            name: subject.name.clone(),
            cause: Arc::clone(&trouble.cause),
            kind: trouble.kind,
            asked_for: trouble.asked_for.clone().filter(|_| subject.name.is_none()),
            ago: now.saturating_duration_since(trouble.last_failure),
        });
        let mut all: Vec<Met> = problems.collect();
        all.sort();
        all
    }

    fn holds(&self, subject: &Subject) -> bool {
        let now = Instant::now();
        self.lock().get(subject).is_some_and(|trouble| trouble.holds(now))
    }

    /// Remembers a cause. Returns true if it is new and needs a log line.
    fn remember(&self, subject: Subject, diagnosis: &Diagnosis, asked_for: Option<&Repository>, now: Instant) -> bool {
        let cause = diagnosis.text.as_str();
        let mut known = self.lock();
        if known.len() >= REMEMBERED_MAX && !known.contains_key(&subject) {
            known.retain(|_, trouble| trouble.is_remembered(now));
            if known.len() >= REMEMBERED_MAX {
                return true;
            }
        }
        let trouble = known.entry(subject).or_insert_with(|| Trouble::new(cause, now));
        if trouble.is_over && !trouble.is_remembered(now) {
            trouble.logged.clear();
        }
        trouble.last_failure = now;
        trouble.is_over = false;
        trouble.kind = diagnosis.kind;
        trouble.asked_for = asked_for.cloned();
        if *trouble.cause != *cause {
            trouble.cause = cause.into();
        }
        let is_new = trouble.logged.len() < CAUSES_MAX && !trouble.logged.contains(&trouble.cause);
        if is_new {
            trouble.logged.push(Arc::clone(&trouble.cause));
        }
        is_new
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Subject, Trouble>> {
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

impl Trouble {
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
        let (troubles, app) = (Troubles::default(), repository("reg.test/app"));
        let note = |cause| troubles.remember(Subject::registry(&app), &Diagnosis::plain(cause), None, Instant::now());
        assert!(note("refused"));
        assert!(!note("refused"));
        assert!(note("expired"), "another cause");
        assert!(!note("refused"), "logged in this outage");
        troubles.answered(&app);
        assert!(!note("refused"), "an unstable registry");
        troubles.answered(&app);
        tokio::time::advance(REMEMBERED_FOR).await;
        assert!(note("refused"), "another outage");
    }

    #[tokio::test(start_paused = true)]
    async fn a_problem_is_reported_until_the_registry_responds() {
        let (troubles, app, other) = (
            Troubles::default(),
            repository("reg.test/app"),
            repository("reg.test/other"),
        );
        troubles.remember(Subject::registry(&app), &Diagnosis::plain("down"), None, Instant::now());
        assert_eq!(troubles.of(&other).as_deref(), Some("down"));
        let met = |troubles: &Troubles| {
            troubles
                .all()
                .into_iter()
                .map(|met| met.name.is_some())
                .collect::<Vec<_>>()
        };
        assert_eq!(met(&troubles), [false]);
        troubles.answered(&other);
        troubles.heard(&app, "refused");
        assert_eq!(
            (troubles.of(&app).as_deref(), troubles.of(&other)),
            (Some("refused"), None)
        );
        assert_eq!(met(&troubles), [true]);
        tokio::time::advance(REMEMBERED_FOR).await;
        assert_eq!(troubles.of(&app), None);
    }

    #[test]
    fn a_failing_repository_stays_reported_while_others_work() {
        let troubles = Troubles::default();
        let (broken, fine) = (repository("reg.test/broken"), repository("reg.test/fine"));
        let credentials = Credentials::default();
        let fails = || {
            let target = Target::new("reg.test", "manifest 1 of broken");
            let error = UpstreamError::Unavailable {
                target,
                after: None,
                source: Arc::new(crate::error::FailureStatus(500)),
            };
            troubles.failed(&broken, &error, &credentials);
        };
        let log = testkit::Log::start();
        fails();
        assert!(troubles.of(&fine).is_some(), "the registry may be down");
        for _ in 0..3 {
            troubles.answered(&fine);
            assert_eq!(troubles.of(&fine), None);
            assert!(troubles.of(&broken).is_some());
            fails();
        }
        assert_eq!(log.text().matches("registry unavailable").count(), 1, "{}", log.text());
        troubles.answered(&broken);
        assert!(troubles.all().is_empty());
        fails();
        troubles.follow(&credentials);
        assert_eq!(troubles.all().len(), 1);
        troubles.follow(&Credentials::default());
        assert_eq!(troubles.all(), [], "no request has used the new credentials");
    }

    #[tokio::test(start_paused = true)]
    async fn the_age_of_a_problem_counts_from_the_last_failure() {
        let (troubles, app) = (Troubles::default(), repository("reg.test/app"));
        let pause = Duration::from_secs(100);
        for _ in 0..2 {
            tokio::time::advance(pause).await;
            troubles.heard(&app, "refused");
        }
        tokio::time::advance(pause).await;
        assert_eq!(troubles.all()[0].ago, pause);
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
        Troubles::default().failed(&repository("reg.test/app"), &denied, &credentials);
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
        let troubles = Troubles::default();
        for n in 0..REMEMBERED_MAX + 10 {
            troubles.heard(&repository(&format!("reg.test/app{n}")), "refused");
        }
        assert_eq!(troubles.lock().len(), REMEMBERED_MAX);
        tokio::time::advance(REMEMBERED_FOR).await;
        troubles.heard(&repository("reg.test/new"), "refused");
        assert_eq!(troubles.lock().len(), 1);
    }
}
