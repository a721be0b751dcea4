//! Processes all objects of a kind, several at a time. Each has its own timeout, and conflicts are retried with the
//! object's new state.

use std::fmt::Debug;
use std::time::Duration;

use futures::StreamExt;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::timeout;

use super::CleanupError;

/// Objects in one page of a list.
const PAGE: u32 = 200;
/// Maximum number of attempts to list the objects. A list expires if it takes longer than the API server keeps its
/// version (five minutes), and is then restarted. If it keeps expiring, the objects cannot be listed at all.
const LISTS_MAX: usize = 3;
/// Maximum number of objects changed concurrently. An uninstall has minutes, and the API server has other clients.
const CONCURRENCY_MAX: usize = 8;
/// Timeout for one object, so that someone else's hanging webhook does not hold up the other objects.
const OBJECT_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum number of attempts for an object that keeps changing.
const TRIES_MAX: usize = 4;

/// Calls `act` for each object, and passes each result to `report` as soon as it is there.
pub(super) async fn for_each<K, T>(
    api: &Api<K>,
    act: impl AsyncFn(K) -> Result<T, CleanupError>,
    mut report: impl FnMut(String, Result<T, CleanupError>),
) -> Result<(), CleanupError>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    let mut n_lists = 1;
    let mut parameters = ListParams::default().limit(PAGE);
    loop {
        let page = match api.list(&parameters).await {
            Err(kube::Error::Api(status)) if status.code == 410 && n_lists < LISTS_MAX => {
                n_lists += 1;
                parameters.continue_token = None;
                continue;
            }
            page => page?,
        };
        let done = page.items.into_iter().map(|object| {
            let (name, acting) = (full_name(&object), act(object));
            async move {
                let done = timeout(OBJECT_DEADLINE, acting).await;
                (name, done.unwrap_or(Err(CleanupError::Deadline)))
            }
        });
        let mut done = std::pin::pin!(futures::stream::iter(done).buffer_unordered(CONCURRENCY_MAX));
        while let Some((name, done)) = done.next().await {
            report(name, done);
        }
        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => parameters.continue_token = Some(token),
            _ => return Ok(()),
        }
    }
}

fn full_name(object: &impl ResourceExt) -> String {
    match object.namespace() {
        Some(namespace) => format!("{namespace}/{}", object.name_any()),
        None => object.name_any(),
    }
}

/// Calls `act` with `object`, and again with the object's new state after each conflict. Returns `None` if the object
/// no longer exists.
pub(super) async fn retry_on_conflict<K, T>(
    api: &Api<K>,
    mut object: K,
    act: impl AsyncFn(K) -> Result<T, kube::Error>,
) -> Result<Option<T>, CleanupError>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    let name = object.name_any();
    for _ in 1..TRIES_MAX {
        match act(object).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => return Ok(None),
            Err(kube::Error::Api(status)) if status.is_conflict() => {}
            done => return Ok(Some(done?)),
        }
        match api.get_opt(&name).await? {
            Some(now) => object = now,
            None => return Ok(None),
        }
    }
    match act(object).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(None),
        done => Ok(Some(done?)),
    }
}

/// Removes a finalizer, unless the object has changed in the meantime: finalizers that others added must stay. Returns
/// the object as it is now.
pub(super) async fn release<K>(api: &Api<K>, object: K, finalizer: &str) -> Result<K, kube::Error>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    let finalizers = object.finalizers();
    if !finalizers.iter().any(|one| one == finalizer) {
        return Ok(object);
    }
    let kept: Vec<&String> = finalizers.iter().filter(|one| *one != finalizer).collect();
    let metadata = json!({"uid": object.uid(), "resourceVersion": object.resource_version(), "finalizers": kept});
    let patch = Patch::Merge(json!({"metadata": metadata}));
    api.patch(&object.name_any(), &PatchParams::default(), &patch).await
}

#[cfg(test)]
mod tests;
