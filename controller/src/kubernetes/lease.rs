//! Leader election among the controllers, by a Lease.
//!
//! Every write names the resource version it is based on, so two claims never both succeed. The lease holder counts as
//! alive for the lease's duration after we last saw it renew, measured by our own clock. A leader that cannot renew
//! stops its work before another leader may start: [`Election::lead`] returns then. At shutdown the leader releases the
//! lease.

use std::time::Duration;

use daemon::readiness::Gate;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use tokio::time::Instant;

use super::server_clock::{MANAGER, ServerClock};

/// A holder that has not renewed for this long has lost the lease.
const DURATION: Duration = Duration::from_secs(15);
/// A leader that could not renew for this long stops. Its work has the rest of the duration to end.
const RENEW_DEADLINE: Duration = Duration::from_secs(8);
/// How often the leader renews the lease and the other candidates check it.
const INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of one request. Two attempts fit into the renewal deadline.
const REQUEST_DEADLINE: Duration = Duration::from_secs(4);

/// A candidate in a leader election.
pub struct Election {
    api: Api<Lease>,
    name: String,
    identity: String,
    observed: Option<ObservedLease>,
    gate: Option<Gate>,
    server_clock: ServerClock,
}

/// The last change of the lease that we saw.
struct ObservedLease {
    version: Option<String>,
    at: Instant,
}

#[derive(Debug, PartialEq, Eq)]
enum Claim {
    /// The lease is free, or its holder has expired.
    Take,
    /// We hold the lease.
    Renew,
    /// Another candidate holds the lease.
    Wait,
}

impl Election {
    /// Creates a candidate in the election `name` in `namespace`. Its `identity` must be unique.
    pub fn new(client: Client, namespace: &str, name: &str, identity: &str) -> Self {
        Self {
            api: Api::namespaced(client, namespace),
            name: name.to_owned(),
            identity: identity.to_owned(),
            observed: None,
            gate: None,
            server_clock: ServerClock::default(),
        }
    }

    /// Opens `gate` while the API server lets us take part, and closes it otherwise.
    #[must_use]
    pub fn with_gate(mut self, gate: Gate) -> Self {
        self.gate = Some(gate);
        self
    }

    /// Returns the API server's clock, which each renewal reads.
    pub(crate) fn server_clock(&self) -> ServerClock {
        self.server_clock.clone()
    }

    /// Waits until this process is the leader.
    pub async fn win(&mut self) {
        loop {
            match self.claim().await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    let error = daemon::runtime::one_line(&error);
                    tracing::warn!(error, lease = self.name, "leader election failed, retrying");
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Renews the lease, and returns when this process must stop leading.
    pub async fn lead(&mut self) {
        let mut renewed = Instant::now();
        loop {
            let round = async {
                tokio::time::sleep(INTERVAL).await;
                (Instant::now(), self.claim().await)
            };
            let Ok((began, claimed)) = tokio::time::timeout_at(renewed + RENEW_DEADLINE, round).await else {
                return;
            };
            match claimed {
                Ok(true) => renewed = began,
                Ok(false) => return,
                Err(error) => {
                    let error = daemon::runtime::one_line(&error);
                    tracing::warn!(error, lease = self.name, "lease renewal failed, retrying");
                }
            }
        }
    }

    /// Releases the lease, so that another candidate can take over immediately.
    pub async fn release(&mut self) {
        let release = async {
            match self.release_once().await {
                // The shutdown may have interrupted a renewal, which the API server has applied since.
                Err(kube::Error::Api(status)) if status.is_conflict() => self.release_once().await,
                released => released,
            }
        };
        match tokio::time::timeout(REQUEST_DEADLINE, release).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, lease = self.name, "lease release failed"),
            Err(_elapsed) => tracing::warn!(lease = self.name, "lease release timed out"),
        }
    }

    async fn release_once(&self) -> Result<(), kube::Error> {
        let Some(mut lease) = self.api.get_opt(&self.name).await? else {
            return Ok(());
        };
        let spec = lease.spec.get_or_insert_default();
        if spec.holder_identity.as_deref() != Some(self.identity.as_str()) {
            return Ok(());
        }
        spec.holder_identity = None;
        self.api.replace(&self.name, &PostParams::default(), &lease).await?;
        Ok(())
    }

    /// Reads the lease once, and takes or renews it if possible. Returns whether we hold it now.
    async fn claim(&mut self) -> Result<bool, kube::Error> {
        let claiming = async {
            match self.claim_once().await {
                // The conflict may be with our own renewal whose response was lost.
                Err(kube::Error::Api(status)) if status.is_conflict() => self.claim_once().await,
                claimed => claimed,
            }
        };
        let claimed = tokio::time::timeout(REQUEST_DEADLINE, claiming).await;
        let claimed = match claimed {
            Ok(Err(kube::Error::Api(status))) if status.is_conflict() || status.is_already_exists() => Ok(false),
            Ok(claimed) => claimed,
            Err(_elapsed) => Err(kube::Error::Service("timed out".into())),
        };
        match (&self.gate, &claimed) {
            (Some(gate), Ok(_)) => gate.open(),
            (Some(gate), Err(error)) => gate.close(format!("lease: {}", daemon::runtime::one_line(error))),
            (None, _) => {}
        }
        claimed
    }

    async fn claim_once(&mut self) -> Result<bool, kube::Error> {
        let params = PostParams {
            field_manager: Some(MANAGER.to_owned()),
            ..PostParams::default()
        };
        let existing = self.api.get_opt(&self.name).await?;
        let Some(mut lease) = existing else {
            let lease = Lease {
                metadata: ObjectMeta {
                    name: Some(self.name.clone()),
                    ..ObjectMeta::default()
                },
                spec: Some(self.claimed_spec(None, Timestamp::now())),
            };
            self.server_clock
                .note_written(&self.api.create(&params, &lease).await?.metadata);
            return Ok(true);
        };
        let spec = lease.spec.get_or_insert_default();
        let waited = self.unchanged_for(lease.metadata.resource_version.as_deref());
        match decide(spec, &self.identity, waited) {
            Claim::Wait => return Ok(false),
            Claim::Renew => spec.renew_time = Some(MicroTime(Timestamp::now())),
            Claim::Take => *spec = self.claimed_spec(Some(spec), Timestamp::now()),
        }
        let written = self.api.replace(&self.name, &params, &lease).await?;
        self.server_clock.note_written(&written.metadata);
        Ok(true)
    }

    fn unchanged_for(&mut self, version: Option<&str>) -> Duration {
        match &self.observed {
            Some(observed) if observed.version.as_deref() == version => observed.at.elapsed(),
            _ => {
                self.observed = Some(ObservedLease {
                    version: version.map(str::to_owned),
                    at: Instant::now(),
                });
                Duration::ZERO
            }
        }
    }

    fn claimed_spec(&self, before: Option<&LeaseSpec>, now: Timestamp) -> LeaseSpec {
        let transitions = before.and_then(|before| before.lease_transitions).unwrap_or(0);
        LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: i32::try_from(DURATION.as_secs()).ok(),
            acquire_time: Some(MicroTime(now)),
            renew_time: Some(MicroTime(now)),
            lease_transitions: Some(transitions.saturating_add(i32::from(before.is_some()))),
            ..LeaseSpec::default()
        }
    }
}

/// Decides what to do about a lease that has not changed for `unchanged_for`.
fn decide(spec: &LeaseSpec, identity: &str, unchanged_for: Duration) -> Claim {
    let holder = spec.holder_identity.as_deref().unwrap_or_default();
    if holder == identity {
        return Claim::Renew;
    }
    let seconds = spec
        .lease_duration_seconds
        .and_then(|seconds| u64::try_from(seconds).ok());
    let duration = seconds.map_or(DURATION, Duration::from_secs);
    if holder.is_empty() || unchanged_for >= duration {
        Claim::Take
    } else {
        Claim::Wait
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::http::StatusCode;
    use axum::routing::get;
    use axum::{Json, Router};
    use serde_json::json;

    use super::*;

    fn held_by(holder: Option<&str>) -> LeaseSpec {
        LeaseSpec {
            holder_identity: holder.map(str::to_owned),
            lease_duration_seconds: Some(15),
            ..LeaseSpec::default()
        }
    }

    #[test]
    fn lease_is_taken_when_free_or_expired() {
        let seconds = Duration::from_secs;
        let table = [
            (None, 0, Claim::Take),
            (Some(""), 0, Claim::Take),
            (Some("me"), 0, Claim::Renew),
            (Some("other"), 0, Claim::Wait),
            (Some("other"), 14, Claim::Wait),
            (Some("other"), 15, Claim::Take),
        ];
        for (holder, waited, expected) in table {
            assert_eq!(
                decide(&held_by(holder), "me", seconds(waited)),
                expected,
                "{holder:?} {waited}"
            );
        }
    }

    #[tokio::test]
    async fn lease_is_released_although_a_late_renewal_has_changed_it() {
        let writes = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&writes);
        let replace = async move |Json(lease): Json<Lease>| {
            let mut writes = received.lock().unwrap();
            writes.push(lease.spec.clone());
            let conflict = json!({"status": "Failure", "reason": "Conflict", "code": 409});
            if writes.len() == 1 {
                Err((StatusCode::CONFLICT, Json(conflict)))
            } else {
                Ok(Json(lease))
            }
        };
        let read = async || Json(json!({"metadata": {"name": "lease"}, "spec": held_by(Some("me"))}));
        let routes = Router::new().fallback(get(read).put(replace));
        Election::new(Client::new(routes, "n"), "n", "lease", "me")
            .release()
            .await;
        assert_eq!(*writes.lock().unwrap(), vec![Some(held_by(None)); 2]);
    }

    #[test]
    fn leader_stops_before_another_can_start() {
        assert!(RENEW_DEADLINE + crate::run::STOP_DEADLINE < DURATION);
    }
}
