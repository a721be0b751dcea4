//! What a client knows about the limits of registries. Each registry's [`Gate`] keeps that knowledge.

use std::time::{Duration, SystemTime};

use http::StatusCode;
use oci::{Endpoint, Repository, SourceHost};
use tokio::time::Instant;

use super::RegistryClient;
use crate::config::credential_state::Access;
use crate::health::gate::{Gate, LearnedLimit};
use crate::health::rate_limits::Budget;
use crate::transport::Answer;
use crate::transport::retry_after::retry_after;

impl RegistryClient {
    /// Returns the gate of the registry that gets this client's requests for `host`.
    pub fn gate(&self, host: &SourceHost) -> Gate {
        self.shared
            .gates
            .of(self.mirror.as_ref().map_or(host, |mirror| &mirror.host))
    }

    /// Returns the registries whose limits have held work back in the last minute.
    pub fn holding_limits(&self) -> Vec<(SourceHost, LearnedLimit)> {
        let gates = self.shared.gates.all().into_iter();
        gates
            .filter_map(|(host, gate)| Some((host, gate.holding_limit()?)))
            .collect()
    }

    /// Returns the rate limit that the registry of `repository` last reported for the account in use.
    pub fn budget(&self, repository: &Repository) -> Budget {
        let candidates = self.candidates(&self.remote(repository));
        let account = candidates.first().map(|candidate| candidate.access.credential.clone());
        account
            .map(|account| self.gate(&repository.host).budget(&account))
            .unwrap_or_default()
    }

    /// Returns true if the registry of `repository` has answered a manifest request of the account in use, and so has
    /// reported its rate limit if it has one.
    pub fn knows_budget(&self, repository: &Repository) -> bool {
        self.budget(repository).is_known()
    }

    /// Returns the rate limits of all accounts in use. A registry has one account for each credential.
    pub fn budgets(&self) -> Vec<(SourceHost, Budget)> {
        let of_host =
            |(host, gate): (SourceHost, Gate)| gate.budgets().into_iter().map(move |budget| (host.clone(), budget));
        self.shared.gates.all().into_iter().flat_map(of_host).collect()
    }

    /// Returns true if `host` has responded to a request, with any status.
    pub fn has_responded(&self, host: &SourceHost) -> bool {
        self.shared
            .gates
            .find(host)
            .is_some_and(|gate| !gate.budgets().is_empty())
    }

    /// Spends one retry of the budget for `host`, which successful requests refill. Returns `false` if none is left.
    pub fn spend_retry(&self, host: &SourceHost) -> bool {
        self.shared.gates.of(host).spend_retry()
    }

    /// Reports a response to the gate of its registry.
    pub(super) fn note_limits(&self, access: &Access, endpoint: &Endpoint, answer: &Answer) {
        let (status, headers) = (answer.response.status(), answer.response.headers());
        let (gate, now, wall_clock) = (self.gate(&access.repository.host), Instant::now(), SystemTime::now());
        let is_rate_limit = status == StatusCode::TOO_MANY_REQUESTS;
        if answer.from_requested_host || is_rate_limit {
            gate.update_budget(access.credential.clone(), |budget| match endpoint {
                Endpoint::Manifest { .. } => budget.observe_manifest(status, headers, now, wall_clock),
                _ => budget.observe(status, headers, now, wall_clock),
            });
        }
        // A quota of pulls that is used up says nothing about the rate of requests.
        if !is_rate_limit || gate.budget(&access.credential).remaining(now) != Some(0) {
            gate.note_response(status, retry_after(headers, wall_clock));
        }
    }

    /// Reports a 429 of the registry's token server, or for `/v2/`.
    pub(super) fn note_rate_limit(&self, access: &Access, after: Option<Duration>) {
        let gate = self.gate(&access.repository.host);
        gate.update_budget(access.credential.clone(), |budget| budget.block(after, Instant::now()));
        gate.note_response(StatusCode::TOO_MANY_REQUESTS, after);
    }
}
