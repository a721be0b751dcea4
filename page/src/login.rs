//! Checks the login of basic authentication, and limits how fast a client can guess. Pure.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};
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
#[derive(Default)]
pub(crate) struct Attempts(HashMap<Option<IpAddr>, Guesses>);

struct Guesses {
    first_at: Instant,
    count: u32,
    /// Hash of the last wrong login. A browser that repeats an outdated password does not guess.
    last: Vec<u8>,
}

impl Attempts {
    /// Checks the header `Authorization` of a request from `client`.
    pub(crate) fn check(
        &mut self,
        login: &Login,
        header: Option<&str>,
        client: Option<IpAddr>,
        now: Instant,
    ) -> Verdict {
        let Some(header) = header else { return Verdict::Missing };
        self.0.retain(|_, guesses| now < guesses.first_at + WINDOW);
        let client = client.filter(|_| self.0.contains_key(&client) || self.0.len() < CLIENTS_MAX);
        if self.0.get(&client).is_some_and(|guesses| guesses.count >= GUESSES_MAX) {
            return Verdict::TooMany;
        }
        // The time of a comparison of hashes tells nothing about the password.
        let sent = hash(&credentials(header).unwrap_or_default());
        if sent == hash(format!("{}:{}", login.username, login.password).as_bytes()) {
            return Verdict::Right;
        }
        let guesses = self.0.entry(client).or_insert(Guesses {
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
        let (mut attempts, start) = (Attempts::default(), Instant::now());
        let mut check = |password: &str, client: u8, after_s: u64| {
            let header = format!("Basic {}", STANDARD.encode(format!("admin:{password}")));
            let client = Some(IpAddr::from([10, 0, 0, client]));
            attempts.check(&login, Some(&header), client, start + Duration::from_secs(after_s))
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
        assert_eq!(check("p:ä ss", 1, 60), Verdict::Right);
    }
}
