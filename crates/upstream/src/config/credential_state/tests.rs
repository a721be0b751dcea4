use std::assert_matches;

use docker_config::Scope;
use futures::FutureExt;

use super::*;

const S: Duration = Duration::from_secs(1);

struct Fixture {
    credential_states: CredentialStates,
    entries: Vec<Entry>,
    began: Instant,
}

impl Fixture {
    /// One entry for each user, the most specific first.
    fn new(users: &[&str]) -> Self {
        let host = "reg.test".parse().unwrap();
        let login = |user: &&str| Credential::Basic {
            username: (*user).into(),
            password: "secret".into(),
        };
        let entries = users.iter().map(|user| Entry::new(Scope::new(&host, ""), login(user)));
        Self {
            credential_states: CredentialStates::default(),
            entries: entries.collect(),
            began: Instant::now(),
        }
    }

    fn access(&self, entry: usize, repository: &str) -> Access {
        Access {
            repository: format!("reg.test/{repository}").parse().unwrap(),
            remote_name: repository.to_owned(),
            registry: Origin::of(&"https://reg.test/".parse().unwrap()).unwrap(),
            credential: Some(Arc::clone(&self.entries[entry].credential)),
            entry: None,
            realms: Vec::new(),
            is_for_registry_only: false,
        }
    }

    fn refused(&self, entry: usize, repository: &str, rejection: Rejection, after: Duration) {
        let access = self.access(entry, repository);
        self.credential_states.refused(&access, rejection, self.began + after);
    }

    fn worked(&self, entry: usize, repository: &str) {
        let access = self.access(entry, repository);
        drop(self.credential_states.turn(&access).now_or_never());
        self.credential_states.worked(&access, true);
    }

    /// Returns the users whose credentials may be sent, in order.
    fn usable(&self, repository: &str, after: Duration) -> Vec<String> {
        let access = self.access(0, repository);
        let mut usable = self
            .credential_states
            .usable(&access, &self.entries, self.began + after);
        usable.sort_by_key(|(is_rejected, _)| *is_rejected);
        let user = |(_, entry): &(bool, Entry)| entry.login().unwrap().0.to_owned();
        usable.iter().map(user).collect()
    }
}

#[test]
fn a_wrong_password_is_retried_with_the_pauses_of_a_kubelet() {
    let fixture = Fixture::new(&["bad", "good"]);
    let mut at = Duration::ZERO;
    for pause in [10, 20, 40, 80, 160, 300, 300] {
        for after in [at, at + S] {
            fixture.refused(0, "app", Rejection::Password, after);
            assert_eq!(fixture.usable("other", after), ["good"]);
        }
        assert_eq!(fixture.usable("other", at + (pause - 1) * S), ["good"]);
        at += pause * S;
        assert_eq!(fixture.usable("other", at), ["bad", "good"]);
        assert_eq!(fixture.usable("app", at), ["good", "bad"]);
    }
}

#[tokio::test]
async fn an_account_denied_for_one_repository_is_tried_last_only_there() {
    let fixture = Fixture::new(&["team", "all"]);
    fixture.refused(0, "app", Rejection::Repository, Duration::ZERO);
    assert_eq!(fixture.usable("app", S), ["all", "team"]);
    assert_eq!(fixture.usable("other", S), ["team", "all"]);
    fixture.refused(1, "app", Rejection::Repository, S);
    assert_eq!(fixture.usable("app", S), ["team", "all"]);
    fixture.worked(0, "app");
    assert_eq!(fixture.usable("app", S), ["team", "all"]);
}

#[tokio::test]
async fn a_login_rejected_for_one_repository_is_held_back_only_there() {
    let fixture = Fixture::new(&["user"]);
    let mut at = 0;
    for pause in [10, 20, 40, 80, 160, 300, 300] {
        fixture.refused(0, "secret", Rejection::Login, at * S);
        assert_eq!(fixture.usable("secret", (at + pause - 1) * S), [""; 0]);
        assert_eq!(fixture.usable("app", at * S), ["user"]);
        at += pause;
        assert_eq!(fixture.usable("secret", at * S), ["user"]);
    }
}

#[test]
fn an_anonymous_token_after_a_rejected_password_keeps_the_password_held_back() {
    let fixture = Fixture::new(&["user"]);
    fixture.refused(0, "app", Rejection::Password, Duration::ZERO);
    for at in [10, 20, 30] {
        assert_eq!(fixture.usable("app", at * S), ["user"]);
        fixture.refused(0, "app", Rejection::Earlier, at * S);
        assert_eq!(fixture.usable("app", (at + 9) * S), [""; 0]);
    }
    fixture.refused(0, "app", Rejection::Password, 40 * S);
    assert_eq!(fixture.usable("app", 59 * S), [""; 0]);
    assert_eq!(fixture.usable("app", 60 * S), ["user"], "only two rejections count");
}

#[tokio::test]
async fn a_password_that_works_again_is_no_longer_held_back() {
    let fixture = Fixture::new(&["user"]);
    fixture.worked(0, "app");
    fixture.refused(0, "app", Rejection::Password, Duration::ZERO);
    assert_eq!(fixture.usable("app", 9 * S), [""; 0]);
    fixture.worked(0, "app");
    assert_eq!(fixture.usable("app", 9 * S), ["user"]);
}

#[tokio::test(start_paused = true)]
async fn an_earlier_token_does_not_clear_a_rejected_password() {
    let fixture = Fixture::new(&["user"]);
    let other = fixture.access(0, "other");
    fixture.worked(0, "app");
    fixture.refused(0, "app", Rejection::Password, Duration::ZERO);
    fixture.credential_states.worked(&other, false);
    assert_eq!(fixture.usable("app", 9 * S), [""; 0]);
    fixture.refused(0, "app", Rejection::Password, 10 * S);
    fixture.credential_states.worked(&other, false);
    assert_eq!(fixture.usable("app", 29 * S), [""; 0], "the pauses get longer");
    tokio::time::advance(30 * S).await;
    let first = fixture.credential_states.turn(&other).await;
    assert_matches!(first, Turn::First(_), "one request at a time tries it");
}

#[tokio::test(start_paused = true)]
async fn only_one_request_tries_a_new_credential_while_the_others_wait() {
    let fixture = Fixture::new(&["user"]);
    let first = fixture.credential_states.turn(&fixture.access(0, "app")).await;
    assert_matches!(first, Turn::First(_));
    let access = fixture.access(0, "other");
    let waiting = fixture.credential_states.turn(&access);
    let rejection = async {
        fixture.refused(0, "app", Rejection::Password, Duration::ZERO);
        drop(first);
    };
    let (turn, ()) = futures::future::join(waiting, rejection).await;
    assert_matches!(turn, Turn::Over);

    let fixture = Fixture::new(&["user"]);
    let _stalled = fixture.credential_states.turn(&fixture.access(0, "app")).await;
    assert_matches!(
        fixture.credential_states.turn(&access).await,
        Turn::Free,
        "the wait has a limit"
    );
    assert_eq!(fixture.began.elapsed(), TURN_MAX);
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_wait_for_a_credential_that_has_worked() {
    let fixture = Fixture::new(&["user"]);
    let access = fixture.access(0, "app");
    let first = fixture.credential_states.turn(&access).await;
    let waiting = [
        fixture.credential_states.turn(&access),
        fixture.credential_states.turn(&access),
    ];
    let answer = async {
        fixture.credential_states.worked(&access, true);
        drop(first);
    };
    let (turns, ()) = futures::future::join(futures::future::join_all(waiting), answer).await;
    assert!(turns.iter().all(|turn| matches!(turn, Turn::Free)), "{turns:?}");
}

#[test]
fn the_number_of_remembered_rejections_is_limited() {
    let fixture = Fixture::new(&["user"]);
    for n in 0..=REPOSITORIES_MAX {
        fixture.refused(0, &format!("app{n}"), Rejection::Repository, Duration::ZERO);
    }
    let mut access = fixture.access(0, "app");
    for port in 1..=2000 {
        access.registry = Origin::of(&format!("https://reg.test:{port}/").parse().unwrap()).unwrap();
        fixture
            .credential_states
            .refused(&access, Rejection::Password, fixture.began);
    }
    let known = fixture.credential_states.lock();
    assert!(known.len() <= CREDENTIALS_MAX && known.values().all(|state| state.denials.len() <= REPOSITORIES_MAX));
}
