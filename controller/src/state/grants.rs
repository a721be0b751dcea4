//! Grants: which namespace may use which repository through the cache, as far as the controller knows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use jiff::Timestamp;
use oci::Repository;
use proto::v1::GrantInfo;

/// How long a grant is kept after the namespace's last pod with a pull secret.
pub(crate) const GRANT_KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// Minimum time for which a grant from an earlier leader is kept, even if its last verification was long ago: its
/// source registry may have been unavailable, and its pods may be back in the morning.
const ADOPTED_KEPT_FOR_MIN: Duration = Duration::from_secs(12 * 60 * 60);

/// A namespace and a repository that its pods use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct GrantKey {
    pub(crate) namespace: String,
    /// `host/name`.
    pub(crate) repository: String,
}

impl GrantKey {
    pub(crate) fn new(namespace: &str, repository: &Repository) -> Self {
        Self {
            namespace: namespace.to_owned(),
            repository: repository.to_string(),
        }
    }
}

/// Namespace and name of a pull secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SecretName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl SecretName {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl std::fmt::Display for SecretName {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}/{}", self.namespace, self.name)
    }
}

/// The result of a request for a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GrantResult {
    Granted,
    /// The grant existed before, but now the source registry refuses the secrets, or the secrets no longer exist.
    /// Cached images are still served for a day.
    GracePeriod,
    /// The repository is public.
    Public,
    /// None of the pods' secrets is for this repository.
    NoSecret,
    /// No readable secret is for this repository, and some secrets could not be read.
    SecretUnreadable,
    /// The source refuses all secrets.
    Refused,
    /// The cache nodes or the source did not respond.
    Unreachable,
}

/// The known facts about a grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) result: GrantResult,
    /// When it was requested.
    pub(crate) at: Timestamp,
    /// When a secret last worked, as far as is known.
    pub(crate) worked_at: Timestamp,
    /// When a pod that uses it was last seen.
    pub(crate) used_at: Timestamp,
    /// Secrets that were offered at the time of the request. `None` if an earlier leader requested it.
    pub(crate) tried: Option<BTreeSet<SecretName>>,
    /// The secret with which an earlier leader requested it.
    pub(crate) listed_secret: Option<SecretName>,
    /// Whether a pod that uses it was created since the request.
    pub(crate) has_new_pod: bool,
}

impl Grant {
    /// Whether the cache has this grant.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.result, GrantResult::Granted | GrantResult::GracePeriod)
    }
}

/// The grants in the cache.
#[derive(Debug, Default)]
pub(crate) struct GrantList {
    pub(crate) grants: Vec<GrantInfo>,
    /// No quorum has confirmed the list: grants may be missing or outdated.
    pub(crate) is_unconfirmed: bool,
}

/// All known grants.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    all: BTreeMap<GrantKey, Grant>,
    listing: Listing,
    /// When the last list was requested.
    listed_at: Timestamp,
    /// How often the list was invalidated. An answer to an earlier request is out of date.
    n_invalidated: u64,
}

/// Whether the cache nodes have listed their grants.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Listing {
    #[default]
    NotAsked,
    Complete,
    /// The cache has no quorum: grants may be missing or outdated.
    Unconfirmed,
    /// The cache nodes are of an earlier release, which cannot list grants.
    CannotTell,
}

impl Grants {
    pub(crate) fn get(&self, key: &GrantKey) -> Option<&Grant> {
        self.all.get(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&GrantKey, &Grant)> {
        self.all.iter()
    }

    /// Returns the keys in order, starting at `first`.
    pub(crate) fn from(&self, first: Option<&GrantKey>) -> impl Iterator<Item = &GrantKey> {
        let from = first.map_or(Bound::Unbounded, Bound::Included);
        self.all.range((from, Bound::Unbounded)).map(|(key, _)| key)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_granted(&self, key: &GrantKey) -> bool {
        self.get(key).is_some_and(Grant::is_active)
    }

    /// Records a result. If the source registry did not respond or a secret could not be read, an existing grant stays.
    /// If the secret no longer exists, the grant enters its grace period.
    pub(crate) fn record(&mut self, key: GrantKey, result: GrantResult, tried: BTreeSet<SecretName>, now: Timestamp) {
        let before = self.all.get(&key);
        let active = before.filter(|before| before.is_active());
        let worked_at = active
            .filter(|_| result != GrantResult::Granted)
            .map_or(now, |before| before.worked_at);
        let result = match (active, result) {
            (Some(before), GrantResult::Unreachable | GrantResult::SecretUnreadable) => before.result,
            (Some(_), GrantResult::NoSecret) => GrantResult::GracePeriod,
            (None, GrantResult::SecretUnreadable) => GrantResult::NoSecret,
            (_, result) => result,
        };
        let grant = Grant {
            result,
            at: now,
            worked_at,
            used_at: now,
            tried: Some(tried),
            listed_secret: None,
            has_new_pod: false,
        };
        self.all.insert(key, grant);
    }

    /// Whether the grants from before this controller became leader are known, as far as the cache nodes can list them.
    pub(crate) fn is_listed(&self) -> bool {
        self.listing != Listing::NotAsked
    }

    /// When the last list was requested, if it is complete and still valid.
    pub(crate) fn listed_at(&self) -> Option<Timestamp> {
        let is_complete = self.is_listed() && self.listing != Listing::Unconfirmed;
        is_complete.then_some(self.listed_at)
    }

    /// Whether the cache nodes can list grants. Nodes that cannot list grants do not support adding node access either.
    pub(crate) fn can_be_listed(&self) -> bool {
        matches!(self.listing, Listing::Complete | Listing::Unconfirmed)
    }

    /// Invalidates the list, because the cache may have lost grants.
    pub(crate) fn invalidate(&mut self) {
        self.listing = Listing::NotAsked;
        self.n_invalidated += 1;
    }

    /// Returns how often the list was invalidated. A request for the list carries this number, so that an outdated
    /// answer can be recognised.
    pub(crate) fn n_invalidated(&self) -> u64 {
        self.n_invalidated
    }

    /// Records the listed grants, or `None` if the nodes cannot list them. An answer to a request from before
    /// [`Grants::invalidate`] is ignored.
    pub(crate) fn record_list(&mut self, grants: Option<GrantList>, requested_at: Timestamp, n_invalidated: u64) {
        if n_invalidated != self.n_invalidated {
            return;
        }
        self.listed_at = requested_at;
        match grants {
            Some(list) if list.is_unconfirmed => {
                for (key, grant) in list.grants.into_iter().map(|info| adopted(info, requested_at)) {
                    self.all.entry(key).or_insert(grant);
                }
                self.listing = Listing::Unconfirmed;
            }
            Some(list) => self.record_complete_list(list.grants, requested_at),
            None => self.listing = Listing::CannotTell,
        }
    }

    /// Replaces the known grants with the listed grants, but keeps grants that were recorded since the request.
    fn record_complete_list(&mut self, grants: Vec<GrantInfo>, requested_at: Timestamp) {
        let listed_grants: BTreeMap<GrantKey, Grant> =
            grants.into_iter().map(|info| adopted(info, requested_at)).collect();
        // Times of grants have a resolution of one second.
        let is_older = |grant: &Grant| grant.at.as_second() < requested_at.as_second();
        self.all
            .retain(|key, grant| !grant.is_active() || listed_grants.contains_key(key) || !is_older(grant));
        for (key, grant) in listed_grants {
            self.all.entry(key).or_insert(grant);
        }
        self.listing = Listing::Complete;
    }

    pub(super) fn note_new_pod(&mut self, key: &GrantKey) {
        if let Some(grant) = self.all.get_mut(key) {
            grant.has_new_pod = true;
        }
    }

    pub(crate) fn forget(&mut self, key: &GrantKey) {
        self.all.remove(key);
    }

    /// Records which grants are in use, and forgets unused grants that the cache does not have.
    pub(crate) fn note_used<'a>(&mut self, known: impl Iterator<Item = (&'a GrantKey, bool)>, now: Timestamp) {
        for (key, is_used) in known {
            match self.all.get_mut(key) {
                Some(grant) if is_used => grant.used_at = now,
                Some(grant) if !grant.is_active() => drop(self.all.remove(key)),
                _ => {}
            }
        }
    }
}

/// Converts a listed grant that an earlier leader requested. Grants in use are verified every hour, so the last
/// verification is the best estimate of its last use.
fn adopted(info: GrantInfo, now: Timestamp) -> (GrantKey, Grant) {
    let verified_at = time(info.verified_at_ms).min(now);
    let refused_since = Some(info.refused_since_ms).filter(|since| *since > 0).map(time);
    let kept_at_least = now - (GRANT_KEPT_FOR - ADOPTED_KEPT_FOR_MIN);
    let used_at = verified_at.max(kept_at_least);
    let key = GrantKey {
        namespace: info.namespace,
        repository: info.repository,
    };
    let grant = Grant {
        result: if refused_since.is_some() {
            GrantResult::GracePeriod
        } else {
            GrantResult::Granted
        },
        // If the cache cannot decrypt the grant's credentials, the grant is requested again immediately.
        at: if info.sealed_with_lost_key {
            Timestamp::UNIX_EPOCH
        } else {
            verified_at
        },
        worked_at: refused_since.unwrap_or(used_at),
        used_at,
        tried: None,
        // The origin may be in another namespace with the same login. The secret usually has the same name there.
        listed_secret: info
            .origin
            .split_once('/')
            .map(|(_, name)| SecretName::new(&key.namespace, name)),
        has_new_pod: false,
    };
    (key, grant)
}

fn time(milliseconds: u64) -> Timestamp {
    let milliseconds = i64::try_from(milliseconds).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(milliseconds).unwrap_or(Timestamp::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan;

    use super::*;

    fn now() -> Timestamp {
        "2026-11-23T12:00:00Z".parse().unwrap()
    }

    fn info(namespace: &str) -> GrantInfo {
        GrantInfo {
            namespace: namespace.to_owned(),
            repository: "quay.io/team/app".to_owned(),
            verified_at_ms: u64::try_from((now() - 10.minutes()).as_millisecond()).unwrap(),
            ..GrantInfo::default()
        }
    }

    fn key(namespace: &str) -> GrantKey {
        GrantKey {
            namespace: namespace.to_owned(),
            repository: "quay.io/team/app".to_owned(),
        }
    }

    #[test]
    fn list_removes_lost_grants_but_not_newer_ones() {
        let mut grants = Grants::default();
        let (before, after) = (now() - 5.seconds(), now() + 1.second());
        grants.record(key("lost"), GrantResult::Granted, BTreeSet::new(), before);
        grants.record(key("refused"), GrantResult::Refused, BTreeSet::new(), before);
        grants.record(key("new"), GrantResult::Granted, BTreeSet::new(), after);
        grants.record_complete_list(vec![info("held")], now());
        let known: Vec<&str> = grants.iter().map(|(key, _)| key.namespace.as_str()).collect();
        assert_eq!(known, ["held", "new", "refused"]);
        assert!(grants.is_granted(&key("held")));
    }

    #[test]
    fn listed_grants_keep_their_times() {
        let mut refused = info("refused");
        refused.refused_since_ms = u64::try_from((now() - 3.hours()).as_millisecond()).unwrap();
        let mut lost = info("lost-key");
        lost.sealed_with_lost_key = true;
        let (_, refused) = adopted(refused, now());
        assert_eq!(
            (refused.result, refused.worked_at),
            (GrantResult::GracePeriod, now() - 3.hours())
        );
        assert_eq!(adopted(lost, now()).1.at, Timestamp::UNIX_EPOCH);
        assert_eq!(adopted(info("n"), now()).1.at, now() - 10.minutes());
        let never = GrantInfo {
            verified_at_ms: u64::MAX,
            ..info("n")
        };
        assert!(adopted(never, now()).1.at <= now());
    }
}
