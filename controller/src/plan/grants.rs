//! Requests grants for every namespace whose pods name pull secrets: which namespaces may use which repositories.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;

use super::action::Action;
use super::{Policy, View};
use crate::image::Image;
use crate::kubernetes::pod::{PodFacts, PodImage, Waiting};
use crate::state::{GRANT_KEPT_FOR, Grant, GrantKey, GrantResult, ImageStates, SecretName, State, configured_grant};

/// How often a grant is renewed. Secrets are not watched, so they may change without notice.
const RENEW_AFTER: Duration = Duration::from_secs(60 * 60);
/// Pause before a grant is renewed for a new pod in mirror mode. The pod's secret may have a new login, which the cache
/// must know to serve the next pod in an outage.
const RENEW_FOR_POD_AFTER: Duration = Duration::from_secs(15);
/// Pause after the source or the cache nodes did not respond, or while a pod fails to pull: someone may just have
/// corrected the secret.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// Pause while a pod that the cache has admitted fails to pull. The cache may have got its grant from a backup or a
/// bucket, and the pod's node has no access until the controller knows that.
const RETRY_ADMITTED_AFTER: Duration = Duration::from_secs(10);
/// Pause after a refusal that affects no pod.
const RETRY_REFUSED_AFTER: Duration = Duration::from_secs(10 * 60);
/// How long the complete list of node access waits for grants that cannot be requested. Covers two attempts at a source
/// that hangs, and a short failure of the API server to return a secret.
const SETTLING_MAX: Duration = Duration::from_secs(2 * 60);
/// Maximum number of secrets that are tried for one namespace and repository.
const SECRETS_MAX: usize = 16;
/// Maximum number of images that are tried for one namespace and repository. Each may cost the source one request per
/// secret.
const IMAGES_MAX: usize = 3;

/// The images and pull secrets with which one namespace uses one repository.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// Images of the repository. One of them is enough to try the secrets.
    images: BTreeMap<Image, ImageDemand>,
    secrets: BTreeSet<SecretName>,
    accounts: BTreeSet<String>,
    fails: bool,
    /// Whether a pod cannot pull an image of the repository through the cache.
    fails_rewritten: bool,
}

/// How many pods use an image, and whether it fails.
#[derive(Debug, Default, PartialEq, Eq)]
struct ImageDemand {
    n_pods: usize,
    /// Whether one of the pods cannot pull it.
    fails: bool,
}

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    if !view.state.pods.is_synced() || !view.state.repositories.is_synced() {
        return Vec::new();
    }
    let grants = &view.state.grants;
    if !grants.is_listed() {
        let n_invalidated = grants.n_invalidated();
        return vec![Action::ListGrants { n_invalidated }];
    }
    let due = view
        .demands
        .iter()
        .filter(|(key, demand)| is_due(grants.get(key), demand, view));
    let requests = due.map(|(key, demand)| Action::Grant {
        key: key.clone(),
        images: demand.images_to_try(&view.state.image_states),
        secrets: demand.secrets.iter().take(SECRETS_MAX).cloned().collect(),
        accounts: demand.accounts.iter().take(SECRETS_MAX).cloned().collect(),
    });
    requests.chain(ended(view)).collect()
}

/// Whether all grants have been requested, so that a complete list of node access is correct. Also true after
/// [`SETTLING_MAX`], so that grants which stay unknown do not block node access for all other grants.
pub(super) fn all_settled(view: &View<'_>) -> bool {
    let listed_at = view.state.grants.listed_at();
    let has_waited_long = listed_at.is_some_and(|since| is_past(since, SETTLING_MAX, view.now));
    // Untouched grants need no check: they were requested as soon as that was possible.
    let can_request = listed_at.is_some() && view.state.repositories.is_synced();
    has_waited_long || (can_request && view.demands.keys().all(|key| is_settled(view, key)))
}

/// Whether this grant has been requested, or there is no secret to request it with.
fn is_settled(view: &View<'_>, key: &GrantKey) -> bool {
    let is_requested = view.state.grants.get(key).is_some();
    is_requested || view.demands.get(key).is_none_or(Demand::has_no_secrets)
}

/// The demands of pods and Repositories, by namespace and repository.
pub(super) type Demands = BTreeMap<GrantKey, Demand>;

impl Demand {
    fn add_image(&mut self, image: &Image, fails: bool) {
        let demand = match self.images.get_mut(image) {
            Some(demand) => demand,
            None => self.images.entry(image.clone()).or_default(),
        };
        demand.n_pods += 1;
        demand.fails |= fails;
    }

    /// Returns the images to try, the most promising first. Prefers images that the source registry is known to have,
    /// then images that no pod fails to pull, then images that more pods use. A misspelt tag in one pod therefore does
    /// not decide the grant for the other pods.
    fn images_to_try(&self, image_states: &ImageStates) -> Vec<String> {
        let mut images: Vec<(&Image, &ImageDemand)> = self.images.iter().collect();
        images.sort_by_cached_key(|(image, wanted)| {
            let state = image_states.get(image);
            let is_at_source = state.is_some_and(|state| !state.digest.is_empty() || state.seen_at_source_ms > 0);
            (!is_at_source, wanted.fails, Reverse(wanted.n_pods))
        });
        images
            .iter()
            .take(IMAGES_MAX)
            .map(|(image, _)| image.to_string())
            .collect()
    }

    fn has_no_secrets(&self) -> bool {
        self.secrets.is_empty() && self.accounts.is_empty()
    }
}

/// Returns the demands for `grants`, omitting grants that nothing needs.
pub(super) fn demands(state: &State, policy: &Policy, grants: &BTreeSet<GrantKey>) -> Demands {
    let all = grants
        .iter()
        .map(|key| (key.clone(), Demand::about(key, state, policy)));
    all.filter(|(_, demand)| !demand.images.is_empty()).collect()
}

impl Demand {
    fn about(key: &GrantKey, state: &State, policy: &Policy) -> Self {
        let mut demand = Self::default();
        if !policy.ignored_namespaces.contains(&key.namespace) {
            demand.add_pods(key, state);
            demand.add_templates(key, state);
        }
        demand.add_configured(key, state);
        if demand.images.is_empty() && !policy.ignored_namespaces.contains(&key.namespace) {
            demand.add_cached(key, state);
        }
        demand
    }

    /// A grant without pods lasts while its repository has cached images and its secret works. The registry may lose an
    /// image that a weekly job needs, and the cache needs a login to ask for an image before its expiry.
    fn add_cached(&mut self, key: &GrantKey, state: &State) {
        let Some(grant) = state.grants.get(key).filter(|grant| grant.is_active()) else {
            return;
        };
        let secrets = grant.tried.iter().flatten().chain(&grant.listed_secret);
        self.secrets.extend(secrets.cloned());
        if !self.secrets.is_empty() {
            for (image, _) in state.images.by_image().of_repository(&key.repository) {
                self.add_image(image, false);
            }
        }
    }

    fn add_pods(&mut self, key: &GrantKey, state: &State) {
        for (image, users) in state.pods.by_image().of_repository(&key.repository) {
            for pod in users.of_namespace(&key.namespace).filter_map(|pod| state.pods.get(pod)) {
                self.add_image(image, failing(pod, image).next().is_some());
                self.fails |= pod.images.iter().any(|image| image.waiting == Waiting::PullFailed);
                self.fails_rewritten |= failing(pod, image).any(|named| named.rewritten);
                self.add_secrets(key, &pod.secret_refs.pull_secrets);
                if pod.secret_refs.pull_secrets.is_empty() && !pod.secret_refs.service_account.is_empty() {
                    self.add_account(&pod.secret_refs.service_account);
                }
            }
        }
    }

    /// A workload without pods at the moment keeps its grant, because its pods may be back while the source is
    /// unavailable.
    fn add_templates(&mut self, key: &GrantKey, state: &State) {
        for (image, users) in state.workloads.by_image().of_repository(&key.repository) {
            let templates = users.of_namespace(&key.namespace);
            for template in templates.filter_map(|workload| state.workloads.get(workload)) {
                self.add_image(image, false);
                self.add_secrets(key, &template.pull_secrets);
                if template.pull_secrets.is_empty() {
                    self.add_account(&template.service_account);
                }
            }
        }
    }

    /// Secrets that a Repository names count only for the namespace that contains them. v1 wrote the secrets of the
    /// latest pod there, and so let every namespace pull with them.
    fn add_configured(&mut self, key: &GrantKey, state: &State) {
        let about = state.repositories.about(&key.repository).map(|(_, object)| object);
        for object in about.filter(|object| configured_grant(object).as_ref() == Some(key)) {
            for (image, _) in state.images.by_image().of_repository(&key.repository) {
                self.add_image(image, false);
            }
            let named = object.spec.pull_secret_names.iter().filter(|name| !name.is_empty());
            self.add_secrets(key, named);
        }
    }

    fn add_secrets<'a>(&mut self, key: &GrantKey, names: impl IntoIterator<Item = &'a String>) {
        for name in names {
            let secret = SecretName::new(&key.namespace, name);
            self.secrets.insert(secret);
        }
    }

    fn add_account(&mut self, account: &str) {
        if !self.accounts.contains(account) {
            self.accounts.insert(account.to_owned());
        }
    }
}

/// Returns the containers of a pod that cannot pull `image`.
fn failing<'a>(pod: &'a PodFacts, image: &'a Image) -> impl Iterator<Item = &'a PodImage> {
    let named = pod.images.iter().filter(|named| named.image.as_ref() == Some(image));
    named.filter(|named| named.waiting == Waiting::PullFailed)
}

fn is_due(grant: Option<&Grant>, demand: &Demand, view: &View<'_>) -> bool {
    let Some(grant) = grant else {
        return !demand.has_no_secrets();
    };
    let is_new = |secret| grant.tried.as_ref().is_some_and(|tried| !tried.contains(secret));
    if demand.secrets.iter().any(is_new) {
        return true;
    }
    let wait = match grant.result {
        GrantResult::Granted if grant.has_new_pod && !view.policy.rewrites => RENEW_FOR_POD_AFTER,
        GrantResult::Unreachable if demand.fails_rewritten => RETRY_ADMITTED_AFTER,
        GrantResult::Unreachable => RETRY_AFTER,
        _ if demand.fails => RETRY_AFTER,
        GrantResult::Refused | GrantResult::GracePeriod => RETRY_REFUSED_AFTER,
        GrantResult::Granted | GrantResult::Public | GrantResult::NoSecret | GrantResult::SecretUnreadable => {
            RENEW_AFTER
        }
    };
    is_past(grant.at, wait, view.now)
}

/// Returns the actions that revoke grants. A grant is revoked if nothing has needed it for [`GRANT_KEPT_FOR`] and all
/// workloads are known, or if its secrets have been refused or missing for that long.
fn ended(view: &View<'_>) -> Vec<Action> {
    let now = view.now;
    let is_known = view.state.workloads.are_synced();
    let grants = view.touched.grants.iter();
    let grants = grants.filter_map(|key| Some((key, view.state.grants.get(key)?)));
    let ended = grants.filter(|(key, grant)| {
        let unused = is_known && !view.demands.contains_key(*key) && is_past(grant.used_at, GRANT_KEPT_FOR, now);
        let refused = grant.result == GrantResult::GracePeriod && is_past(grant.worked_at, GRANT_KEPT_FOR, now);
        grant.is_active() && (unused || refused)
    });
    ended.map(|(key, _)| Action::Revoke { key: key.clone() }).collect()
}

fn is_past(since: Timestamp, wait: Duration, now: Timestamp) -> bool {
    now.duration_since(since).unsigned_abs() >= wait
}
