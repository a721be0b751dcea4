//! Checks the login of basic authentication, and limits how fast a client can guess.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::SystemRandom;
use tokio::time::Instant;

/// A client that has tried this many wrong logins within `WINDOW` is refused until the window ends.
const GUESSES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of clients whose guesses are counted separately. All further clients share one count.
const CLIENTS_MAX: usize = 1024;

/// A user name and a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub username: String,
    pub password: String,
}

impl Login {
    fn joined(&self) -> String {
        format!("{}:{}", self.username, self.password)
    }
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Right,
    Wrong,
    Missing,
    /// The login was not checked.
    TooMany,
}

/// The recent wrong logins of each client.
pub(crate) struct Attempts {
    by_client: HashMap<Option<IpAddr>, Guesses>,
    /// Makes the marks of this process unguessable.
    key: hmac::Key,
}

/// The parts of a request that decide about its login.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt<'request> {
    pub(crate) authorization: Option<&'request str>,
    pub(crate) cookies: &'request str,
    pub(crate) client: Option<IpAddr>,
}

struct Guesses {
    first_at: Instant,
    count: u32,
    /// Hash of the last wrong login. A browser that repeats an outdated password does not guess.
    last: Vec<u8>,
}

impl Attempts {
    pub(crate) fn new() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Self {
            by_client: HashMap::new(),
            key: key.expect("the system has random numbers"),
        }
    }

    /// Returns the cookie of a browser that has known this login. Such a browser is never refused because others guess
    /// from the same address, as behind an Ingress. The cookie does not replace the login.
    pub(crate) fn mark(&self, login: &Login) -> String {
        format!(
            "kuik-known={}",
            URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, login.joined().as_bytes()))
        )
    }

    pub(crate) fn check(&mut self, login: &Login, attempt: Attempt<'_>, now: Instant) -> Verdict {
        let (Some(header), client) = (attempt.authorization, attempt.client) else {
            return Verdict::Missing;
        };
        let mark = hash(self.mark(login).as_bytes());
        let is_known = attempt
            .cookies
            .split(';')
            .any(|cookie| hash(cookie.trim().as_bytes()) == mark);
        self.by_client.retain(|_, guesses| now < guesses.first_at + WINDOW);
        let client = client.filter(|_| self.by_client.contains_key(&client) || self.by_client.len() < CLIENTS_MAX);
        if !is_known
            && self
                .by_client
                .get(&client)
                .is_some_and(|guesses| guesses.count >= GUESSES_MAX)
        {
            return Verdict::TooMany;
        }
        // The time of a comparison of hashes tells nothing about the password.
        let sent = hash(&credentials(header).unwrap_or_default());
        if sent == hash(login.joined().as_bytes()) {
            return Verdict::Right;
        }
        let guesses = self.by_client.entry(client).or_insert(Guesses {
            first_at: now,
            count: 0,
            last: Vec::new(),
        });
        if guesses.last != sent {
            (guesses.count, guesses.last) = (guesses.count + 1, sent);
        }
        Verdict::Wrong
    }
}

fn credentials(header: &str) -> Option<Vec<u8>> {
    let (scheme, encoded) = header.split_once(' ')?;
    STANDARD
        .decode(encoded.trim())
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("basic"))
}

fn hash(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA256, bytes).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_that_guesses_is_refused_for_a_minute_and_other_clients_are_not() {
        let login = Login {
            username: "admin".to_owned(),
            password: "p:ä ss".to_owned(),
        };
        let (mut attempts, start) = (Attempts::new(), Instant::now());
        let marked = format!("other=1; {}", attempts.mark(&login));
        // Client 3 is a browser that has logged in before, at the address of client 1.
        let mut check = |password: &str, client: u8, after_s: u64| {
            let header = format!("Basic {}", STANDARD.encode(format!("admin:{password}")));
            let attempt = Attempt {
                authorization: Some(&header),
                cookies: if client == 3 { &marked } else { "kuik-known=guessed" },
                client: Some(IpAddr::from([10, 0, 0, client % 2])),
            };
            attempts.check(&login, attempt, start + Duration::from_secs(after_s))
        };
        for _ in 0..100 {
            assert_eq!(check("outdated", 1, 0), Verdict::Wrong);
        }
        assert_eq!(check("p:ä ss", 1, 0), Verdict::Right);
        for guess in 1..GUESSES_MAX {
            assert_eq!(check(&guess.to_string(), 1, 1), Verdict::Wrong);
        }
        assert_eq!(check("p:ä ss", 1, 59), Verdict::TooMany);
        assert_eq!(check("p:ä ss", 2, 59), Verdict::Right);
        assert_eq!(
            [check("p:ä ss", 3, 59), check("wrong", 3, 59)],
            [Verdict::Right, Verdict::Wrong]
        );
        assert_eq!(check("p:ä ss", 1, 60), Verdict::Right);
    }
}
