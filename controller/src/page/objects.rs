//! The page's requests for kuik's resources. Responses are parsed directly into the few fields that the page needs.

use async_trait::async_trait;
use kube::api::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::{ListMeta, Request, request};
use kube::{Client, Resource};
use reports::cached_images::{Api, CachedImage};
use reports::prefetches::Prefetch;
use reports::repositories::{Repository, RepositoryApi};
use reports::{ApiReason, ReportError};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

/// Objects in one page of a list. Only the JSON of one page is in memory at a time.
const PAGE: u32 = 500;

/// Requests for the objects of one kind.
pub(super) struct ObjectApi {
    client: Client,
    requests: Request,
}

#[derive(Deserialize)]
struct Page<T> {
    metadata: ListMeta,
    items: Vec<T>,
}

impl ObjectApi {
    pub(super) fn of<Kind: Resource<DynamicType = ()>>(client: Client) -> Self {
        let requests = Request::new(Kind::url_path(&(), None));
        Self { client, requests }
    }

    async fn list_all<T: DeserializeOwned>(&self) -> Result<Vec<T>, ReportError> {
        let (mut objects, mut parameters) = (Vec::new(), ListParams::default().limit(PAGE));
        loop {
            let page: Page<T> = self.send(self.requests.list(&parameters)).await.map_err(failure)?;
            objects.extend(page.items);
            parameters.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if parameters.continue_token.is_none() {
                return Ok(objects);
            }
        }
    }

    async fn get_one<T: DeserializeOwned>(&self, name: &str) -> Result<T, ReportError> {
        let request = self.requests.get(name, &GetParams::default());
        self.send(request).await.map_err(failure)
    }

    async fn create_one<T: DeserializeOwned>(&self, object: &Value) -> Result<T, ReportError> {
        let request = self.requests.create(&PostParams::default(), object.to_string().into());
        self.send(request).await.map_err(failure)
    }

    async fn patch_one<T: DeserializeOwned>(&self, name: &str, patch: &Value) -> Result<T, ReportError> {
        let request = self.requests.patch(name, &PatchParams::default(), &Patch::Merge(patch));
        self.send(request).await.map_err(failure)
    }

    async fn send<T: DeserializeOwned>(
        &self,
        request: Result<http::Request<Vec<u8>>, request::Error>,
    ) -> Result<T, kube::Error> {
        self.client.request(request.map_err(kube::Error::BuildRequest)?).await
    }
}

#[async_trait]
impl RepositoryApi for ObjectApi {
    async fn list(&self) -> Result<Vec<Repository>, ReportError> {
        self.list_all().await
    }

    async fn get(&self, name: &str) -> Result<Repository, ReportError> {
        self.get_one(name).await
    }

    async fn create(&self, object: &Value) -> Result<Repository, ReportError> {
        self.create_one(object).await
    }

    async fn patch(&self, name: &str, patch: &Value) -> Result<Repository, ReportError> {
        self.patch_one(name, patch).await
    }
}

#[async_trait]
impl Api for ObjectApi {
    async fn list(&self) -> Result<Vec<CachedImage>, ReportError> {
        self.list_all().await
    }

    async fn get(&self, name: &str) -> Result<CachedImage, ReportError> {
        self.get_one(name).await
    }

    async fn create(&self, object: &Value) -> Result<CachedImage, ReportError> {
        self.create_one(object).await
    }

    async fn patch(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        self.patch_one(name, patch).await
    }

    async fn patch_status(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        let (parameters, patch) = (PatchParams::default(), Patch::Merge(patch));
        let request = self.requests.patch_subresource("status", name, &parameters, &patch);
        self.send(request).await.map_err(failure)
    }

    async fn delete(&self, name: &str) -> Result<(), ReportError> {
        let request = self.requests.delete(name, &DeleteParams::default());
        match self.send::<IgnoredAny>(request).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
            deleted => deleted.map(drop).map_err(failure),
        }
    }

    async fn list_prefetches(&self) -> Result<Vec<Prefetch>, ReportError> {
        Self::of::<crate::crd::Prefetch>(self.client.clone()).list_all().await
    }
}

fn failure(error: kube::Error) -> ReportError {
    match error {
        kube::Error::Api(status) => ReportError::with_reason(
            ApiReason::of(&status.reason),
            format!("the API server refuses: {}", status.message),
        ),
        error => ReportError::with_reason(
            ApiReason::Other,
            format!(
                "request to the API server failed: {}",
                daemon::runtime::one_line(&error)
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use axum::extract::Query;
    use axum::routing::get;
    use axum::{Json, Router};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn list_has_the_objects_of_all_pages() {
        let page = async |Query(query): Query<BTreeMap<String, String>>| {
            assert_eq!(query["limit"], PAGE.to_string());
            let (name, next) = match query.get("continue") {
                None => ("first", "second"),
                Some(token) => (token.as_str(), ""),
            };
            Json(json!({"metadata": {"continue": next}, "items": [{"metadata": {"name": name}}]}))
        };
        let routes = Router::new().route("/apis/kuik.enix.io/v1alpha1/cachedimages", get(page));
        let api = ObjectApi::of::<crate::crd::CachedImage>(Client::new(routes, "default"));
        let objects = Api::list(&api).await.unwrap();
        assert_eq!(
            objects.iter().map(CachedImage::name).collect::<Vec<_>>(),
            ["first", "second"]
        );
    }
}
